//! Checks the records of one inode, and computes its new list of blocks.

use std::iter::Peekable;

use crate::Error;
use crate::hash::{BLOCK, Hasher};
use crate::table::{Block, Inode, Shape, block_count};

const BLOCK_BYTES: u64 = BLOCK as u64;
const MISPLACED: Error = Error::Invalid("blocks are out of order or beyond the end of their file");

/// The new list is merged from the old one and the records, which ascend from `next_block`.
pub struct BlockList {
    size: u64,
    old: Peekable<std::vec::IntoIter<Block>>,
    blocks: Vec<Block>,
    next_block: u64,
}

impl BlockList {
    /// Takes the old list from `inode`, whose size will be `size`.
    pub fn new(inode: &mut Inode, size: u64) -> Result<Self, Error> {
        if inode.shape == Shape::Foreign || (size > 0 && inode.shape != Shape::File) {
            return Err(Error::Invalid("a change does not suit the type of its entry"));
        }
        let old = std::mem::take(&mut inode.blocks).into_vec();
        let blocks = Vec::with_capacity(old.len().max(usize::from(size > 0)));
        Ok(Self { size, blocks, old: old.into_iter().peekable(), next_block: 0 })
    }

    pub fn write(&mut self, hasher: &mut Hasher, block: u64, content: &[u8]) -> Result<(), Error> {
        let length = content.len() as u64;
        self.advance(block, block_count(length))?;
        if block * BLOCK_BYTES + length != (self.next_block * BLOCK_BYTES).min(self.size) {
            return Err(Error::Invalid("a block is incomplete"));
        }
        let contents = (block..).zip(content.chunks(BLOCK));
        self.blocks.extend(contents.map(|(number, content)| Block { number, hash: hasher.block(content) }));
        Ok(())
    }

    pub fn punch(&mut self, block: u64, count: u64) -> Result<(), Error> {
        self.advance(block, count)
    }

    pub fn finish(mut self) -> Box<[Block]> {
        self.keep_before(block_count(self.size));
        self.blocks.into()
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
