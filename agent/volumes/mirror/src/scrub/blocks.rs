//! Compares a part of a file with the hashes in a table.

use std::fs::File;
use std::io;
use std::ops::Range;

use crate::disk::Chunks;
use crate::hash::{BLOCK, Hasher};
use crate::table::{Block, block_count, take_before};

/// One call reads about this many bytes.
const PART: u64 = 4 << 20;

#[derive(Default)]
pub struct Compared {
    /// The numbers of the blocks, in ascending order.
    pub differing: Vec<u64>,
    /// Bytes.
    pub read: u64,
    /// The offset of the rest.
    pub resume_at: Option<u64>,
}

/// `bytes` begin at a block, and end at a block or at the end of the file.
///
/// A hole equals a block of zeros: reserved space is one or the other, depending on the page cache.
pub fn compare(
    file: &File,
    bytes: Range<u64>,
    mut expected: &[Block],
    hasher: &mut Hasher,
    buffer: &mut [u8],
) -> io::Result<Compared> {
    let zeros = hasher.zeros();
    let mut compared = Compared::default();
    let not_zeros = |blocks: &[Block]| {
        let filled = blocks.iter().filter(|block| block.hash != zeros);
        filled.map(|block| block.number).collect::<Vec<_>>()
    };
    take_before(block_count(bytes.start), &mut expected);
    let mut chunks = Chunks::new(file, bytes.end);
    chunks.select(&bytes);
    while let Some((first, chunk)) = chunks.next(buffer)? {
        compared.differing.extend(not_zeros(take_before(first, &mut expected)));
        for (number, content) in (first..).zip(chunk.chunks(BLOCK)) {
            let hash = take_before(number + 1, &mut expected).first().map_or(zeros, |block| block.hash);
            if hasher.block(content) != hash {
                compared.differing.push(number);
            }
        }
        compared.read += chunk.len() as u64;
        let position = first * BLOCK as u64 + chunk.len() as u64;
        if compared.read >= PART && position < bytes.end {
            compared.resume_at = Some(position);
            return Ok(compared);
        }
    }
    compared.differing.extend(not_zeros(take_before(block_count(bytes.end), &mut expected)));
    Ok(compared)
}
