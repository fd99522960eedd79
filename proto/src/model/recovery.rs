//! Replacing the data of a volume: a failover to a standby, or a restore from a snapshot or a backup.
//!
//! As in a [move](super::transfer), the node seals the new data at the record's epoch before the managers commit. What
//! the volume contained before becomes a snapshot.

use serde::{Deserialize, Serialize};

use super::backup::RepositoryAccess;
use super::protection::Capture;
use super::transfer::MoveProgress;
use super::{NodeId, Timestamp, VolumeId};

/// A failover or a restore in progress. Volumes that fail over together have the same one, and the same epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// The id of one of its records.
    pub group: VolumeId,
    /// `None` for a failover.
    pub origin: Option<Origin>,
    /// `None` until a standby is chosen.
    pub to: Option<NodeId>,
    /// The tasks stop, and the new data takes the volume's place. It can no longer be cancelled.
    pub is_last: bool,
    pub since: Timestamp,
    pub requested: bool,
    /// The operator accepts a copy of any age.
    pub accepts_loss: bool,
    /// The operator has made sure that the owner does not run.
    pub is_node_off: bool,
    /// Set if the owner shuts down, and hands the volume over. This and the following fields are stored since cluster
    /// version 16.
    pub last_round: Option<LastRound>,
    /// The data of the restore is fetched, and then waits for the other parts of this stack.
    pub held_for: Option<String>,
    /// Known once a standby is chosen.
    pub lost: Option<super::volume::LostSpan>,
}

/// The phases of a failover that loses nothing. It needs no lease to run out, because the owner seals its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastRound {
    /// The tasks stop, and the owner seals the volumes.
    Stopping,
    /// The standby fetches a round.
    Sending,
    /// The standby turns its copies into the volumes.
    Sent,
}

/// A snapshot or a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct Origin {
    /// The volume that it was made of.
    pub volume: String,
    /// Of a backup; empty for a snapshot.
    pub target: String,
    /// A snapshot's name, or a backup's id; empty for the latest backup.
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreOrder {
    pub name: String,
    pub epoch: u64,
    pub origin: Origin,
    /// Of a backup.
    pub repository: Option<RepositoryAccess>,
    pub is_last: bool,
    /// The path of the node that is replaced; `None` for a volume.
    pub folder: Option<String>,
}

/// The request of `POST /skep/volumes/NAME/recover`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct RecoveryRequest {
    /// `None` for a failover.
    pub origin: Option<Origin>,
    /// For a restore; empty for the volume's own node, or else the best one.
    pub node: String,
    pub accept_loss: bool,
    pub node_is_off: bool,
    /// Ends the failover or restore instead.
    pub cancel: bool,
    /// Ends the finding about the last automatic failover instead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub acknowledge: bool,
}

/// A [`Recovery`] as `GET /skep/volumes` shows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RecoveryStatus {
    pub is_failover: bool,
    /// Host name; empty until a standby is chosen.
    pub to: String,
    pub is_last: bool,
    pub progress: Option<MoveProgress>,
}

/// A copy of a volume at one moment, on the node that had the volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Snapshot {
    pub volume: String,
    pub at: Timestamp,
    pub name: String,
    /// Host name. A node leaves it empty.
    pub node: String,
    /// Bytes on disk, including those that it shares with the volume.
    pub size: u64,
}

/// The answer of `GET /skep/snapshots`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SnapshotList {
    pub snapshots: Vec<Snapshot>,
    /// The nodes that did not answer.
    pub warnings: Vec<String>,
}

/// What a node is asked about its snapshots. The answer lists those that it concerned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub enum SnapshotCall {
    /// Of all these volumes at one moment.
    Create {
        volumes: Vec<String>,
        name: String,
        capture: Capture,
    },
    List,
    Remove {
        volume: String,
        name: String,
    },
}

/// The request of `POST /skep/volumes/NAME/snapshots`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct SnapshotRequest {
    pub name: String,
    /// The node whose copy is meant, where replicas have one each.
    pub node: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FindSnapshotError {
    #[error(
        "the volume {volume} has no snapshot {name}{}",
        .warnings.iter().flat_map(|one| ["; ", one]).collect::<String>()
    )]
    Missing { volume: String, name: String, warnings: Vec<String> },
    #[error("several nodes have a snapshot {name} of {volume}: name one with --node")]
    Ambiguous { volume: String, name: String },
}

impl SnapshotList {
    /// The only snapshot of that volume and name. `node` is a host name, or empty.
    ///
    /// # Errors
    /// [`FindSnapshotError`].
    pub fn find(&self, volume: &str, name: &str, node: &str) -> Result<Snapshot, FindSnapshotError> {
        let mut named: Vec<_> = self.snapshots.iter().filter(|one| one.volume == volume && one.name == name).collect();
        if named.len() > 1 {
            named.retain(|one| node.is_empty() || one.node == node);
        }
        match named[..] {
            [one] => Ok(one.clone()),
            [] => Err(FindSnapshotError::Missing {
                volume: volume.to_owned(),
                name: name.to_owned(),
                warnings: self.warnings.clone(),
            }),
            _ => Err(FindSnapshotError::Ambiguous { volume: volume.to_owned(), name: name.to_owned() }),
        }
    }
}

/// The name of the snapshot that keeps a volume's data when a restore replaces it.
pub fn replaced_name(epoch: u64) -> String {
    format!("replaced-{epoch}")
}

/// The name of the snapshot that keeps the data of a node that was away while another one took over.
pub fn diverged_name(epoch: u64) -> String {
    format!("diverged-{epoch}")
}
