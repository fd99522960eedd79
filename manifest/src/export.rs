//! The cluster's objects of a stack, for writing them as files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_docker_json::RequestError;
pub use skep_docker_json::spec::network::VNI_OPTION;
use skep_proto::model::FileKind;

use super::kube::known::StackContext;
use super::stack::{Content, Object};
use crate::Problems;

/// The cluster's objects of a stack in the API's format, with names in place of ids.
#[derive(Debug, Clone, Default)]
pub struct Export<'a> {
    pub stack: &'a str,
    pub services: BTreeMap<String, Value>,
    pub networks: BTreeMap<String, Value>,
    pub files: BTreeMap<(FileKind, String), ExportedFile>,
    /// The Kubernetes objects of the last revision.
    pub objects: Vec<Object>,
    pub cluster: StackContext,
}

#[derive(Debug, Clone, Default)]
pub struct ExportedFile {
    /// The file's key for the object when it was applied.
    pub key: Option<String>,
    /// `None` for secrets, whose content is never returned.
    pub content: Option<Content>,
    pub is_template: bool,
}

/// A stack as a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exported {
    pub text: String,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    #[error("{}", .0.iter().map(Obstacle::to_string).collect::<Vec<_>>().join("\n"))]
    Obstacles(Vec<Obstacle>),
    #[error("service {name}: its manifest makes no service")]
    NoService { name: String },
    #[error(transparent)]
    Unreadable(#[from] Problems),
}

/// A part of a stack that the format cannot express.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("service {name}: its name does not begin with {stack}_")]
    ForeignName { name: String, stack: String },
    #[error("service {name}: {path} cannot be written in a Compose file")]
    ComposeField { name: String, path: String },
    #[error("mount {target}: {path} cannot be written in a Compose file")]
    MountField { target: String, path: String },
    #[error("volume {name} is mounted with different options")]
    VolumeOptions { name: String },
    #[error("service {name}: {reason}")]
    InvalidSpec { name: String, reason: RequestError },
    #[error("service {name}: {path} cannot be written in a manifest")]
    ManifestField { name: String, path: String },
}
