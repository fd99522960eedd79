//! Applies records that this node has made itself: those of a local pass, or of a journal.

use std::fs::File;

use super::reclone::{LARGE_FILE, Reclones};
use super::{OpenInode, Unsynced, Written};
use crate::attributes::Attributes;
use crate::disk::{Context, Handle, Root};
use crate::table::Shape;
use crate::wire::{OUT_OF_ORDER, Record};
use crate::{Error, Pass, Progress};

pub struct Writer {
    pub root: Root,
    pub unsynced: Unsynced,
    /// Kept only if it is `Some`.
    pub written: Option<Written>,
    /// Whether the copy is a clone on XFS.
    pub compares_extents: bool,
    reclones: Reclones,
    /// A last pass starts no I/O, because even that can wait for the disk.
    kind: Pass,
    open: Option<OpenInode>,
}

impl Writer {
    pub fn new(root: Root, unsynced: Unsynced) -> Self {
        Self {
            root,
            unsynced,
            written: None,
            compares_extents: false,
            reclones: Reclones::default(),
            kind: Pass::Live,
            open: None,
        }
    }

    pub fn apply(&mut self, record: &Record<'_>) -> Result<(), Error> {
        let Self { root, unsynced, written, reclones, kind, open, .. } = self;
        match *record {
            Record::Begin { kind: next, .. } => *kind = next,
            Record::MakeFolder { path } => root.make_folder(path).context("create", root, path)?,
            Record::Remove { path } => {
                unsynced.lose(path);
                root.remove(path).context("remove", root, path)?;
            }
            Record::Rename { from, to } => {
                unsynced.lose(from);
                root.rename(from, to).context("rename a file to", root, to)?;
            }
            Record::Link { from, to } => root.link(from, to).context("create the hard link", root, to)?,
            Record::Create { path, ref shape, size } => *open = Some(OpenInode::create(root, path, shape, size)?),
            Record::Change { path, size } => *open = Some(OpenInode::change(root, path, size)?),
            Record::Write { block, content } => {
                let inode = open.as_mut().ok_or(OUT_OF_ORDER)?;
                inode.write(root, block, content)?;
                if *kind == Pass::Live {
                    inode.write_behind(root)?;
                }
            }
            Record::Punch { block, count } => open.as_mut().ok_or(OUT_OF_ORDER)?.punch(root, block, count)?,
            Record::Close { ref attributes } => {
                let mut inode = open.take().ok_or(OUT_OF_ORDER)?;
                let stored = inode.close(root, attributes, *kind)?;
                unsynced.add(inode.path(), &stored.shape);
                let stamp = stored.status.stamp();
                reclones.forget(stamp.identity);
                if let Some(written) = written {
                    written.add(stamp.identity, Some(0..stamp.size));
                }
                if *kind == Pass::Live {
                    inode.write_rest(root, unsynced)?;
                }
            }
            Record::End { .. } if *kind == Pass::Last => *reclones = Reclones::default(),
            Record::End { .. } => {}
        }
        Ok(())
    }

    pub fn can_reclone(&self, size: u64) -> bool {
        self.compares_extents && size >= LARGE_FILE
    }

    /// Makes the open file a clone of `source` and closes it, at the latest in [`Self::finish_reclones`].
    pub fn reclone(&mut self, source: Handle, attributes: Attributes, progress: &Progress) -> Result<(), Error> {
        let inode = self.open.take().ok_or(OUT_OF_ORDER)?;
        self.unsynced.add(inode.path(), &Shape::File);
        self.reclones.add(&self.root, inode, source, attributes)?;
        if self.reclones.is_full() { self.finish_reclones(progress) } else { Ok(()) }
    }

    pub fn finish_reclones(&mut self, progress: &Progress) -> Result<(), Error> {
        let files = self.reclones.run(&self.root, self.kind, progress)?;
        if let Some(written) = &mut self.written {
            files.into_iter().for_each(|file| written.add(file.identity, file.changed));
        }
        Ok(())
    }

    /// See [`OpenInode::clone_content`].
    pub fn clone_content(&mut self, source: &File, progress: &Progress) -> Result<bool, Error> {
        self.open.as_mut().ok_or(OUT_OF_ORDER)?.clone_content(&self.root, source, progress)
    }
}
