//! Files of a container, read and changed from outside (Engine API, `archive`, `changes`, `commit`).

use super::engine::ImageConfig;

/// What is at a path in a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PathStat {
    /// The last part of the requested path.
    pub name: String,
    /// Bytes.
    pub size: u64,
    /// Type and permissions, as in stat(2).
    pub mode: u32,
    /// Seconds since the Unix epoch and nanoseconds.
    pub mtime: (i64, u32),
    /// Where a symbolic link leads in the end, as an absolute path in the container; empty for other files.
    pub link_target: String,
}

/// How an archive is unpacked into a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Extraction {
    /// A directory and something else must not replace each other.
    pub keep_kinds: bool,
    /// The files belong to the container's user, not to those in the archive.
    pub to_user: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    Modified,
    Added,
    Deleted,
}

/// A difference between a container's files and those of its image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileChange {
    /// Absolute path in the container.
    pub path: String,
    pub kind: ChangeKind,
}

/// An image to be made from a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Commit {
    /// `name:tag`; `None` for an image without a name.
    pub reference: Option<String>,
    pub author: String,
    pub message: String,
    /// Takes precedence over the container's configuration, which fills what is empty here.
    pub config: Option<ImageConfig>,
    /// Dockerfile instructions, applied last.
    pub changes: Vec<String>,
    /// Freeze the container's processes meanwhile.
    pub pause: bool,
}
