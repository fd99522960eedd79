//! Reads the content of a file and skips its holes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::hash::BLOCK;

/// Bytes per read. They stay in the processor's cache until they are hashed.
pub const CHUNK: usize = 32 * BLOCK;
const BLOCK_BYTES: u64 = BLOCK as u64;

/// The blocks that contain any data, within the size that the file had when it was opened.
pub struct Chunks<'a> {
    file: &'a File,
    size: u64,
    position: u64,
    /// Where the current run of data ends.
    data_end: u64,
    /// Where the selected range ends.
    end: u64,
}

impl<'a> Chunks<'a> {
    pub fn new(file: &'a File, size: u64) -> Self {
        Self { file, size, position: 0, data_end: 0, end: size }
    }

    /// Reads only `range` from now on: whole blocks or up to the end of the file, and after the previous range.
    pub fn select(&mut self, range: &Range<u64>) {
        self.position = self.position.max(range.start);
        self.end = range.end;
    }

    /// Returns the number of a block, and the content from there: whole blocks, or up to the end of the file.
    /// `buffer` has [`CHUNK`] bytes.
    pub fn next<'b>(&mut self, buffer: &'b mut [u8]) -> io::Result<Option<(u64, &'b [u8])>> {
        if (self.position >= self.data_end && !self.find_data()?) || self.position >= self.end {
            return Ok(None);
        }
        let chunk = &mut buffer[..(self.data_end.min(self.end) - self.position).min(CHUNK as u64) as usize];
        let mut filled = 0;
        while filled < chunk.len() {
            match self.file.read_at(&mut chunk[filled..], self.position + filled as u64) {
                Ok(0) => break,
                Ok(length) => filled += length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let block = self.position / BLOCK_BYTES;
        self.position += chunk.len() as u64;
        if filled < chunk.len() {
            // A writer has truncated the file. That changed its ctime, so the next pass reads it again.
            chunk[filled..].fill(0);
            self.data_end = self.position;
        }
        Ok(Some((block, chunk)))
    }

    fn find_data(&mut self) -> io::Result<bool> {
        if self.position >= self.size {
            return Ok(false);
        }
        let Some(start) = self.seek(SeekFrom::Data(self.position))?.filter(|&start| start < self.size) else {
            return Ok(false);
        };
        self.position = self.position.max(start - start % BLOCK_BYTES);
        let is_last_block = self.size - self.position <= BLOCK_BYTES;
        let hole = if is_last_block { None } else { self.seek(SeekFrom::Hole(start))? };
        // At least one block, since a writer may have punched a hole between the two calls.
        self.data_end = hole.unwrap_or(0).max(self.position + 1).next_multiple_of(BLOCK_BYTES).min(self.size);
        Ok(true)
    }

    fn seek(&self, to: SeekFrom) -> io::Result<Option<u64>> {
        match seek(self.file, to) {
            Err(Errno::NXIO) => Ok(None),
            result => Ok(Some(result?)),
        }
    }
}

/// The ranges for [`Chunks::select`] that cover these bytes of a file of that size.
pub fn whole_blocks<'a>(bytes: impl IntoIterator<Item = &'a Range<u64>>, size: u64) -> Vec<Range<u64>> {
    let round = |range: &Range<u64>| {
        range.start / BLOCK_BYTES * BLOCK_BYTES..range.end.min(size).next_multiple_of(BLOCK_BYTES).min(size)
    };
    let mut ranges: Vec<_> = bytes.into_iter().map(round).filter(|range| !range.is_empty()).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, previous| {
        let touches = next.start <= previous.end;
        if touches {
            previous.end = previous.end.max(next.end);
        }
        touches
    });
    ranges
}
