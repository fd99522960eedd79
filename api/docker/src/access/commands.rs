//! The words in which a user knows a route, for refusals.

/// What a request with this path does. `parts` are the path's segments, without the version.
pub fn describe(parts: &[&str]) -> String {
    let known = match parts {
        ["skep", "follows", _, "variables"] => "`skep env set`",
        ["skep", "follows", _, "retry"] => "`skep stack retry`",
        ["skep", "follows", _, "settings"] => "`skep stack variables` or `skep stack rights`",
        ["skep", "follows"] => "`skep stack following`",
        ["skep", "follows", _] => "`skep stack follow` or `skep stack unfollow`",
        ["skep", "removals", ..] => "`skep down` or `skep stack rm`",
        ["skep", "previews", ..] => "`skep preview set`",
        ["skep", "protection", ..] => "the commands for backups and protection",
        ["skep", "tokens", ..] => "`skep token`",
        ["skep", "webhooks", ..] => "`skep notify`",
        ["skep", name @ ("dashboard" | "changes" | "doctor" | "top"), ..] => return format!("`skep {name}`"),
        ["containers", _, "exec"] | ["exec", ..] => "`skep exec`",
        ["containers", _, "dial"] => "`skep port-forward`",
        ["containers", ..] => "the commands for containers",
        ["services", ..] => "the commands that change a service by hand",
        [kind @ ("volumes" | "networks" | "secrets" | "configs" | "images" | "nodes"), ..] => {
            return format!("`skep {}`", kind.trim_end_matches('s'));
        }
        ["swarm", ..] => "`skep swarm`",
        _ => "this command",
    };
    known.to_owned()
}
