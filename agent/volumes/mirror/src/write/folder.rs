//! Applies records that this node has made itself: those of a local pass, or of a journal.

use std::fs::File;

use super::{OpenInode, Unsynced};
use crate::disk::{Context, Root};
use crate::wire::{OUT_OF_ORDER, Record};
use crate::{Error, Pass, Progress};

pub struct Writer {
    pub root: Root,
    pub unsynced: Unsynced,
    /// A last pass starts no I/O, because even that can wait for the disk.
    kind: Pass,
    open: Option<OpenInode>,
}

impl Writer {
    pub fn new(root: Root, unsynced: Unsynced) -> Self {
        Self { root, unsynced, kind: Pass::Live, open: None }
    }

    pub fn apply(&mut self, record: &Record<'_>) -> Result<(), Error> {
        let Self { root, unsynced, kind, open } = self;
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
                if *kind == Pass::Live {
                    inode.write_rest(root, unsynced)?;
                }
            }
            Record::End { .. } => {}
        }
        Ok(())
    }

    /// See [`OpenInode::clone_content`].
    pub fn clone_content(&mut self, source: &File, progress: &Progress) -> Result<bool, Error> {
        self.open.as_mut().ok_or(OUT_OF_ORDER)?.clone_content(&self.root, source, progress)
    }
}
