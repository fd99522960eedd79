//! Checks the passes of one volume against its table, and prepares them beside the copy.
//!
//! A new inode is written into the stage, so its content is written only once. An inode of the copy gets a hard link
//! there, and its changes go into the journal. The copy's names, content and attributes stay as they are.

use std::collections::HashMap;
use std::io::Read;
use std::path::Path;

use super::journal::{Journal, Section};
use super::names::Names;
use crate::attributes::{Attributes, MAX_XATTR_BYTES};
use crate::disk::{Context, Root};
use crate::hash::BLOCK;
use crate::replica::BlockList;
use crate::table::{InodeId, Shape};
use crate::wire::{OUT_OF_ORDER, Record, hash_attributes, read_records};
use crate::write::{OpenInode, Unsynced, check_space};
use crate::{Error, Pass, Progress, Replica};

/// ext4 allows 65,000, and the stage takes one.
const MAX_LINKS: u32 = 64_999;
const PROBE: &[u8] = b"probe";

pub struct Stage {
    journal: Journal,
    changes: Changes,
}

struct Changes {
    root: Root,
    unsynced: Unsynced,
    inodes: HashMap<InodeId, Staged>,
    next_number: u64,
    names: Names,
    /// Bytes of content in the journal. Each may need new space, as in a hole or on btrfs.
    journaled: u64,
    is_empty: bool,
}

#[derive(Clone)]
struct Staged {
    name: Vec<u8>,
    is_new: bool,
}

struct Edit {
    path: Vec<u8>,
    id: InodeId,
    size: u64,
    blocks: BlockList,
    /// `None` for a folder, and for an inode of the copy.
    new: Option<OpenInode>,
}

/// One pass on its way into the stage.
struct Receiver<'a> {
    changes: &'a mut Changes,
    replica: &'a mut Replica,
    journal: Section<'a>,
    progress: &'a Progress,
}

impl Stage {
    pub fn create(path: &Path) -> Result<Self, Error> {
        let root = Root::create_all(path)?;
        let journal = Journal::create(&root)?;
        let unsynced = Unsynced::nothing();
        let inodes = HashMap::new();
        let names = Names::default();
        let changes = Changes { root, unsynced, inodes, next_number: 0, names, journaled: 0, is_empty: true };
        Ok(Self { journal, changes })
    }

    /// Reads one pass and returns its kind. The table of `replica` then describes the copy as it will be.
    pub fn receive(&mut self, replica: &mut Replica, input: &mut dyn Read, progress: &Progress) -> Result<Pass, Error> {
        let journal = self.journal.section(&self.changes.root);
        let mut receiver = Receiver { changes: &mut self.changes, replica, journal, progress };
        let mut kind = None;
        let mut open = None;
        read_records(input, |record| match (record, kind) {
            (Record::Begin { kind: first, size, .. }, None) => {
                kind = Some(first);
                progress.set_size(size);
                check_space(&receiver.replica.root, &receiver.replica.table, size)
            }
            (_, None) => Err(OUT_OF_ORDER),
            (record, Some(kind)) => receiver.take(record, kind, &mut open),
        })?;
        receiver.journal.end()?;
        kind.ok_or(OUT_OF_ORDER)
    }

    /// Whether the passes have changed nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty
    }

    /// Completes the journal and makes the stage durable. Returns the bytes that applying may need.
    pub fn seal(mut self, progress: &Progress) -> Result<u64, Error> {
        let Changes { root, mut unsynced, names, journaled, .. } = self.changes;
        let growth = journaled + names.growth();
        names.write(self.journal.section(&root))?;
        self.journal.sync(&root)?;
        unsynced.add(b"", &Shape::Folder);
        unsynced.sync_added(&root, progress)?;
        Ok(growth)
    }
}

impl Changes {
    fn add_inode(&mut self, id: InodeId, is_new: bool) -> Staged {
        self.next_number += 1;
        let staged = Staged { name: self.next_number.to_string().into_bytes(), is_new };
        self.inodes.insert(id, staged.clone());
        staged
    }

    /// Tries a size and attributes on an inode of the same shape, and returns what the file system has stored.
    fn probe(&self, shape: &Shape, size: u64, attributes: &Attributes, kind: Pass) -> Result<Attributes, Error> {
        // A hole is punched in whole blocks.
        let mut probe = OpenInode::create(&self.root, PROBE, shape, size.next_multiple_of(BLOCK as u64))?;
        let stored = probe.close(&self.root, attributes, kind)?;
        self.root.remove(PROBE).context("remove", &self.root, PROBE)?;
        Ok(stored.attributes)
    }
}

impl Receiver<'_> {
    fn take(&mut self, record: Record<'_>, kind: Pass, open: &mut Option<Edit>) -> Result<(), Error> {
        self.progress.check()?;
        self.changes.is_empty &= matches!(record, Record::End { .. });
        match (record, &mut *open) {
            (Record::MakeFolder { path }, None) => _ = self.create(path, Shape::Folder, 0)?,
            (Record::Remove { path }, None) => self.remove(path)?,
            (Record::Rename { from, to }, None) => self.link(from, to).and_then(|()| self.remove(from))?,
            (Record::Link { from, to }, None) => self.link(from, to)?,
            (Record::Create { path, shape, size }, None) => *open = Some(self.create(path, shape, size)?),
            (Record::Change { path, size }, None) => *open = Some(self.change(path, size)?),
            (Record::Write { block, content }, Some(edit)) => self.write(edit, block, content)?,
            (Record::Punch { block, count }, Some(edit)) => {
                edit.blocks.punch(block, count)?;
                match &mut edit.new {
                    Some(inode) => inode.punch(&self.changes.root, block, count)?,
                    None => self.journal.push(&Record::Punch { block, count })?,
                }
            }
            (Record::Close { attributes }, open) => self.close(open.take().ok_or(OUT_OF_ORDER)?, attributes, kind)?,
            (Record::End { digest, .. }, None) => self.replica.check_digest(kind, digest)?,
            (Record::Begin { .. }, _) | (Record::Write { .. } | Record::Punch { .. }, None) | (_, Some(_)) => {
                return Err(OUT_OF_ORDER);
            }
        }
        Ok(())
    }

    fn remove(&mut self, path: &[u8]) -> Result<(), Error> {
        let table = &mut self.replica.table;
        let id = table.find(path)?;
        self.changes.names.remove(table, path)?;
        if table[id].links() == 0 {
            self.changes.inodes.remove(&id);
        }
        Ok(())
    }

    fn link(&mut self, from: &[u8], to: &[u8]) -> Result<(), Error> {
        self.replica.table.link(from, to.into())?;
        let id = self.replica.table.find(from)?;
        if self.replica.table[id].links() > MAX_LINKS {
            let reason = "it has 65,000 or more hard links";
            return Err(Error::Unsupported { path: self.replica.root.shown(from), reason });
        }
        let staged = self.stage(id, from)?;
        self.changes.names.add(&mut self.replica.table, to, Some(staged.name))
    }

    fn create(&mut self, path: &[u8], shape: Shape, size: u64) -> Result<Edit, Error> {
        let table = &mut self.replica.table;
        let id = table.create(path.into(), shape)?;
        let blocks = BlockList::new(&mut table[id], size)?;
        let name = (table[id].shape != Shape::Folder).then(|| self.changes.add_inode(id, true).name);
        let new = name.as_ref().map(|name| OpenInode::create(&self.changes.root, name, &table[id].shape, size));
        self.changes.names.add(table, path, name)?;
        Ok(Edit { path: path.to_vec(), id, size, blocks, new: new.transpose()? })
    }

    fn change(&mut self, path: &[u8], size: u64) -> Result<Edit, Error> {
        let id = self.replica.table.find(path)?;
        let blocks = BlockList::new(&mut self.replica.table[id], size)?;
        let mut new = None;
        if self.replica.table[id].shape != Shape::Folder {
            match self.stage(id, path)? {
                Staged { name, is_new: true } => new = Some(OpenInode::change(&self.changes.root, &name, size)?),
                Staged { name, is_new: false } => self.journal.push(&Record::Change { path: &name, size })?,
            }
        }
        Ok(Edit { path: path.to_vec(), id, size, blocks, new })
    }

    fn write(&mut self, edit: &mut Edit, block: u64, content: &[u8]) -> Result<(), Error> {
        edit.blocks.write(&mut self.replica.hasher, block, content)?;
        self.progress.add(content.len() as u64);
        let root = &self.changes.root;
        if let Some(inode) = &mut edit.new {
            return inode.write(root, block, content).and_then(|()| inode.write_behind(root));
        }
        self.changes.journaled += content.len().next_multiple_of(BLOCK) as u64;
        // The sender's frames may be fuller than the journal's have room for.
        let mut pieces = (block..).step_by(32).zip(content.chunks(32 * BLOCK));
        pieces.try_for_each(|(block, content)| self.journal.push(&Record::Write { block, content }))
    }

    fn close(&mut self, edit: Edit, attributes: Attributes, kind: Pass) -> Result<(), Error> {
        let changes = &mut *self.changes;
        let inode = &mut self.replica.table[edit.id];
        if attributes.xattr_bytes() > MAX_XATTR_BYTES {
            return Err(Error::Invalid("an inode has more than 512 KiB of extended attributes"));
        }
        // A name in the stage means nothing to the operator.
        let name_original = |mut error| {
            if let Error::Disk { path, .. } | Error::NotStored { path, .. } = &mut error {
                *path = self.replica.root.shown(&edit.path);
            }
            error
        };
        let stored = match edit.new {
            Some(mut new) => {
                let stored = new.close(&changes.root, &attributes, kind).map_err(name_original)?;
                changes.unsynced.add(new.path(), &stored.shape);
                new.write_rest(&changes.root, &changes.unsynced)?;
                inode.shape = stored.shape;
                stored.attributes
            }
            None => {
                let stored = changes.probe(&inode.shape, edit.size, &attributes, kind).map_err(name_original)?;
                if inode.shape == Shape::Folder {
                    changes.names.set_folder(edit.path, attributes);
                } else {
                    self.journal.push(&Record::Close { attributes })?;
                }
                stored
            }
        };
        inode.attributes = Some(hash_attributes(&mut self.replica.hasher, &stored));
        inode.size = edit.size;
        inode.blocks = edit.blocks.finish();
        inode.allocated = (inode.blocks.len().max(1) * BLOCK) as u64;
        Ok(())
    }

    /// The inode's name in the stage. If it has none yet, the round has not moved it, so it is at `path` on the disk.
    fn stage(&mut self, id: InodeId, path: &[u8]) -> Result<Staged, Error> {
        if let Some(staged) = self.changes.inodes.get(&id) {
            return Ok(staged.clone());
        }
        if self.replica.table[id].shape == Shape::Foreign {
            return Err(Error::Invalid("a change does not suit the type of its entry"));
        }
        let staged = self.changes.add_inode(id, false);
        let copy = &self.replica.root;
        self.changes.root.link_from(copy, path, &staged.name).context("create a hard link to", copy, path)?;
        Ok(staged)
    }
}
