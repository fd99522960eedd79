//! A copy on the same node. The source's records go straight to the disk, so there is one table and no digest.

pub mod state;

use std::path::Path;

use self::state::Circumstances;
use crate::disk::{Context, Root, Status};
use crate::hash::{Hasher, Key};
use crate::replica::survey;
use crate::source::Output;
use crate::write::{Unsynced, Writer};
use crate::{Error, Pass, PassSummary, Progress, Source};

/// A consistent copy of a folder on the same node: live passes, a last pass while no writer runs, then `close`.
pub struct LocalCopy {
    pub(crate) source: Source,
    dir: Root,
    key: Key,
    writer: Writer,
    clones: bool,
}

impl LocalCopy {
    /// Creates `dir` and the copy `dir/_data` if they are missing. Hashes what the copy holds, unless it will clone or
    /// the previous [`close`](Self::close) has kept a state that is still valid.
    pub fn open(source: &Path, dir: &Path, progress: &Progress) -> Result<Self, Error> {
        progress.check()?;
        let source = Root::open(source)?;
        let (copy, dir) = (Root::create_all(&dir.join("_data"))?, Root::open(dir)?);
        let clones = can_clone(&source, &dir)?;
        let (key, table, unsynced) = match state::take(&dir, || Circumstances::read(&copy, clones, progress))? {
            Some((key, table)) => (key, table, Unsynced::nothing()),
            None => {
                let key = Key::generate()?;
                // An interrupted copy may have left data that are only in the page cache.
                (key, survey(&copy, &mut Hasher::new(&key), !clones, progress)?, Unsynced::Everything)
            }
        };
        Ok(Self { source: Source::new(source, &key, table)?, dir, key, writer: Writer::new(copy, unsynced), clones })
    }

    /// Brings the copy up to date, and syncs nothing. Cloned bytes count as neither read nor sent.
    ///
    /// # Errors
    /// [`Error::NoSpace`] before the first change; [`Error::Changed`] if something writes during a last pass. After
    /// any error, later calls fail with [`Error::Interrupted`]: open it again.
    pub fn pass(&mut self, kind: Pass, progress: &Progress) -> Result<PassSummary, Error> {
        self.source.pass_to(kind, Output::Folder { writer: &mut self.writer, clones: self.clones }, progress)
    }

    /// Makes the copy durable. With `keep_state`, the next `open` and its passes skip unchanged files.
    pub fn close(mut self, keep_state: bool, progress: &Progress) -> Result<(), Error> {
        progress.check()?;
        let (table, copy) = (self.source.table()?, &self.writer.root);
        self.writer.unsynced.sync(copy, table, progress)?;
        if keep_state {
            state::keep(&self.dir, &Circumstances::read(copy, self.clones, progress)?, &self.key, table)?;
        }
        Ok(())
    }
}

/// Probes with two files of its own, because nothing may be created in the source.
fn can_clone(source: &Root, dir: &Root) -> Result<bool, Error> {
    let device = |root| Status::at(root, b"").map(|status| status.device()).context("read", root, b"");
    let probe = || std::io::Result::Ok(rustix::fs::ioctl_ficlone(dir.create_unnamed()?, dir.create_unnamed()?)?);
    Ok(device(source)? == device(dir)? && probe().is_ok())
}
