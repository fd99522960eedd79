//! Settings of one member of the group.

use skep_io::thread::Workers;

use super::log::SegmentSizes;
use super::pace::LEASE;
use super::types::RaftId;

/// Settings of one member.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member's id. The leader assigns it when a node joins as a manager; the first manager has 1.
    pub id: RaftId,
    /// The cluster's id. Logs, snapshots and calls of other clusters are refused.
    pub cluster: [u8; 16],
    pub segments: SegmentSizes,
    /// Bytes of log after which a snapshot is written, or the size of the last snapshot if that is larger. All of
    /// the log is in memory.
    pub snapshot_after_bytes: u64,
    /// Most bytes of entries that are kept although a snapshot contains them, so that a follower that was away for a
    /// while can catch up from the log. Behind a small snapshot fewer are kept.
    pub keep_log_bytes: u64,
    /// Most entries that are kept although a snapshot contains them.
    pub keep_log_entries: u64,
    pub workers: Workers,
}

impl Config {
    /// Default settings for member `id` of `cluster`.
    pub fn new(id: RaftId, cluster: [u8; 16]) -> Self {
        Self {
            id,
            cluster,
            segments: SegmentSizes::default(),
            snapshot_after_bytes: 4 << 20,
            keep_log_bytes: 64 << 20,
            keep_log_entries: 10_000,
            workers: Workers::Threads,
        }
    }

    pub(super) fn for_openraft(&self) -> Result<openraft::Config, openraft::ConfigError> {
        let lease = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: hex::encode(self.cluster),
            // `timers` starts heartbeats and elections. Of these times only the lease, which is the longest, matters.
            enable_tick: false,
            enable_elect: false,
            heartbeat_interval: lease / 2,
            election_timeout_min: lease - lease / 10,
            election_timeout_max: lease,
            enable_pre_vote: Some(true),
            // A former leader that restarts would otherwise campaign at once, without asking first, and depose its
            // successor.
            enable_leader_restore: Some(false),
            // The built-in policy counts entries, whose size differs by a factor of a thousand.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            // `compact` purges. Beside it, the built-in policy would take back a purge that waits for a follower.
            max_in_snapshot_log_to_keep: u64::MAX,
            // Messages are limited by bytes, see `LogStore::limited_get_log_entries`.
            max_payload_entries: 1_024,
            // For the whole transfer and installation. Keepalive detects a broken connection long before.
            install_snapshot_timeout: 600_000,
            backoff: Some("100ms".into()),
            // A manager whose disk was restored from an earlier time lacks entries that it had acknowledged. The leader
            // sends them again; otherwise that manager would never catch up, and the group would have no spare.
            allow_log_reversion: Some(true),
            ..openraft::Config::default()
        };
        config.validate()
    }
}
