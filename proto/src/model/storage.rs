//! Images and volumes of nodes, for the dashboard and `skep image ls --cluster`. The JSON format is skep's own; fields are only ever added.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StorageReport {
    /// Bytes of the file system with the daemon's root directory.
    pub total: u64,
    /// Bytes that are free there.
    pub free: u64,
    pub images: Vec<StoredImage>,
    /// Bytes of all images, with each layer once.
    pub layers_size: Option<u64>,
    pub volumes: Vec<StoredVolume>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StoredImage {
    /// Digest of its configuration.
    pub id: String,
    /// `name:tag`; empty for an image without a name.
    pub name: String,
    /// The name that it was pulled or built under, without a tag; empty if it has no digest.
    pub repository: String,
    /// Bytes of its unpacked layers, some of which other images may share.
    pub size: u64,
    /// Containers that use it.
    pub containers: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StoredVolume {
    pub name: String,
    pub driver: String,
    /// Bytes; `None` where counting takes long.
    pub size: Option<u64>,
    /// Names of the containers that use it.
    pub containers: Vec<String>,
}

/// Where the images of the cluster are.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterImages {
    /// By name, then by id.
    pub images: Vec<PlacedImage>,
    /// Nodes that did not answer.
    pub missing: Vec<MissingNode>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PlacedImage {
    /// As in [`StoredImage`].
    pub id: String,
    /// As in [`StoredImage`].
    pub name: String,
    /// As in [`StoredImage`].
    pub size: u64,
    /// Names of the nodes that have it, sorted.
    pub nodes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MissingNode {
    pub name: String,
    pub reason: String,
}
