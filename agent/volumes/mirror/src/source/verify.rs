//! The source's side of a scrub: it looks for changes that neither a record nor a ctime has shown.
//!
//! The writers run, so it compares only files that the next round would skip or read in parts. That round reads all
//! others whole, and looks at every name.

use std::ops::Range;

use rustix::fs::{Advice, OFlags, fadvise};

use super::{Source, settle};
use crate::Error;
use crate::disk::{Context, Handle, Root, Stamp, is_replaced};
use crate::hash::BLOCK;
use crate::path::SharedPath;
use crate::scrub::{Compared, Verify, compare};
use crate::table::{InodeId, Shape, Table};

const UNREPORTED: &str = "has changed, although neither the kernel nor the file's times have shown that";

pub struct Verifier<'a> {
    pub source: &'a mut Source,
    /// If `source` reads a clone: the source of that clone.
    pub original: Option<&'a Source>,
}

struct Opened {
    handle: Handle,
    stamp: Stamp,
}

impl Source {
    /// Fails if a scrub has found a change that had no record when the writers were stopped.
    pub(crate) fn check_suspects(&self) -> Result<(), Error> {
        match self.traced.as_ref().and_then(|traced| traced.suspects.unexplained()) {
            Some(path) => Err(Error::Differs { path: self.root.shown(path), how: UNREPORTED }),
            None => Ok(()),
        }
    }

    /// Whether the next round would skip the file at `path`, which has this stamp.
    fn skips(&self, path: &[u8], stamp: &Stamp) -> bool {
        self.table.get(path).is_some_and(|id| settle::is_current(&self.table[id], stamp))
    }
}

impl Verify for Verifier<'_> {
    fn table(&self) -> &Table {
        &self.source.table
    }

    fn verify(&mut self, path: &SharedPath, id: InodeId, offset: u64, buffer: &mut [u8]) -> Result<Compared, Error> {
        if self.source.table[id].shape != Shape::File {
            return Ok(Compared::default());
        }
        let volume = self.original.unwrap_or(self.source);
        let Some(file) = Opened::at(&volume.root, path)? else { return Ok(Compared::default()) };
        if let Some(unread) = volume.traced.as_ref().and_then(|traced| traced.unread(file.stamp.identity, id)) {
            let unread = unread.to_vec();
            let compared = self.compare(&file, path, id, offset, buffer)?;
            return self.judge(&file, path, compared, &unread);
        }
        if volume.skips(path, &file.stamp) {
            let mut compared = self.compare(&file, path, id, offset, buffer)?;
            let status = file.handle.status().context("read", &self.source.root, path)?;
            if status.stamp() != file.stamp {
                compared.differing.clear();
            }
            return self.judge(&file, path, compared, &[]);
        }
        // A round reads only parts of a clone. Nothing writes to the clone between the rounds.
        if self.original.is_some()
            && let Some(clone) = Opened::at(&self.source.root, path)?
        {
            let compared = self.compare(&clone, path, id, offset, buffer)?;
            return self.judge(&clone, path, compared, &[]);
        }
        Ok(Compared::default())
    }
}

impl Verifier<'_> {
    fn compare(
        &mut self,
        file: &Opened,
        path: &[u8],
        id: InodeId,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<Compared, Error> {
        let Source { root, table, hasher, .. } = &mut *self.source;
        let root = self.original.map_or(&*root, |original| &original.root);
        let copy = &table[id];
        let common = copy.size.min(file.stamp.size);
        let end = if copy.size == file.stamp.size { common } else { common - common % BLOCK as u64 };
        // The pages must not displace those that the writers use.
        fadvise(file.handle.file(), 0, None, Advice::NoReuse).context("read", root, path)?;
        compare(file.handle.file(), offset..end, &copy.blocks, hasher, buffer).source_context("read", root, path)
    }

    /// `unread` are the ranges whose records were taken already.
    fn judge(
        &mut self,
        file: &Opened,
        path: &SharedPath,
        compared: Compared,
        unread: &[Range<u64>],
    ) -> Result<Compared, Error> {
        if compared.differing.is_empty() {
            return Ok(compared);
        }
        let Some(traced) = &mut self.source.traced else {
            let volume = self.original.unwrap_or(self.source);
            return Err(Error::Differs { path: volume.root.shown(path), how: UNREPORTED });
        };
        let inode = file.stamp.identity.number;
        traced.suspects.add(inode, path, &compared.differing);
        unread.iter().for_each(|bytes| traced.suspects.explain(inode, bytes));
        Ok(compared)
    }
}

impl Opened {
    /// `None` if a writer has taken the name away, or holds a lease on the file.
    fn at(root: &Root, path: &[u8]) -> Result<Option<Self>, Error> {
        match root.open_inode(path, OFlags::RDONLY) {
            Ok((handle, status)) => Ok(Some(Self { handle, stamp: status.stamp() })),
            Err(error) if is_replaced(&error) || error.kind() == std::io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error).source_context("open", root, path),
        }
    }
}
