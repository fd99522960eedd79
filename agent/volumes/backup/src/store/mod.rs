//! The places where the files of a repository are kept. None of them knows a key.

mod folder;
mod patience;
pub mod s3;
mod server;
mod socket;
pub mod wire;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use skep_mirror::tree::shown;

use crate::format::Id;
use crate::{Error, Storage};
pub use patience::Patience;
pub use server::serve;

/// Limit on a file in bytes. Only the tree of a folder with millions of names comes near it.
pub const MAX_FILE: u64 = 512 << 20;

pub trait Store: Send + Sync {
    /// `None` if the file does not exist. A range that passes the end is cut.
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error>;
    /// The file appears whole or not at all, and is durable on return.
    fn put(&self, name: Name, content: Bytes) -> Result<(), Error>;
    /// For a kind that has a folder. It may repeat a file, lack one, or name one that is gone: only `get` is sure.
    fn list(&self, kind: Kind) -> Result<Vec<Listed>, Error>;
    /// Succeeds if the file does not exist.
    fn remove(&self, name: Name) -> Result<(), Error>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed {
    pub id: Id,
    pub size: u64,
    /// By the store's clock. The epoch if the store does not say.
    pub written_at: jiff::Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Config,
    Key,
    Snapshot,
    Index,
    Pack,
    Probe,
    Lock,
}

/// A file of a repository. It is displayed as its path in restic's layout, which cannot leave the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    pub kind: Kind,
    pub id: Id,
}

pub fn open(storage: &Storage, repository: &str, patience: Patience) -> Result<Arc<dyn Store>, Error> {
    check_path(repository)?;
    Ok(match storage {
        Storage::S3(bucket) => Arc::new(s3::S3::new(bucket, repository, patience)?),
        Storage::Folder(root) => Arc::new(folder::Folder::new(root.join(repository))),
        Storage::Socket(socket) => Arc::new(socket::Socket::connect(socket, repository, patience.request)?),
    })
}

/// A path has one spelling, so that a decision about it cannot be evaded by another.
fn check_path(repository: &str) -> Result<(), Error> {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && name.len() <= 255;
    if repository.len() <= 1000 && !repository.contains(char::is_control) && repository.split('/').all(is_name) {
        return Ok(());
    }
    let reason = format!("{} is not a relative path like volumes/db", shown(repository.as_bytes()));
    Err(Error::invalid("path of a repository", reason))
}

fn too_large(name: Name) -> Error {
    Error::Refused { reason: format!("file {name} is larger than 512 MiB") }
}

impl Kind {
    fn folder(self) -> Option<&'static str> {
        match self {
            Self::Config | Self::Probe => None,
            Self::Key => Some("keys"),
            Self::Snapshot => Some("snapshots"),
            Self::Index => Some("index"),
            Self::Pack => Some("data"),
            Self::Lock => Some("locks"),
        }
    }
}

impl Name {
    pub const CONFIG: Self = Self { kind: Kind::Config, id: Id([0; 32]) };

    pub fn probe(id: Id) -> Self {
        Self { kind: Kind::Probe, id }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let folder = self.kind.folder().unwrap_or_default();
        let id = self.id;
        match self.kind {
            Kind::Config => f.write_str("config"),
            Kind::Probe => write!(f, "probe-{id}"),
            Kind::Pack => write!(f, "{folder}/{:02x}/{id}", id.0[0]),
            Kind::Key | Kind::Snapshot | Kind::Index | Kind::Lock => write!(f, "{folder}/{id}"),
        }
    }
}
