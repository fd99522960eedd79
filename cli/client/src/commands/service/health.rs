//! Flags of services and containers for health checks.

use anyhow::ensure;
use clap::Args;
use skep_docker_json::types::service::Healthcheck;

use super::values::nanoseconds;
use crate::commands::set;

/// Flags for the health check of containers.
#[derive(Debug, Default, Args)]
pub struct HealthFlags {
    /// Command line that checks the container's health; empty for the image's
    #[arg(long)]
    health_cmd: Option<String>,
    /// Time between two health checks (ms|s|m|h)
    #[arg(long)]
    health_interval: Option<String>,
    /// Time limit of a health check (ms|s|m|h)
    #[arg(long)]
    health_timeout: Option<String>,
    /// Consecutive failures until a container is unhealthy
    #[arg(long)]
    health_retries: Option<u32>,
    /// Time after the start in which failures do not count (ms|s|m|h)
    #[arg(long)]
    health_start_period: Option<String>,
    /// Time between two health checks during the start period (ms|s|m|h)
    #[arg(long)]
    health_start_interval: Option<String>,
    /// Disable health checks, including the image's
    #[arg(long)]
    no_healthcheck: bool,
}

impl HealthFlags {
    /// Applies the flags to a container's health check.
    ///
    /// # Errors
    /// When a value is invalid, or `--no-healthcheck` conflicts with another flag.
    pub fn apply(&self, check: &mut Option<Healthcheck>) -> anyhow::Result<()> {
        let spans =
            [&self.health_interval, &self.health_timeout, &self.health_start_period, &self.health_start_interval];
        let is_given = self.health_cmd.is_some() || self.health_retries.is_some() || spans.iter().any(|s| s.is_some());
        if self.no_healthcheck {
            ensure!(!is_given, "--no-healthcheck conflicts with --health-* options");
            *check = Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() });
            return Ok(());
        }
        if !is_given {
            return Ok(());
        }
        check.take_if(|check| check.test == ["NONE"]);
        let check = check.get_or_insert_default();
        let test = self.health_cmd.as_deref().map(|line| match line {
            "" => Vec::new(),
            line => vec!["CMD-SHELL".to_owned(), line.to_owned()],
        });
        set(&mut check.test, test);
        set(&mut check.retries, self.health_retries);
        set(&mut check.interval, nanoseconds("--health-interval", self.health_interval.as_ref())?);
        set(&mut check.timeout, nanoseconds("--health-timeout", self.health_timeout.as_ref())?);
        set(&mut check.start_period, nanoseconds("--health-start-period", self.health_start_period.as_ref())?);
        set(&mut check.start_interval, nanoseconds("--health-start-interval", self.health_start_interval.as_ref())?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        flags: HealthFlags,
    }

    fn apply(words: &[&str], check: &Value) -> anyhow::Result<Value> {
        let flags = Line::try_parse_from(std::iter::once(&"x").chain(words)).unwrap().flags;
        let mut check = serde_json::from_value(check.clone()).unwrap();
        flags.apply(&mut check).map(|()| json!(check))
    }

    #[test]
    fn flags_become_what_dockers_client_sends_and_other_settings_stay() {
        let words = ["--health-cmd", "ask me", "--health-interval", "2s", "--health-retries", "2"];
        let check = json!({"Test": ["CMD-SHELL", "ask me"], "Interval": 2_000_000_000_i64, "Retries": 2});
        assert_eq!(apply(&words, &Value::Null).unwrap(), check);
        let changed = apply(&["--health-retries", "5"], &check).unwrap();
        assert_eq!((&changed["Test"], &changed["Retries"]), (&check["Test"], &json!(5)));
        assert_eq!(apply(&[], &check).unwrap(), check);
        assert_eq!(apply(&["--no-healthcheck"], &check).unwrap(), json!({"Test": ["NONE"]}));
        assert!(apply(&["--no-healthcheck", "--health-retries", "1"], &Value::Null).is_err());
    }
}
