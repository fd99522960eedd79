//! What a node has of the paths and volumes that a stack is to mount. Nodes of neighbouring releases exchange it, so
//! fields may only be added.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::awaited_ports::Page;
use super::compose::{ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL};
use super::engine::{Container, ContainerRestart};
use super::mount_source::MountSource;
use super::sent_files::SentFiles;
use crate::digest::Digest;

/// A larger file is data, and no configuration.
pub const MAX_COMPARED_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SurveyQuery {
    /// Ids of containers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub listening: BTreeSet<String>,
    /// By the id of a container, the pages to ask it for.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pages: BTreeMap<String, Vec<Page>>,
    pub paths: BTreeSet<String>,
    /// Paths of files whose content is to be compared.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub digests: BTreeSet<String>,
    /// Copies of files whose original this node has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub originals: Vec<SentFiles>,
    pub volumes: BTreeSet<String>,
    /// Names of CDI devices.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
    /// Asks for the plain containers of this Compose project, and for those that write to any of `written`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub written: BTreeSet<MountSource>,
}

/// Without what the node lacks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Survey {
    /// By running container, the TCP ports on which it listens on all addresses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub listening: BTreeMap<String, BTreeSet<u16>>,
    /// By container, the routes whose pages it answers without an error of the server.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub answered: BTreeMap<String, BTreeSet<String>>,
    pub paths: BTreeMap<String, FoundPath>,
    /// Without files above [`MAX_COMPARED_BYTES`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<String, Digest>,
    /// For each of [`SurveyQuery::originals`] that differs from what was sent, the path of a file that does.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub edited: BTreeSet<String>,
    pub volumes: BTreeMap<String, FoundVolume>,
    pub containers: Vec<FoundContainer>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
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

/// A container that belongs to no task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FoundContainer {
    pub id: String,
    pub name: String,
    /// See [`Container::compose_service`].
    pub service: Option<String>,
    /// It runs, or its restart policy may start it.
    pub is_active: bool,
    pub is_running: bool,
    pub image: String,
    /// That name stands for another image by now, as after a build.
    pub is_outdated: bool,
    pub restart: ContainerRestart,
    /// Of its Compose project.
    pub directory: String,
    /// Its published ports, by their numbers on the node.
    pub published: BTreeMap<u16, u16>,
    /// What it writes to, by target.
    pub written: BTreeMap<String, MountSource>,
}

/// What a manager has a node do for the storage of a stack (`POST /skep/stack-storage/node`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StorageOrder {
    /// Ids of plain containers that stop, and stay so after a boot.
    pub stop: Vec<String>,
    /// Those that start again, with their restart policy.
    pub start: BTreeMap<String, ContainerRestart>,
    /// Volumes that are deleted.
    pub remove: Vec<String>,
}

impl Container {
    /// The service for which `docker compose up` has made it in that project.
    pub fn compose_service(&self, project: &str) -> Option<&str> {
        let label = |key: &str| self.config.spec.labels.get(key).map(String::as_str);
        let is_of_project = self.config.task.is_none() && label(PROJECT_LABEL) == Some(project);
        let is_one_off = label(ONE_OFF_LABEL) == Some("True");
        if is_of_project && !is_one_off { label(SERVICE_LABEL) } else { None }
    }
}
