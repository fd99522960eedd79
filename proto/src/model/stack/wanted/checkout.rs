//! What the client of `skep apply` knows about the storage of a Compose file, and the manager needs to place it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::model::NodeId;

/// The client's side of a Compose project. It is sent with each apply, and is no part of a revision.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkout {
    /// The project directory on the client.
    pub directory: String,
    /// That directory's identity, if the client is connected through a socket of its own machine.
    pub identity: Option<FileIdentity>,
    /// The node that sees the same directory. The manager finds that out.
    #[serde(skip)]
    pub node: Option<NodeId>,
    /// For an environment, the stack of its project's production. Both are applied from this directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub production: Option<String>,
    /// See [`EnvironmentRecord::chosen`](crate::model::stack::environment::EnvironmentRecord::chosen).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub chosen: BTreeSet<String>,
    /// For an environment, the files with production's values. The client leaves them out of what it sends.
    #[serde(skip)]
    pub production_files: BTreeSet<String>,
    /// The services of the Compose files, by their names in the cluster.
    pub services: BTreeMap<String, ServiceMounts>,
    /// By [`RelativeMount::path`](crate::model::service_storage::RelativeMount::path).
    pub paths: BTreeMap<String, ClientPath>,
    /// Volumes that must exist.
    pub external_volumes: BTreeSet<String>,
    /// Relative paths that are folders of a node, and are to become storage of the stack.
    pub imports: BTreeSet<String>,
    /// Those of them for which the user names the folder.
    pub import_sources: BTreeMap<String, ImportSource>,
    /// The user has named no files, so they are those that Compose finds by itself.
    pub has_default_files: bool,
    /// The files of the last revision that the client does not have, because they were deleted or renamed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_files: BTreeSet<String>,
    /// It is a commit of a followed repository: it has all that git tracks, and nothing else.
    pub is_commit: bool,
    /// The commit is deployed because it is new, and not because somebody has asked for a retry.
    pub is_pushed: bool,
    /// The apply only prepares `skep service run`, and must not take a running project over.
    pub is_for_run: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceMounts {
    /// The relative paths of its binds, by their targets. The spec has them as absolute paths of the client.
    pub relative: BTreeMap<String, String>,
    /// The services whose mounts it gets, and whether it gets them read-only.
    pub volumes_from: Vec<(String, bool)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSource {
    /// Its host name or id.
    pub node: String,
    pub path: String,
}

/// A relative path as the client sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientPath {
    pub absolute: String,
    pub kind: PathKind,
    /// The file has it as an absolute path inside the project directory, as after `${PWD}/data`.
    pub is_absolute: bool,
    /// Too much to copy to other nodes where a node has the original. Only looked at with a [`Checkout::identity`].
    pub is_large: bool,
    /// `None` if there are too many files to compare.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digests: Option<Digests>,
}

/// The small files of a mounted path that people edit. They show an edit that cannot reach the path of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Digests {
    /// By the rest of their path, such as `/site.conf`. That is empty for a mounted file.
    pub files: BTreeMap<String, Digest>,
    /// These are the files that git tracks, so one that is missing was deleted on purpose.
    pub are_tracked: bool,
}

impl Digests {
    /// The files that differ from those of `earlier`, each with its content now, or `None` if it was deleted. Only git
    /// tells a new or a deleted file from the data that one checkout has and another lacks.
    pub fn edits<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = (&'a String, Option<Digest>)> {
        let is_written = |name: &String, digest| earlier.files.get(name).map_or(self.are_tracked, |old| old != digest);
        let written = self.files.iter().filter(move |(name, digest)| is_written(name, *digest));
        let shows_deletions = self.are_tracked && earlier.are_tracked;
        let deleted = earlier.files.keys().filter(move |name| shows_deletions && !self.files.contains_key(*name));
        written.map(|(name, digest)| (name, Some(*digest))).chain(deleted.map(|name| (name, None)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PathKind {
    #[default]
    Missing,
    File,
    Directory,
    /// A socket, a device or a pipe.
    Special,
}

/// Equal for two processes that see the same file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileIdentity {
    pub device: u64,
    pub inode: u64,
}
