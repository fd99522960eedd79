//! Changes one inode of the copy. The table receives the hashes of the bytes written, and the size and attributes that
//! the kernel reports afterwards.

use std::iter::Peekable;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use rustix::fs::{self, FallocateFlags, OFlags};

use super::Replica;
use crate::attributes::Attributes;
use crate::disk::{Context, Handle, sys};
use crate::hash::BLOCK;
use crate::table::{Block, InodeId, Shape, block_count};
use crate::wire::hash_attributes;
use crate::{Error, Pass};

/// The disk starts to write after this many bytes of a file, so that it works while more arrive.
const WRITE_BEHIND: u64 = 8 << 20;
const BLOCK_BYTES: u64 = BLOCK as u64;
const MISPLACED: Error = Error::Invalid("blocks are out of order or beyond the end of their file");

pub struct Edit {
    path: Vec<u8>,
    id: InodeId,
    handle: Handle,
    /// What the file's size must become, and what it is on the disk.
    size: u64,
    current_size: u64,
    /// The new list of blocks is merged from the old one and the records, which ascend from `next_block`.
    old: Peekable<std::vec::IntoIter<Block>>,
    blocks: Vec<Block>,
    next_block: u64,
    dirty_bytes: u64,
}

impl Edit {
    pub fn create(replica: &mut Replica, path: &[u8], shape: Shape, size: u64) -> Result<Self, Error> {
        check(&shape, size)?;
        let id = replica.table.create(path.into(), shape)?;
        replica.table.touch_parent(path);
        let handle = replica.root.create(path, &replica.table[id].shape).context("create", &replica.root, path)?;
        Ok(Self::new(replica, path, id, handle, size))
    }

    pub fn change(replica: &mut Replica, path: &[u8], size: u64) -> Result<Self, Error> {
        let id = replica.table.find(path)?;
        check(&replica.table[id].shape, size)?;
        let (handle, _) = replica.root.open_inode(path, OFlags::WRONLY).context("open", &replica.root, path)?;
        Ok(Self::new(replica, path, id, handle, size))
    }

    pub fn write(&mut self, replica: &mut Replica, block: u64, content: &[u8]) -> Result<(), Error> {
        let length = content.len() as u64;
        self.advance(block, block_count(length))?;
        let (offset, file) = (block * BLOCK_BYTES, self.handle.file());
        if offset + length != (self.next_block * BLOCK_BYTES).min(self.size) {
            return Err(Error::Invalid("a block is incomplete"));
        }
        // A file that grows write by write gets extra space from XFS, which would fill its holes.
        if self.current_size < self.size && offset + length < self.size {
            file.set_len(self.size).context("set the size of", &replica.root, &self.path)?;
            self.current_size = self.size;
        }
        file.write_all_at(content, offset).context("write", &replica.root, &self.path)?;
        self.current_size = self.current_size.max(offset + length);
        for (number, content) in (block..).zip(content.chunks(BLOCK)) {
            self.blocks.push(Block { number, hash: replica.hasher.block(content) });
        }
        self.dirty_bytes += length;
        if self.dirty_bytes >= WRITE_BEHIND {
            self.dirty_bytes = 0;
            sys::start_write_back(file.as_fd()).context("write", &replica.root, &self.path)?;
        }
        Ok(())
    }

    pub fn punch(&mut self, replica: &Replica, block: u64, count: u64) -> Result<(), Error> {
        self.advance(block, count)?;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let punched = fs::fallocate(self.handle.file(), flags, block * BLOCK_BYTES, count * BLOCK_BYTES);
        punched.context("punch a hole into", &replica.root, &self.path)
    }

    pub fn close(mut self, replica: &mut Replica, attributes: &Attributes, kind: Pass) -> Result<(), Error> {
        self.keep_before(block_count(self.size));
        let (root, path, file) = (&replica.root, &*self.path, self.handle.file());
        let inode = &mut replica.table[self.id];
        if self.current_size != self.size {
            file.set_len(self.size).context("set the size of", root, path)?;
        }
        let is_symlink = matches!(inode.shape, Shape::Symlink(_));
        self.handle.set_attributes(attributes, is_symlink).context("set the attributes of", root, path)?;
        replica.unsynced.add(path, &inode.shape);
        // Many small files are written faster together, by the sync at the end.
        if self.dirty_bytes >= if replica.unsynced.is_few() { 1 } else { WRITE_BEHIND / 32 } {
            sys::start_write_back(file.as_fd()).context("write", root, path)?;
        }

        let status = self.handle.status().context("read", root, path)?;
        let stored = self.handle.attributes(&status).context("read the attributes of", root, path)?;
        // A live pass can read a mode and an ACL that contradict each other. The next pass then sends both again.
        let may_differ = kind == Pass::Live && attributes.has_access_acl();
        if let Some(what) = stored.difference(attributes).filter(|_| !may_differ) {
            return Err(Error::NotStored { path: root.shown(path), what });
        }
        inode.shape = status.shape(file, b"").context("read", root, path)?;
        inode.attributes = Some(hash_attributes(&mut replica.hasher, &stored));
        (inode.size, inode.allocated, inode.blocks) = (status.stamp().size, status.allocated(), self.blocks.into());
        Ok(())
    }

    fn new(replica: &mut Replica, path: &[u8], id: InodeId, handle: Handle, size: u64) -> Self {
        let old = std::mem::take(&mut replica.table[id].blocks).into_vec();
        Self {
            path: path.to_vec(),
            id,
            handle,
            size,
            current_size: replica.table[id].size,
            blocks: Vec::with_capacity(old.len().max(usize::from(size > 0))),
            old: old.into_iter().peekable(),
            next_block: 0,
            dirty_bytes: 0,
        }
    }

    /// Checks the range of a record, keeps the old blocks before it, and drops those in it.
    fn advance(&mut self, block: u64, count: u64) -> Result<(), Error> {
        let end = block.checked_add(count).ok_or(MISPLACED)?;
        if count == 0 || block < self.next_block || end > block_count(self.size) {
            return Err(MISPLACED);
        }
        self.keep_before(block);
        while self.old.next_if(|old| old.number < end).is_some() {}
        self.next_block = end;
        Ok(())
    }

    fn keep_before(&mut self, end: u64) {
        self.blocks.extend(std::iter::from_fn(|| self.old.next_if(|old| old.number < end)));
    }
}

fn check(shape: &Shape, size: u64) -> Result<(), Error> {
    if *shape == Shape::Foreign || (size > 0 && *shape != Shape::File) {
        return Err(Error::Invalid("a change does not suit the type of its entry"));
    }
    Ok(())
}
