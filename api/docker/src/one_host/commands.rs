//! Recognises what Compose is about to do to containers, by its command line or its requests. Pure.

use http::Method;

/// The options of `docker` and of Compose that come before the command and take the next word as their value.
#[rustfmt::skip]
const WITH_VALUE: [&str; 20] = [
    "--ansi", "--config", "--context", "--env-file", "--file", "--host", "--log-level", "--parallel", "--profile",
    "--progress", "--project-directory", "--project-name", "--tlscacert", "--tlscert", "--tlskey", "-H", "-c", "-f",
    "-l", "-p",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// `down`, and `rm --stop`.
    OfServices,
    /// `up`, `create` and `run` with `--remove-orphans`.
    OfOrphans,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifecycleRequest {
    Start,
    Stop,
    Restart,
    Remove,
}

impl LifecycleRequest {
    /// What a request asks for, and of which container.
    pub fn of<'a>(method: &Method, path: &'a str) -> Option<(Self, &'a str)> {
        let rest = path.strip_prefix("/containers/")?;
        let (id, verb) = rest.split_once('/').unwrap_or((rest, ""));
        let change = match (method, verb) {
            (&Method::POST, "start") => Self::Start,
            (&Method::POST, "stop") => Self::Stop,
            (&Method::POST, "restart") => Self::Restart,
            (&Method::DELETE, "") => Self::Remove,
            _ => return None,
        };
        Some((change, id))
    }
}

/// `arguments` are those of Compose's process, with the program.
pub fn removal(arguments: &[String]) -> Option<Removal> {
    if arguments.iter().any(|word| word == "--dry-run") {
        return None;
    }
    let mut words = arguments.iter().skip(1).map(String::as_str);
    let command = loop {
        match words.next()? {
            option if WITH_VALUE.contains(&option) => drop(words.next()),
            word if word == "compose" || word.starts_with('-') => {}
            command => break command,
        }
    };
    let stops =
        |word: &str| word == "--stop" || (word.starts_with('-') && !word.starts_with("--") && word.contains('s'));
    match command {
        "down" => Some(Removal::OfServices),
        "rm" if words.any(stops) => Some(Removal::OfServices),
        "up" | "create" | "run" if words.any(|word| word == "--remove-orphans") => Some(Removal::OfOrphans),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_command_comes_after_the_options_and_their_values() {
        for (line, expected) in [
            ("docker-compose down -v", Some(Removal::OfServices)),
            ("docker-compose -H unix:///s compose -f a.yml --profile=x down", Some(Removal::OfServices)),
            ("docker-compose rm -fsv web", Some(Removal::OfServices)),
            ("docker-compose up -d --remove-orphans", Some(Removal::OfOrphans)),
            ("docker-compose -p down stop", None),
            ("docker-compose stop down", None),
            ("docker-compose exec web ip link set eth0 down", None),
            ("docker-compose rm --force", None),
            ("docker-compose up --no-recreate", None),
            ("docker-compose down --dry-run", None),
            ("docker-compose -f", None),
        ] {
            assert_eq!(removal(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()), expected, "{line}");
        }
    }

    #[test]
    fn a_request_that_only_reads_changes_nothing() {
        assert_eq!(
            LifecycleRequest::of(&Method::POST, "/containers/a/restart"),
            Some((LifecycleRequest::Restart, "a"))
        );
        assert_eq!(LifecycleRequest::of(&Method::DELETE, "/containers/a"), Some((LifecycleRequest::Remove, "a")));
        assert_eq!(LifecycleRequest::of(&Method::GET, "/containers/a/restart"), None);
    }

    proptest! {
        #[test]
        fn no_arguments_panic(arguments in prop::collection::vec("-f|-|rm|up|compose|.{0,4}", 0..6)) {
            let _ = removal(&arguments);
        }
    }
}
