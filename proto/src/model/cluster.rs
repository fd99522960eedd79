//! The cluster object.

use std::fmt;
use std::time::Duration;

use ipnet::IpNet;

use super::backup::{BackupTarget, StateBackups};
use super::{Annotations, ClusterId, Meta};

/// The desired state of the cluster (Engine API, `SwarmSpec`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSpec {
    /// The name is `default`.
    pub annotations: Annotations,
    /// Number of finished tasks kept in each slot.
    pub task_history: u64,
    /// Raft entries between snapshots, as in Docker. Only for inspection: skep's limit is in bytes.
    pub snapshot_interval: u64,
    /// Number of old snapshots to keep.
    pub keep_old_snapshots: u64,
    /// Raft entries kept after a snapshot for slow followers.
    pub log_entries_for_slow_followers: u64,
    /// Raft's heartbeat interval, in ticks of 100 ms.
    pub heartbeat_tick: u32,
    /// Raft's shortest election timeout, in ticks of 100 ms.
    pub election_tick: u32,
    /// Interval between heartbeats of a node.
    pub heartbeat_period: Duration,
    /// Validity of a node's certificate.
    pub cert_expiry: Duration,
    /// Whether managers need the unlock key after a restart.
    pub autolock: bool,
    /// Incremented by each request for a new root.
    pub force_rotate: u64,
}

impl Default for ClusterSpec {
    /// Docker's defaults, except for the heartbeat: with 2 s, a lost node is detected within 6 s.
    fn default() -> Self {
        Self {
            annotations: Annotations { name: "default".into(), ..Annotations::default() },
            task_history: 5,
            snapshot_interval: 10_000,
            keep_old_snapshots: 0,
            log_entries_for_slow_followers: 500,
            heartbeat_tick: 1,
            election_tick: 10,
            heartbeat_period: Duration::from_secs(2),
            cert_expiry: Duration::from_secs(90 * 24 * 3600),
            autolock: false,
            force_rotate: 0,
        }
    }
}

impl ClusterSpec {
    /// This spec, with the settings in which `asked` differs from the defaults.
    #[must_use]
    pub fn with_changes_of(&self, asked: &Self) -> Self {
        let mut spec = self.clone();
        let default = Self::default();
        macro_rules! take {
            ($($field:ident),*) => {$(
                if asked.$field != default.$field {
                    spec.$field = asked.$field;
                }
            )*};
        }
        take!(task_history, snapshot_interval, keep_old_snapshots, log_entries_for_slow_followers);
        take!(heartbeat_tick, election_tick, heartbeat_period, cert_expiry, autolock);
        spec.annotations.labels.extend(asked.annotations.labels.clone());
        spec
    }
}

/// A cluster in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    pub root_ca: RootCa,
    pub join_tokens: JoinTokens,
    /// Pools from which networks get their subnets, in order of preference.
    pub address_pools: Vec<IpNet>,
    /// Prefix length of these subnets.
    pub subnet_size: u8,
    /// UDP port of VXLAN.
    pub data_path_port: u16,
    /// Lowest format version that all managers support.
    pub format: u8,
    /// Set while autolock is enabled.
    pub unlock: Option<Unlock>,
    /// Set while a new root is being introduced.
    pub rotation: Option<RootRotation>,
    /// Whether the ingress network was removed: ports can then only be published in host mode.
    pub ingress_removed: bool,
    /// Range of the nodes' own addresses, if the default one was in use; `None` for 100.64.0.0/10, or the one in each
    /// node's configuration.
    pub infra: Option<IpNet>,
    /// Stored since cluster version 7, like the next field.
    pub backup_targets: Vec<BackupTarget>,
    pub state_backups: Option<StateBackups>,
    /// `None` for the defaults. Stored since cluster version 8.
    pub gateway: Option<super::gateway::GatewaySettings>,
}

impl Cluster {
    /// Certificates of the authorities that sign those of nodes (PEM), the newest first.
    pub fn trusted_roots(&self) -> String {
        let new = self.rotation.as_ref().map(|rotation| rotation.root.certificates.as_str());
        format!("{}{}", new.unwrap_or_default(), self.root_ca.certificates)
    }
}

/// The rotation to a new root, until every node has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootRotation {
    /// The new root and its key, which sign certificates from the start.
    pub root: RootCa,
    /// The new root's key, signed by the current root, as PEM: nodes that trust only the current root accept its
    /// certificates.
    pub cross_signed: String,
    /// The tokens after the rotation, with the digest of the new root.
    pub join_tokens: JoinTokens,
}

/// The key that unlocks managers.
#[derive(Clone, PartialEq, Eq)]
pub struct Unlock {
    /// `SWMKEY-1-…`. Encrypted in the log, and hidden by `Debug`.
    pub key: String,
}

impl fmt::Debug for Unlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Unlock(…)")
    }
}

/// The cluster's certificate authority.
#[derive(Clone, PartialEq, Eq)]
pub struct RootCa {
    /// Trusted root certificates, PEM.
    pub certificates: String,
    /// The signing key, PEM. Encrypted in the log, and hidden by `Debug`.
    pub key: String,
}

impl fmt::Debug for RootCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootCa(…)")
    }
}

/// Tokens for joining the cluster, in Docker's format `SWMTKN-1-…`.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct JoinTokens {
    pub worker: String,
    pub manager: String,
}

impl fmt::Debug for JoinTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinTokens(…)")
    }
}
