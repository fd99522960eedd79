//! The programs with which a leader reads the repositories that stacks follow.

use super::server::{Facts, Server, run};

/// For the plan of a manager.
pub fn step(facts: &Facts) -> Option<String> {
    let lacking = lacking(facts);
    (!lacking.is_empty()).then(|| format!("install {}", lacking.join(" and ")))
}

/// A failure is only a warning, since most of skep works without them.
pub async fn install(server: &Server) {
    let lacking = lacking(&server.facts);
    if lacking.is_empty() {
        return;
    }
    let names = lacking.join(" and ");
    server.report(&format!("installing {names}"));
    if let Err(error) = run(&server.destination, &[&["install_programs"], &lacking[..]].concat(), &[]).await {
        let cause = error.to_string();
        let cause = cause.lines().last().unwrap_or_default();
        server.report(&format!("warning: install {names} by hand before a stack follows a repository: {cause}"));
    }
}

fn lacking(facts: &Facts) -> Vec<&str> {
    facts.get("lacking").split_whitespace().collect()
}
