//! Compares one inode with its copy, and sends the difference.

use std::io;
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::{Advice, OFlags, fadvise};

use super::Output;
use super::pass::Sender;
use super::settle::Now;
use crate::disk::{CHUNK, Chunks, Context, Entry, Handle, Status, is_replaced};
use crate::hash::BLOCK;
use crate::table::{Block, InodeId, Shape, block_count, take_before};
use crate::wire::{Record, hash_attributes};
use crate::{Error, Pass};

/// Scattered ranges that the disk reads at a time.
const READ_AHEAD: usize = 128;

struct Delta<'a, 'b, 'out> {
    sender: &'a mut Sender<'b, 'out>,
    path: &'a [u8],
    size: u64,
    /// Whether the record that opens the inode was sent. An inode without a difference causes no record.
    is_open: bool,
}

/// Makes `inode` equal to the entry, or creates it. Returns `None` if a writer has taken the entry away.
pub fn send(
    sender: &mut Sender<'_, '_>,
    entry: &Entry,
    inode: Option<InodeId>,
    buffer: &mut [u8],
) -> Result<Option<InodeId>, Error> {
    if inode.is_some_and(|id| sender.source.is_current(id, &entry.stamp)) {
        return Ok(inode);
    }
    let path = &*entry.path;
    let kind = sender.summary.kind;
    let now = Now::read();
    let Some((handle, status)) = open(sender, entry)? else { return Ok(None) };
    let source = &mut *sender.source;
    let stamp = status.stamp();
    let settle =
        || source.rules.settle(kind, now, &handle, &entry.shape, &stamp).source_context("flush", &source.root, path);
    let is_settled = source.written.is_none() && source.write_errors.attempt(settle)?;
    let attributes = handle.attributes(&status).context("read the attributes of", &source.root, path)?;
    let hash = Some(hash_attributes(&mut source.hasher, &attributes));

    let id = match inode {
        Some(id) => id,
        None => {
            sender.out.push(&Record::Create { path, shape: entry.shape.clone(), size: stamp.size })?;
            source.table.touch_parent(path);
            source.table.create(entry.path.clone(), entry.shape.clone())?
        }
    };
    let differs = (source.table[id].attributes, source.table[id].size) != (hash, stamp.size);
    let ranges = match (&source.written, &mut source.traced) {
        (Some(written), _) => written.ranges(&source.table[id], &stamp),
        (None, Some(traced)) => source.write_errors.attempt(|| {
            traced.select(kind, &handle, &status, id, &source.table[id]).source_context("flush", &source.root, path)
        })?,
        (None, None) => None,
    };
    let old_blocks = std::mem::take(&mut source.table[id].blocks);
    let mut delta = Delta { sender, path, size: stamp.size, is_open: inode.is_none() };
    // A file that has blocks in the table could not be cloned before.
    let may_clone = entry.shape == Shape::File && old_blocks.is_empty();
    let mut blocks = Box::default();
    if let Output::Folder { writer, .. } = &mut delta.sender.out
        && may_clone
        && writer.can_reclone(stamp.size)
    {
        if !delta.is_open {
            writer.apply(&Record::Change { path, size: stamp.size })?;
        }
        writer.reclone(handle, attributes, delta.sender.progress)?;
    } else {
        if !(may_clone && delta.clone_content(&handle)?) {
            let whole = 0..stamp.size;
            let ranges = ranges.as_deref().unwrap_or(std::slice::from_ref(&whole));
            blocks = delta.send_content(&handle, ranges, &old_blocks, buffer)?;
        }
        if differs || delta.is_open {
            delta.push(&Record::Close { attributes })?;
        }
    }

    let inode = &mut sender.source.table[id];
    inode.attributes = hash;
    inode.size = stamp.size;
    inode.blocks = blocks;
    inode.allocated = status.allocated();
    inode.origin = Some(stamp.identity);
    inode.settled_at = is_settled.then_some(stamp.changed);
    Ok(Some(id))
}

/// Opens the entry if its path still leads to the inode that the scan saw.
fn open(sender: &Sender<'_, '_>, entry: &Entry) -> Result<Option<(Handle, Status)>, Error> {
    let root = &sender.source.root;
    let path = &*entry.path;
    let opened = match root.open_inode(path, OFlags::RDONLY) {
        // `WouldBlock`: a writer holds a lease on the file.
        Err(error) if is_replaced(&error) || error.kind() == io::ErrorKind::WouldBlock => None,
        result => {
            let (handle, status) = result.context("open", root, path)?;
            let shape = status.shape(handle.file(), b"").context("read", root, path)?;
            (status.stamp().identity == entry.stamp.identity && shape == entry.shape).then_some((handle, status))
        }
    };
    match (opened, sender.summary.kind) {
        (None, Pass::Last) => Err(Error::Changed { path: root.shown(path) }),
        (opened, Pass::Live | Pass::Last) => Ok(opened),
    }
}

impl Delta<'_, '_, '_> {
    /// Returns whether the copy's file is now a clone. If that was tried in vain, the file is empty.
    fn clone_content(&mut self, handle: &Handle) -> Result<bool, Error> {
        let Output::Folder { writer, clones: true } = &mut self.sender.out else { return Ok(false) };
        if !std::mem::replace(&mut self.is_open, true) {
            writer.apply(&Record::Change { path: self.path, size: self.size })?;
        }
        writer.clone_content(handle.file(), self.sender.progress)
    }

    /// Sends the blocks within `ranges` that differ from `old`, and the new holes. Returns the file's blocks.
    fn send_content(
        &mut self,
        handle: &Handle,
        ranges: &[Range<u64>],
        mut old: &[Block],
        buffer: &mut [u8],
    ) -> Result<Box<[Block]>, Error> {
        let mut blocks = Vec::with_capacity(old.len().max(usize::from(self.size > 0)));
        let mut chunks = Chunks::new(handle.file(), self.size);
        for batch in ranges.chunks(READ_AHEAD) {
            for range in batch {
                self.advise(handle, range.start, (range.end - range.start).min(CHUNK as u64), Advice::WillNeed)?;
            }
            for range in batch {
                blocks.extend_from_slice(take_before(block_count(range.start), &mut old));
                chunks.select(range);
                self.send_chunks(&mut chunks, &mut old, &mut blocks, buffer)?;
                self.punch_before(block_count(range.end), &mut old)?;
            }
        }
        blocks.extend_from_slice(take_before(block_count(self.size), &mut old));
        self.advise(handle, 0, self.size, Advice::DontNeed)?;
        Ok(blocks.into())
    }

    /// The page cache lacks the ranges of a clone, and those that were written directly. A clone has a cache of its own,
    /// which must not displace that of its source.
    fn advise(&self, handle: &Handle, offset: u64, length: u64, advice: Advice) -> Result<(), Error> {
        let source = &*self.sender.source;
        let applies = source.written.is_some() || (source.traced.is_some() && advice == Advice::WillNeed);
        if !applies || length == 0 {
            return Ok(());
        }
        fadvise(handle.file(), offset, NonZeroU64::new(length), advice).context("read", &source.root, self.path)
    }

    fn send_chunks(
        &mut self,
        chunks: &mut Chunks<'_>,
        old: &mut &[Block],
        blocks: &mut Vec<Block>,
        buffer: &mut [u8],
    ) -> Result<(), Error> {
        while let Some((first, chunk)) =
            chunks.next(buffer).source_context("read", &self.sender.source.root, self.path)?
        {
            self.sender.progress.check()?;
            self.sender.summary.read += chunk.len() as u64;
            self.punch_before(first, old)?;
            // The offset in the chunk from which all blocks differ.
            let mut run = 0;
            for (index, content) in chunk.chunks(BLOCK).enumerate() {
                let block = Block { number: first + index as u64, hash: self.sender.source.hasher.block(content) };
                let previous =
                    if old.first().is_some_and(|b| b.number == block.number) { old.split_off_first() } else { None };
                if previous == Some(&block) {
                    self.write(first + (run / BLOCK) as u64, &chunk[run..index * BLOCK])?;
                    run = index * BLOCK + content.len();
                }
                blocks.push(block);
            }
            self.write(first + (run / BLOCK) as u64, &chunk[run..])?;
        }
        Ok(())
    }

    /// Takes the blocks before `end` from `old`: the file has no data there any longer.
    fn punch_before(&mut self, end: u64, old: &mut &[Block]) -> Result<(), Error> {
        let gone = take_before(end, old);
        let (Some(first), Some(last)) = (gone.first(), gone.last()) else { return Ok(()) };
        self.push(&Record::Punch { block: first.number, count: last.number - first.number + 1 })
    }

    fn write(&mut self, block: u64, content: &[u8]) -> Result<(), Error> {
        if !content.is_empty() {
            self.push(&Record::Write { block, content })?;
            self.sender.summary.sent += content.len() as u64;
            self.sender.progress.add(content.len() as u64);
        }
        Ok(())
    }

    fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        if !std::mem::replace(&mut self.is_open, true) {
            self.sender.out.push(&Record::Change { path: self.path, size: self.size })?;
        }
        self.sender.out.push(record)
    }
}
