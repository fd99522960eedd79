//! The volumes that a snapshot, a recovery point or a restore is about.

use skep_proto::model::protection::Capture;
use skep_proto::model::recovery::Origin;
use skep_proto::model::{Labels, NodeId};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PointRun {
    pub stack: String,
    pub target: String,
    pub volumes: Vec<String>,
    /// Paths, each with its node.
    pub folders: Vec<(String, NodeId)>,
    /// The names of the records whose data is read while it changes.
    pub live: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartRestore {
    pub stack: String,
    /// Of the record.
    pub name: String,
    /// The path of the node; `None` for a volume.
    pub folder: Option<String>,
    pub origin: Origin,
    pub node: NodeId,
    pub node_is_off: bool,
    /// From `skep volume set`, for a record that has none.
    pub settings: Labels,
}

/// Volumes that tasks use together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedVolumes {
    pub node: NodeId,
    pub volumes: Vec<String>,
    pub capture: Capture,
}
