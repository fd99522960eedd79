//! What a node has of the paths and volumes that a stack is to mount. Nodes of neighbouring releases exchange it, so
//! fields may only be added.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SurveyQuery {
    /// Ids of containers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub listening: BTreeSet<String>,
    pub paths: BTreeSet<String>,
    pub volumes: BTreeSet<String>,
}

/// Without what the node lacks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Survey {
    /// By running container, the TCP ports on which it listens on all addresses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub listening: BTreeMap<String, BTreeSet<u16>>,
    pub paths: BTreeMap<String, FoundPath>,
    pub volumes: BTreeMap<String, FoundVolume>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FoundPath {
    pub device: u64,
    pub inode: u64,
    /// A directory without entries.
    pub is_empty: bool,
    /// A socket, a device or a pipe.
    pub is_special: bool,
    /// On a network file system.
    pub is_shared: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FoundVolume {
    pub driver: String,
    pub options: BTreeMap<String, String>,
}
