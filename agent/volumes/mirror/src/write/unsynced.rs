//! What must be synced for the copy to be durable.
//!
//! syncfs(2) also waits for the data of all other containers on the file system, which would lengthen the downtime of
//! a move. So a pass that changed few inodes syncs just those.

use std::collections::BTreeSet;

use rustix::fs::{self, OFlags};

use crate::disk::{Context, Root};
use crate::table::{Shape, Table};
use crate::{Error, Progress};

/// Each fsync(2) may flush the disk's cache, so one syncfs(2) is faster for more.
const MAX_PATHS: usize = 128;

pub enum Unsynced {
    Paths(BTreeSet<Vec<u8>>),
    Everything,
}

impl Unsynced {
    pub fn nothing() -> Self {
        Self::Paths(BTreeSet::new())
    }

    pub fn add(&mut self, path: &[u8], shape: &Shape) {
        match self {
            // Other shapes cannot be opened for fsync(2).
            Self::Paths(paths) if paths.len() < MAX_PATHS && matches!(shape, Shape::File | Shape::Folder) => {
                paths.insert(path.to_vec());
            }
            Self::Paths(_) | Self::Everything => *self = Self::Everything,
        }
    }

    pub fn is_few(&self) -> bool {
        matches!(self, Self::Paths(_))
    }

    /// Call it before `path` is removed or renamed, since its inode may remain under another name.
    pub fn lose(&mut self, path: &[u8]) {
        if matches!(self, Self::Paths(paths) if paths.contains(path)) {
            *self = Self::Everything;
        }
    }

    /// Syncs the inodes that were added, and the folders whose time was never set after a change of their names.
    pub fn sync(&mut self, root: &Root, table: &Table, progress: &Progress) -> Result<(), Error> {
        for (path, _) in table.names().filter(|(_, id)| table[*id].attributes.is_none()) {
            self.add(path, &Shape::Folder);
        }
        self.sync_added(root, progress)
    }

    pub fn sync_added(&mut self, root: &Root, progress: &Progress) -> Result<(), Error> {
        match std::mem::replace(self, Self::nothing()) {
            Self::Everything => fs::syncfs(root).context("sync", root, b""),
            Self::Paths(paths) => paths.iter().try_for_each(|path| {
                progress.check()?;
                let (handle, _) = root.open_inode(path, OFlags::RDONLY).context("open", root, path)?;
                handle.file().sync_all().context("sync", root, path)
            }),
        }
    }
}
