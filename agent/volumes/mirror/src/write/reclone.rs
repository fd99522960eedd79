//! Updates the clones of large files on XFS, by cloning only the ranges that they no longer share with their source.
//! `README.md` says why that is enough.

use std::collections::HashMap;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsFd;
use std::thread;

use parking_lot::Mutex;

use super::OpenInode;
use crate::attributes::Attributes;
use crate::disk::extents::{self, Extent};
use crate::disk::{Context, Handle, Root, sys};
use crate::table::Identity;
use crate::{Error, Pass, Progress};

/// Smaller files are cloned whole.
pub const LARGE_FILE: u64 = 256 << 10;
/// The largest block of XFS.
const ALIGNMENT: u64 = 64 << 10;
/// Each file that waits has two descriptors open.
const MAX_WAITING: usize = 128;
/// The threads wait for the disk as much as they compute, so a node with fewer cores gains too.
const THREADS: usize = 8;

#[derive(Default)]
pub struct Reclones {
    waiting: Vec<Reclone>,
    /// The extents of the copy's files, so that a last pass lists only those of the source. No later pass uses them.
    extents: HashMap<Identity, Vec<Extent>>,
}

pub struct Reclone {
    pub identity: Identity,
    /// The bytes of the copy that were replaced.
    pub changed: Vec<Range<u64>>,
    inode: OpenInode,
    source: Handle,
    attributes: Attributes,
    extents: Option<Vec<Extent>>,
}

impl Reclones {
    pub fn add(&mut self, root: &Root, inode: OpenInode, source: Handle, attributes: Attributes) -> Result<(), Error> {
        let identity = inode.handle().status().context("read", root, inode.path())?.stamp().identity;
        let extents = self.extents.remove(&identity);
        self.waiting.push(Reclone { inode, identity, changed: Vec::new(), source, attributes, extents });
        Ok(())
    }

    pub fn is_full(&self) -> bool {
        self.waiting.len() >= MAX_WAITING
    }

    /// Call it when a file of the copy was written in another way.
    pub fn forget(&mut self, identity: Identity) {
        self.extents.remove(&identity);
    }

    /// Updates and closes the files that wait, and returns them.
    pub fn run(&mut self, root: &Root, kind: Pass, progress: &Progress) -> Result<Vec<Reclone>, Error> {
        let mut files = std::mem::take(&mut self.waiting);
        let threads = files.len().min(THREADS);
        let queue = Mutex::new(files.iter_mut());
        let next = || queue.lock().next();
        let work = || std::iter::from_fn(next).try_for_each(|file| file.update(root, kind, progress));
        thread::scope(|scope| {
            let others = (1..threads).map(|_| thread::Builder::new().spawn_scoped(scope, work));
            let others = others.collect::<Result<Vec<_>, _>>().context("start a thread for", root, b"")?;
            work()?;
            others.into_iter().try_for_each(|other| other.join().expect("cloning does not panic"))
        })?;
        self.extents.extend(files.iter_mut().filter_map(|file| Some((file.identity, file.extents.take()?))));
        Ok(files)
    }
}

impl Reclone {
    fn update(&mut self, root: &Root, kind: Pass, progress: &Progress) -> Result<(), Error> {
        progress.check()?;
        let inode = &mut self.inode;
        let source = self.source.file();
        let mut request = sys::Fiemap::new();
        let path = inode.path().to_vec();
        let (old_size, size) = inode.sizes();
        let mut list = |file: &File, range, found: &mut Vec<Extent>| {
            extents::read(file, range, &mut request, found).context("list the extents for", root, &path)
        };

        // Any other cut would make the kernel write zeros into a shared block of the copy.
        let tail = (size - 1) / ALIGNMENT * ALIGNMENT;
        let kept = tail.min(old_size.saturating_sub(1) / ALIGNMENT * ALIGNMENT);
        inode.resize(root, kept)?;
        inode.resize(root, size)?;
        let mut old = Vec::new();
        let mut wanted = Vec::new();
        match self.extents.take() {
            Some(known) => extents::keep(&mut &*known, 0..kept, &mut old),
            None => {
                sys::write_back(inode.handle().file().as_fd()).context("flush", root, &path)?;
                list(inode.handle().file(), 0..kept, &mut old)?;
            }
        }
        // This comes first because a clone waits for the source's direct writes, which a write-back does not.
        inode.clone_range(root, source, tail..size)?;
        sys::write_back_keeping_errors(source.as_fd()).source_context("flush the source of", root, &path)?;
        list(source, 0..tail, &mut wanted)?;

        self.changed = extents::differences(&wanted, &old, tail);
        for range in &self.changed {
            progress.check()?;
            inode.clone_range(root, source, range.clone())?;
        }
        if kind == Pass::Live {
            // The source may have changed since it was listed, so only the copy can tell what it has received.
            let mut old = &*old;
            let mut present = Vec::with_capacity(wanted.len());
            let mut position = 0;
            for range in &self.changed {
                extents::keep(&mut old, position..range.start, &mut present);
                list(inode.handle().file(), range.clone(), &mut present)?;
                position = range.end;
            }
            extents::keep(&mut old, position..tail, &mut present);
            self.extents = Some(present);
        }
        self.changed.push(kept..size);
        inode.close(root, &self.attributes, kind).map(drop)
    }
}
