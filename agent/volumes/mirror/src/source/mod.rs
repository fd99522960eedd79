//! The sending side. It only reads its folder, and never opens a path that the other node has named.

mod capture;
mod delta;
mod output;
mod pass;
mod plan;
mod scope;
pub(crate) mod settle;
mod suspects;
mod traced;
mod verify;
mod write_errors;

use std::io::{Read, Write};
use std::path::Path;

pub use self::capture::Capture;
pub use self::output::Output;
pub use self::traced::Traced;
pub use self::verify::Verifier;
pub use self::write_errors::WriteErrors;
use crate::disk::{Root, Stamp};
use crate::hash::{Hasher, Key};
use crate::table::{InodeId, Table};
use crate::wire::{FrameWriter, inventory};
use crate::write::Written;
use crate::{Error, Pass, PassSummary, Progress};

/// The sending side of a copy. It keeps in memory what the copy has.
pub struct Source {
    root: Root,
    hasher: Hasher,
    table: Table,
    rules: settle::Rules,
    /// If the folder is a local copy: all that has changed since the previous pass. It replaces `rules`.
    pub(crate) written: Option<Written>,
    /// If the kernel reports the changes of the folder.
    pub(crate) traced: Option<Traced>,
    pub(crate) write_errors: WriteErrors,
    is_interrupted: bool,
}

impl Source {
    /// Reads the inventory that [`Replica::describe`](crate::Replica::describe) wrote, and nothing after it.
    pub fn open(root: &Path, inventory: &mut impl Read) -> Result<Self, Error> {
        let root = Root::open(root)?;
        let (key, table) = inventory::read(inventory)?;
        Self::new(root, &key, table)
    }

    /// Writes one pass, which delimits itself, and flushes. The replica must apply every pass, in order. Further
    /// passes may follow a last one.
    ///
    /// # Errors
    /// After any error, later passes fail with [`Error::Interrupted`]: open both sides again. The stream does not
    /// carry the error, so the replica only sees it end.
    pub fn pass(&mut self, kind: Pass, out: &mut impl Write, progress: &Progress) -> Result<PassSummary, Error> {
        self.pass_to(kind, Output::Stream(FrameWriter::new(out)), progress)
    }

    pub(crate) fn new(root: Root, key: &Key, table: Table) -> Result<Self, Error> {
        Ok(Self {
            hasher: Hasher::new(key),
            table,
            rules: settle::Rules::of(&root)?,
            root,
            written: None,
            traced: None,
            write_errors: WriteErrors::Fail,
            is_interrupted: false,
        })
    }

    /// What the copy holds.
    pub(crate) fn table(&self) -> Result<&Table, Error> {
        if self.is_interrupted { Err(Error::Interrupted) } else { Ok(&self.table) }
    }

    pub(crate) fn pass_to(&mut self, kind: Pass, out: Output<'_>, progress: &Progress) -> Result<PassSummary, Error> {
        self.attempt(progress, |source| pass::send(source, kind, out, progress))
    }

    /// After a failure the table no longer describes the copy.
    fn attempt<T>(
        &mut self,
        progress: &Progress,
        work: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        progress.check()?;
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(Error::Interrupted);
        }
        let result = work(self).map_err(|error| progress.attribute(error))?;
        self.is_interrupted = false;
        Ok(result)
    }

    fn is_current(&self, id: InodeId, stamp: &Stamp) -> bool {
        match &self.written {
            Some(written) => written.is_current(&self.table[id], stamp),
            None => {
                settle::is_current(&self.table[id], stamp)
                    && !self.traced.as_ref().is_some_and(|traced| traced.has_unread(stamp.identity.number))
            }
        }
    }

    /// Tests do not wait for files to age.
    #[cfg(test)]
    pub(crate) fn rules(&mut self) -> &mut settle::Rules {
        &mut self.rules
    }
}
