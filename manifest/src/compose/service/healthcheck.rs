//! The `healthcheck` section of a service.

use skep_proto::model::container::Healthcheck;

use crate::Problems;
use crate::decode::{boolean, duration, entries, parsed, text, texts, unknown_key};
use crate::yaml::{Node, Value};

const KEYS: [&str; 7] = ["test", "interval", "timeout", "retries", "start_period", "start_interval", "disable"];

pub fn read(node: &Node, problems: &mut Problems) -> Healthcheck {
    let mut check = Healthcheck::default();
    let mut is_disabled = false;
    for field in entries(node, "healthcheck", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "test" => check.test = test(value, problems),
            "interval" => check.interval = duration(value, "interval", problems).unwrap_or_default(),
            "timeout" => check.timeout = duration(value, "timeout", problems).unwrap_or_default(),
            "retries" => check.retries = parsed(value, "retries", "a number", problems).unwrap_or_default(),
            "start_period" => check.start_period = duration(value, "start_period", problems).unwrap_or_default(),
            "start_interval" => check.start_interval = duration(value, "start_interval", problems).unwrap_or_default(),
            "disable" => is_disabled = boolean(value, "disable", problems),
            _ => unknown_key(field, "healthcheck", &KEYS, problems),
        }
    }
    // `disable` wins, so that a file can turn off the health check of an earlier one.
    if is_disabled {
        return Healthcheck { test: vec!["NONE".to_owned()], ..Healthcheck::default() };
    }
    check
}

/// A shell command, or a list whose first word gives its type.
fn test(node: &Node, problems: &mut Problems) -> Vec<String> {
    if !matches!(node.value, Value::Sequence(_)) {
        return vec!["CMD-SHELL".to_owned(), text(node, "test", problems)];
    }
    let words = texts(node, "test", problems);
    let is_whole = match words.first().map(String::as_str) {
        Some("NONE") => words.len() == 1,
        Some("CMD") => words.len() > 1,
        // Like in Docker, the shell takes further words as `$0`, `$1`, ….
        Some("CMD-SHELL") => words.len() > 1,
        _ => false,
    };
    if let [kind, line, _, ..] = words.as_slice()
        && kind == "CMD-SHELL"
    {
        problems.warn(node.location, format!("the shell runs {line:?} alone: write all of the line as one text"));
    }
    if !is_whole {
        problems.add(node.location, "a test is a line, or [CMD, PROGRAM, WORD…], [CMD-SHELL, LINE] or [NONE]");
    }
    words
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fake::{self, FakeDisk};

    fn check(section: &str) -> Result<Healthcheck, String> {
        let content = format!("services:\n  web:\n    image: x\n    healthcheck: {section}\n");
        let stack =
            fake::read(&[("f", &content)], &fake::options(), &FakeDisk::default()).map_err(|p| p.to_string())?;
        Ok(stack.parts.services[0].spec.task.containers[0].healthcheck.clone().expect("there is one"))
    }

    #[test]
    fn all_forms_of_a_health_check_are_read() {
        let full = check(
            "{test: [CMD, ask, me], interval: 1m30s, timeout: 2s, retries: 4, start_period: 5s, start_interval: 1s}",
        );
        let want = Healthcheck {
            test: ["CMD", "ask", "me"].map(str::to_owned).to_vec(),
            interval: Duration::from_secs(90),
            timeout: Duration::from_secs(2),
            start_period: Duration::from_secs(5),
            start_interval: Duration::from_secs(1),
            retries: 4,
        };
        assert_eq!(full, Ok(want));
        assert_eq!(check("{test: ask me}").unwrap().test, ["CMD-SHELL", "ask me"]);
        assert_eq!(check("{disable: true}").unwrap().test, ["NONE"]);
        assert_eq!(check("{test: ask, disable: true}").unwrap().test, ["NONE"]);
        assert_eq!(check("{disable: false, retries: 2}").unwrap().retries, 2);
        assert_eq!(check("{test: [CMD-SHELL, ask, -U, me]}").unwrap().test, ["CMD-SHELL", "ask", "-U", "me"]);
    }

    #[test]
    fn an_ambiguous_health_check_is_refused() {
        for (section, because) in [
            ("{test: [ask, me]}", "a test is a line"),
            ("{test: [CMD]}", "a test is a line"),
            ("{intervall: 1s}", "did you mean interval"),
        ] {
            let error = check(section).unwrap_err();
            assert!(error.contains(because), "{section}: {error}");
        }
    }
}
