//! The sending side. It only reads its folder, and never opens a path that the other node has named.

mod delta;
mod pass;
mod plan;
mod settle;

use std::io::{Read, Write};
use std::path::Path;

use crate::disk::Root;
use crate::hash::Hasher;
use crate::table::Table;
use crate::wire::inventory;
use crate::{Error, Pass, PassSummary, Progress};

/// The sending side of a copy. It keeps in memory what the copy has.
pub struct Source {
    root: Root,
    hasher: Hasher,
    table: Table,
    rules: settle::Rules,
    is_interrupted: bool,
}

impl Source {
    /// Reads the inventory that [`Replica::describe`](crate::Replica::describe) wrote, and nothing after it.
    pub fn open(root: &Path, inventory: &mut impl Read) -> Result<Self, Error> {
        let root = Root::open(root)?;
        let (key, table) = inventory::read(inventory)?;
        Ok(Self { hasher: Hasher::new(&key), table, rules: settle::Rules::of(&root)?, root, is_interrupted: false })
    }

    /// Writes one pass, which delimits itself, and flushes. The replica must apply every pass, in order.
    ///
    /// # Errors
    /// After any error, later passes fail with [`Error::Interrupted`]: open both sides again. The stream does not
    /// carry the error, so the replica only sees it end.
    pub fn pass(&mut self, kind: Pass, out: &mut impl Write, progress: &Progress) -> Result<PassSummary, Error> {
        progress.check()?;
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(Error::Interrupted);
        }
        let summary = pass::send(self, kind, out, progress).map_err(|error| progress.attribute(error))?;
        self.is_interrupted = false;
        Ok(summary)
    }

    /// Tests do not wait for files to age.
    #[cfg(test)]
    pub(crate) fn rules(&mut self) -> &mut settle::Rules {
        &mut self.rules
    }
}
