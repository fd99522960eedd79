//! What the mounts of a Compose file have become in a cluster. `skep apply` decides it, and placement keeps to it.
//!
//! It is a part of the service's spec and not of its tasks', so recording it replaces no task. Docker's clients do not
//! know it; their updates keep it.

use serde::{Deserialize, Serialize};

use super::NodeId;

/// Since this cluster version managers store [`ServiceStorage`] and the other fields for files that were written for
/// one host, and nodes act on them.
pub const COMPOSE_VERSION: u32 = 11;

/// The storage of a service, with the meaning that it has on one host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceStorage {
    /// The sources of the mounts whose volumes exist once in the cluster. Of the others, each node has its own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The targets of those that are anonymous in the file, or declared by the image. Each slot has its own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub anonymous: Vec<String>,
    /// Volumes that it does not mount, but whose node it needs: it shares a network namespace with one of their users.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub beside: Vec<String>,
    /// The nodes that have the host paths of its group; empty if any node will do.
    #[serde(skip_serializing_if = "Vec::is_empty", with = "super::id::texts")]
    pub nodes: Vec<NodeId>,
    /// The node that had room for its whole group. New volumes are created there, and volumes that are on different
    /// nodes move there.
    #[serde(skip_serializing_if = "Option::is_none", with = "super::id::optional_text")]
    pub home: Option<NodeId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub relative: Vec<RelativeMount>,
}

/// A mount whose source is relative to the Compose file. The mount at `target` shows what it has become:
///
/// | mount | is |
/// |---|---|
/// | a bind | a folder of the node on which the first apply ran |
/// | a named volume | storage of the stack; the subpath leads to the file or folder |
/// | a read-only volume without a name | files of the client, of which each node gets a copy |
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RelativeMount {
    pub target: String,
    /// From the project directory, without redundant parts: `.`, `./conf/site`, `../shared`; or `~/media`.
    pub path: String,
    /// The path on the node whose content a new volume takes over (`skep apply --import`).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub import: String,
}

impl ServiceStorage {
    pub fn relative_at(&self, target: &str) -> Option<&RelativeMount> {
        self.relative.iter().find(|mount| mount.target == target)
    }

    /// Whether its host paths allow the node.
    pub fn allows(&self, node: NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }
}
