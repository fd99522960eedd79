//! The receiving side. It assumes that nothing else writes to its folder.

mod apply;
mod blocks;
mod edit;
mod survey;
mod verify;

use std::io::{Read, Write};
use std::path::Path;

pub use self::blocks::BlockList;
pub use self::survey::{Reading, survey};
use crate::disk::Root;
use crate::hash::{Hasher, Key};
use crate::table::Table;
use crate::wire::inventory;
use crate::write::Unsynced;
use crate::{Error, PassSummary, Progress};

/// The receiving side of a copy.
pub struct Replica {
    pub(crate) root: Root,
    pub(crate) key: Key,
    pub(crate) hasher: Hasher,
    pub(crate) table: Table,
    unsynced: Unsynced,
    is_interrupted: bool,
}

impl Replica {
    /// Creates `root` if it is missing, and hashes whatever is in it under a new random key.
    ///
    /// The other node can create set-id programs and devices in `root`, so its parent should be closed to other users.
    pub fn open(root: &Path, progress: &Progress) -> Result<Self, Error> {
        Self::open_with(root, Key::generate()?, Reading::Content, progress)
    }

    pub(crate) fn open_with(root: &Path, key: Key, reading: Reading, progress: &Progress) -> Result<Self, Error> {
        progress.check()?;
        let root = Root::create_all(root)?;
        let mut hasher = Hasher::new(&key);
        let table = survey(&root, &mut hasher, reading, progress)?;
        // An interrupted copy may have left data that are only in the page cache.
        Ok(Self { root, key, hasher, table, unsynced: Unsynced::Everything, is_interrupted: false })
    }

    /// Writes the inventory, which delimits itself, and flushes. It contains the key, so the stream must be private.
    pub fn describe(&self, out: &mut impl Write) -> Result<(), Error> {
        if self.is_interrupted { Err(Error::Interrupted) } else { inventory::write(&self.key, &self.table, out) }
    }

    /// Applies one pass, reads nothing after it, and makes it durable. After a last pass the copy equals its source.
    ///
    /// # Errors
    /// After any error, later calls fail with [`Error::Interrupted`]: open both sides again.
    pub fn apply(&mut self, input: &mut impl Read, progress: &Progress) -> Result<PassSummary, Error> {
        progress.check()?;
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(Error::Interrupted);
        }
        let summary = apply::apply(self, input, progress).map_err(|error| progress.attribute(error))?;
        self.is_interrupted = false;
        Ok(summary)
    }
}
