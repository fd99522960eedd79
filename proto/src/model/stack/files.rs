//! What a manager has a node do with the files in a stack's storage (`skep stack files`). Fields may only be added.

use serde::{Deserialize, Serialize};

/// A header of an archive whose files a running container may change while they are read.
pub const IN_USE_HEADER: &str = "x-skep-in-use";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCall {
    pub root: FileRoot,
    /// Below the root. No link in it is followed.
    pub path: String,
    pub operation: FileOperation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileRoot {
    Volume(String),
    /// The content of this volume, which also records what was sent.
    Folder(String),
    NodePath(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileOperation {
    List,
    Read,
    /// From an archive with one file or folder. Without `keeps_owners`, new files get the owner of their folder.
    Write {
        keeps_owners: bool,
    },
    SetOwner {
        uid: Option<u32>,
        gid: Option<u32>,
        is_recursive: bool,
    },
    /// Deletes the content. Without `stays_empty`, the next start writes the sent files again.
    Reset {
        stays_empty: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    pub name: String,
    /// Type and permissions, as in stat(2).
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// In bytes.
    pub size: u64,
    /// Seconds since the Unix epoch.
    pub modified: i64,
    /// Of a symbolic link.
    pub target: Option<String>,
}

impl FileOperation {
    pub fn is_change(self) -> bool {
        !matches!(self, Self::List | Self::Read)
    }
}
