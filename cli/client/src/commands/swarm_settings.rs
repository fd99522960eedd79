//! Settings of a cluster: flags of `skep swarm init` and `skep swarm update`.

use std::time::Duration;

use clap::Args;
use skep_docker_json::types::swarm::SwarmSpec;
use skep_proto::units::parse_duration;

use super::set;

/// Flags for settings; a missing one leaves its setting unchanged.
#[derive(Debug, Args)]
pub struct SwarmSettings {
    /// Number of old tasks to keep per slot
    #[arg(long)]
    task_history_limit: Option<u64>,
    /// Interval of a node's heartbeats (ns|us|ms|s|m|h)
    #[arg(long, value_parser = duration)]
    dispatcher_heartbeat: Option<Duration>,
    /// Validity of node certificates (ns|us|ms|s|m|h)
    #[arg(long, value_parser = duration)]
    cert_expiry: Option<Duration>,
    /// Number of log entries between snapshots
    #[arg(long)]
    snapshot_interval: Option<u64>,
    /// Number of old snapshots to keep
    #[arg(long)]
    max_snapshots: Option<u64>,
    /// Signing endpoints of an external authority (not supported)
    #[arg(long)]
    external_ca: Vec<String>,
}

impl SwarmSettings {
    /// Applies the given settings to a spec of the API.
    ///
    /// # Errors
    /// When a flag is not supported.
    pub fn put_into(&self, spec: &mut SwarmSpec) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.external_ca.is_empty(),
            "--external-ca is not supported by skep: certificates are signed by the managers themselves"
        );
        let nanos = |span: Option<Duration>| span.map(|span| i64::try_from(span.as_nanos())).transpose();
        set(&mut spec.orchestration.task_history_retention_limit, self.task_history_limit);
        set(&mut spec.raft.snapshot_interval, self.snapshot_interval);
        set(&mut spec.raft.keep_old_snapshots, self.max_snapshots);
        set(&mut spec.dispatcher.heartbeat_period, nanos(self.dispatcher_heartbeat)?);
        set(&mut spec.ca_config.node_cert_expiry, nanos(self.cert_expiry)?);
        Ok(())
    }
}

/// Parses a duration in Go's notation: `1h30m`, `1.5s`.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| format!("{text:?} is not a duration: write 90s, 1h30m or 500ms"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_in_gos_notation() {
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        for wrong in ["", "1", "h", "1x", "1..2s", "-1s"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_given_settings_are_changed() {
        let settings = SwarmSettings {
            task_history_limit: Some(3),
            dispatcher_heartbeat: None,
            cert_expiry: Some(Duration::from_secs(3600)),
            snapshot_interval: None,
            max_snapshots: None,
            external_ca: Vec::new(),
        };
        let mut spec = SwarmSpec::default();
        spec.raft.snapshot_interval = 7;
        let mut wanted = spec.clone();
        wanted.orchestration.task_history_retention_limit = Some(3);
        wanted.ca_config.node_cert_expiry = 3_600_000_000_000;
        settings.put_into(&mut spec).unwrap();
        assert_eq!(spec, wanted);
    }
}
