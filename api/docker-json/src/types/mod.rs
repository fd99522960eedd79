//! JSON types of the Docker Engine API, with dockerd's names, casing, zeros and nulls.

pub mod container;
pub mod extensions;
pub mod files;
pub mod host_config;
pub mod image;
pub mod missing;
pub mod network;
pub mod service;
pub mod stats;
pub mod swarm;
pub mod system;
pub mod task;
pub mod volume;

use serde::{Deserialize, Serialize};

/// Go's empty struct, `{}`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {}

/// Go's `omitempty`, for `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// `Version` of a cluster object.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ObjectVersion {
    #[serde(rename = "Index", skip_serializing_if = "is_default")]
    pub index: u64,
}

/// Version and times of a cluster object.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Meta {
    pub version: ObjectVersion,
    pub created_at: String,
    pub updated_at: String,
}

impl From<skep_proto::model::Meta> for Meta {
    fn from(meta: skep_proto::model::Meta) -> Self {
        Self {
            version: ObjectVersion { index: meta.version.0 },
            created_at: super::time::rfc3339(meta.created_at),
            updated_at: super::time::rfc3339(meta.updated_at),
        }
    }
}

/// `{"ID": …}`, the answer to most requests that create a cluster object.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CreatedId {
    #[serde(rename = "ID")]
    pub id: String,
}
