//! Moves of volumes between nodes: what the managers record, what they assign, and what nodes report.
//!
//! An attempt is named by the epoch of its records. Both nodes *seal* their copy at that epoch before the managers
//! change the owner. No container can use a sealed copy, and only the owner of a later epoch opens one. So at most one
//! node writes, whichever messages are late or lost.

use serde::{Deserialize, Serialize};

use super::backup::{BackupOrder, SavedBackup, ServedFolder};
use super::container::RegistryAuth;
use super::pod::Pull;
use super::recovery::RestoreOrder;
use super::standby::{CopyCheck, CopyDifference, Lag, PrimaryOrder, StandbyCopy, StandbyOrder};
use super::{ContainerSpec, NodeId, Timestamp, VolumeId};

/// A move in progress. Volumes that a task uses together have the same one, and the same epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeMove {
    /// The id of one of its records. Two requests at the same moment may get the same epoch.
    pub group: VolumeId,
    pub to: NodeId,
    pub phase: MovePhase,
    /// The beginning of the phase.
    pub since: Timestamp,
    /// An operator asked for it. Otherwise it follows a drain or a constraint.
    pub requested: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MovePhase {
    /// For both nodes to be ready, or for other moves.
    Waiting,
    /// The data is copied while the tasks run.
    Copying,
    /// The tasks stop, and the rest is copied.
    Stopping,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveFailure {
    pub reason: String,
    pub at: Timestamp,
    /// The target of the last attempt.
    #[serde(skip)]
    pub to: Option<NodeId>,
    /// Failed attempts in a row that followed a drain or a constraint.
    pub attempts: u32,
    /// See [`VolumeMove::requested`].
    pub requested: bool,
}

/// What a node other than the owner may still have of an attempt. It is recorded until that node has cleaned up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leftover {
    pub node: NodeId,
    pub epoch: u64,
    /// The node keeps the data as a replica, so that a later move there sends only differences.
    pub keep: bool,
    /// The node was the owner before a failover or a restore elsewhere. It keeps its data as a snapshot.
    pub has_diverged: bool,
}

/// All that a node has to do about volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumeOrders {
    pub volumes: Vec<AssignedVolume>,
    pub primaries: Vec<PrimaryOrder>,
    pub standbys: Vec<StandbyOrder>,
    pub backups: Vec<BackupOrder>,
    pub restores: Vec<RestoreOrder>,
    pub folders: Vec<ServedFolder>,
    /// Its volumes with scheduled backups. It keeps the copies that those read.
    pub scheduled: Vec<String>,
}

/// What a node has to do about a volume. It has one of these for a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedVolume {
    pub name: String,
    pub epoch: u64,
    pub role: VolumeRole,
    /// The other node of [`VolumeRole::Send`] and [`VolumeRole::Receive`].
    pub peer: Option<TransferPeer>,
    /// The tasks are being stopped for the last pass.
    pub is_last: bool,
    /// What the receiver fetches before the tasks stop.
    pub images: Vec<TaskImage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeRole {
    /// Open the copy if it was sealed at an earlier epoch.
    Own,
    /// The same; then let the peer read it, and seal it for the last pass.
    Send,
    /// Seal it for the [last round](super::recovery::LastRound) to a standby.
    Seal,
    /// Copy it from the peer, and seal the complete copy.
    Receive,
    /// Turn the copy that was sealed at this epoch into a replica.
    Retire,
    /// Delete that copy, and the replica.
    Discard,
    /// Kill the containers that use the volume, and turn it into a snapshot.
    SetAside,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferPeer {
    pub node: NodeId,
    /// Its [`index`](super::Node::index), which determines its address on the WireGuard link.
    pub index: u16,
}

/// An image, and how its container gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskImage {
    pub reference: String,
    pub auth: Option<RegistryAuth>,
    pub pull: Option<Pull>,
}

impl From<&ContainerSpec> for TaskImage {
    fn from(spec: &ContainerSpec) -> Self {
        let pull = spec.pod.as_ref().and_then(|pod| pod.pull);
        Self { reference: spec.image.clone(), auth: spec.auth_for(&spec.image), pull }
    }
}

/// How far a node is with one of its [`VolumeOrders`]; a part of its description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferReport {
    pub name: String,
    pub epoch: u64,
    pub stage: TransferStage,
    /// Why it failed; empty otherwise.
    pub error: String,
    /// Of a standby that is [`TransferStage::Fenced`].
    pub copy: Option<StandbyCopy>,
    /// What a run has saved, even if it failed afterwards.
    pub backup: Option<SavedBackup>,
    /// Of a standby that has completed a round. Stored since cluster version 17.
    pub lag: Option<Lag>,
    /// Of a standby. Stored since cluster version 18.
    pub check: Option<CopyCheck>,
}

impl TransferReport {
    pub fn new(name: &str, epoch: u64, stage: TransferStage) -> Self {
        Self {
            name: name.to_owned(),
            epoch,
            stage,
            error: String::new(),
            copy: None,
            backup: None,
            lag: None,
            check: None,
        }
    }

    pub fn failed(name: &str, epoch: u64, error: &str) -> Self {
        Self { error: crate::text::clip(error).to_owned(), ..Self::new(name, epoch, TransferStage::Failed) }
    }

    /// See [`CopyCheck::damage`].
    pub fn damage(&self) -> Option<&CopyDifference> {
        self.check.as_ref()?.damage()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferStage {
    /// The receiver has the images, and more passes would not shorten the last one. A standby's latest round has
    /// succeeded. The data of a restore is on the node.
    CaughtUp,
    /// The receiver's copy is complete, durable and sealed.
    Received,
    /// A [`Leftover`] is cleaned up.
    Retired,
    Failed,
    /// A standby has stopped granting, and its grants have run out. The owner of a volume has stopped all writes to it.
    Fenced,
    /// A backup, a verification or a last round has succeeded.
    Done,
}

/// The request of `POST /skep/volumes/NAME/move`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct MoveRequest {
    /// The target, by id or host name.
    pub node: String,
    /// The node whose copy is meant, where replicas have one each.
    pub from: String,
    /// Ends the move instead.
    pub cancel: bool,
}

/// The answer to a [`MoveRequest`]: the host names of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MoveRoute {
    pub from: String,
    pub to: String,
}

/// A move as `GET /skep/volumes` shows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MoveStatus {
    /// Host name.
    pub to: String,
    pub phase: MovePhase,
    /// `None` before the target has begun, and while it does not answer.
    pub progress: Option<MoveProgress>,
}

/// What the target of a move has received. Only that node keeps it, in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MoveProgress {
    /// Received in all passes.
    pub bytes: u64,
    /// Bytes of the volume on its owner's disk.
    pub size: u64,
    pub bytes_per_second: u64,
    /// The duration of the latest pass that sent only differences. The last pass takes about as long.
    pub pass_milliseconds: Option<u64>,
}

impl MovePhase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Copying => "copying",
            Self::Stopping => "stopping",
        }
    }
}
