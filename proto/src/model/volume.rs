//! Volumes whose data is on one node, as the cluster records them.

use serde::{Deserialize, Serialize};

use super::backup::{BackupHistory, BackupRun, BackupStatus};
use super::protection::Protection;
use super::recovery::{Recovery, RecoveryStatus};
use super::standby::{Standby, StandbyStatus};
use super::transfer::{Leftover, MoveFailure, MoveStatus, VolumeMove};
use super::{Labels, Meta, NodeId, Timestamp, VolumeId};

/// The volume moves when its node is drained or no longer satisfies the constraints. This is the default.
pub const FOLLOW: &str = "follow";
/// The task waits for the node with its volume.
pub const STAY: &str = "stay";
/// The task starts on another node, without its data.
pub const EMPTY: &str = "empty";
/// The first name of [`EMPTY`].
pub const MOVE: &str = "move";
/// The values of [`VOLUME_POLICY_LABEL`](crate::labels::VOLUME_POLICY_LABEL).
pub const POLICIES: [&str; 4] = [FOLLOW, STAY, EMPTY, MOVE];

/// The earlier task ends first, whatever the order of updates. This is the default.
pub const ONE: &str = "one";
/// The program is safe with several writers.
pub const MANY: &str = "many";

/// Volumes of each kind that a node reports at most, so that its description stays small.
pub const MAX_REPORTED: usize = 2000;

/// The current copy of a volume. Other nodes may have older copies under the same name. As in Docker, replicas on
/// several nodes have a volume each, so a name can have several records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterVolume {
    pub id: VolumeId,
    pub meta: Meta,
    /// [`Self::path`] of its name and owner; unique in the cluster.
    pub path: String,
    /// The node that has the data. The record outlives that node.
    pub owner: NodeId,
    /// The owner's host name, for messages after it was removed.
    pub owner_name: String,
    /// The slots that ran on this copy. They return to it, also after their service was removed and created again.
    pub users: Vec<VolumeUser>,
    /// An operator has agreed that the owner creates the volume empty.
    pub may_be_empty: bool,
    /// Grows when an attempt to move the volume begins or ends, and when an operator chooses the copy; 0 before. This and
    /// the following fields are stored since cluster version 6.
    pub epoch: u64,
    pub moving: Option<VolumeMove>,
    /// Why the last move did not succeed.
    pub failure: Option<MoveFailure>,
    /// Its tasks were stopped for a move that did not complete. They may start again although the owner is not active,
    /// or its disk is full.
    pub interrupted: bool,
    pub leftovers: Vec<Leftover>,
    /// The labels for its [`Protection`] that its services had last. This and the following fields are stored since
    /// cluster version 7.
    pub labels: Labels,
    /// Such labels from `skep volume set`. They take precedence.
    pub settings: Labels,
    pub backups: Option<BackupHistory>,
    pub backup_run: Option<BackupRun>,
    pub standbys: Vec<Standby>,
    /// Its containers run under a lease, and a standby takes over without an operator.
    pub is_leased: bool,
    pub recovery: Option<Recovery>,
    /// Why the last failover or restore did not succeed.
    pub recovery_failure: Option<MoveFailure>,
    /// `labels` are those with which the volume was created, so they stay while its services have none. This and the
    /// following field are stored since cluster version 13.
    pub has_own_labels: bool,
    /// The automatic ones, oldest first, until an operator has acknowledged them.
    pub failovers: Vec<Failover>,
    /// This and the following field are stored since cluster version 16.
    pub inherited: Option<Inherited>,
    /// Set if the record stands for no volume, but for a path of its owner that is backed up with a stack.
    pub folder: Option<StackPath>,
    /// That of its last failover. Stored since cluster version 17.
    pub reboot: Option<Reboot>,
    /// When the return of its owner last ended an automatic failover.
    pub returned_at: Option<Timestamp>,
}

/// The restart of the stacks whose data a failover has returned to an earlier moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reboot {
    pub stacks: Vec<String>,
    pub at: Timestamp,
    /// Of the log, at that time. Later tasks know only the new data.
    pub index: u64,
    /// The data has everything that was written up to then.
    pub copied_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    pub at: Timestamp,
    /// The host name of the node whose last writes were lost.
    pub from: String,
    /// Stored since cluster version 16.
    pub lost: Option<LostSpan>,
}

/// All writes that a failover has lost were made between these times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostSpan {
    pub from: Timestamp,
    pub to: Timestamp,
}

/// What a volume has from the [policy](super::stack::policy) of its stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inherited {
    pub stack: String,
    /// The volume's own take precedence.
    pub labels: Labels,
    /// It stays on one node with the other such volumes of the stack, and is copied at the same moments.
    pub is_gathered: bool,
    /// It gets one standby more than its labels require, if a node has room. Stored since cluster version 17.
    pub has_spare: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackPath {
    pub stack: String,
    /// It may be a single file.
    pub path: String,
}

/// The labels for its [`Protection`] with which a volume was created on its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeLabels {
    pub name: String,
    pub labels: Labels,
}

/// A slot of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeUser {
    /// By name, which a stack keeps when it is deployed again.
    pub service: String,
    pub slot: u32,
}

impl ClusterVolume {
    pub fn path(name: &str, owner: NodeId) -> String {
        format!("{name}/{owner}")
    }

    pub fn name(&self) -> &str {
        self.path.rsplit_once('/').map_or(&self.path, |(name, _)| name)
    }

    /// Whether it is being moved, restored or failed over.
    pub fn is_busy(&self) -> bool {
        self.moving.is_some() || self.recovery.is_some()
    }

    /// The stack with whose other volumes it stays together.
    pub fn gathered_with(&self) -> Option<&str> {
        self.inherited.as_ref().filter(|inherited| inherited.is_gathered).map(|inherited| &*inherited.stack)
    }

    pub fn protection_labels(&self) -> Labels {
        self.inherited.iter().flat_map(|inherited| inherited.labels.clone()).chain(self.own_labels()).collect()
    }

    /// Those that it does not inherit.
    pub fn own_labels(&self) -> Labels {
        self.labels.iter().chain(&self.settings).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    pub fn protection(&self) -> Protection {
        Protection::of(&self.protection_labels())
    }
}

/// An operator's decision on the copy of a volume that tasks use from now on (`POST /skep/volumes/NAME/use`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct VolumeChoice {
    /// Id or host name.
    pub node: String,
    /// The node has no data, and creates the volume empty.
    pub empty: bool,
    /// The node whose copy is given up, where replicas have one each; empty for all others.
    pub instead_of: String,
}

/// A volume on a node (`GET /skep/volumes`). The JSON format is skep's own; fields are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeCopy {
    pub name: String,
    pub state: CopyState,
    /// Host name.
    pub node: String,
    /// The services that ran on it.
    pub services: Vec<String>,
    #[serde(rename = "Move", default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<MoveStatus>,
    /// Why the last move did not succeed; empty if it did.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub move_error: String,
    /// That move followed a drain or a constraint, so the volume still has to leave its node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_move: bool,
    /// Those for its [`Protection`].
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<StandbyStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryStatus>,
    /// Why the last failover or restore did not succeed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub recovery_error: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyState {
    Current,
    /// The current copy, whose node is down.
    Unavailable,
    /// The current copy, whose node was removed or no longer has it.
    Lost,
    /// Another node has the current copy.
    Outdated,
    /// No record names this volume: no replicated service has run on it.
    #[default]
    Local,
}

impl CopyState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Unavailable => "unavailable",
            Self::Lost => "lost",
            Self::Outdated => "outdated",
            Self::Local => "local",
        }
    }
}
