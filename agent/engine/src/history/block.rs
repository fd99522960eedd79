//! The format of a block: some lines of one container. Pure.
//!
//! It is a skippable frame (RFC 8878, section 3.1.2) with the header, the origin and the index, followed by a frame
//! with the text. So `zstd -dc` prints the lines of a segment.

use std::io;

use bytes::{Buf, BufMut};
use skep_proto::model::ContainerId;
use skep_proto::model::history::Origin;
use zstd::bulk::Decompressor;

use super::lines::{Entry, Lines};
use super::tail::Cursor;

/// Bytes of a header.
pub const HEADER: usize = 96;
const MAGIC: u32 = 0x184D_2A5B;
const FORMAT: u32 = 1;
/// The frame's magic number and length, which its length does not count.
const FRAME: usize = 8;
/// Where the bytes that the checksum covers begin.
const CHECKED: usize = 16;
/// Bytes of each part of a block, compressed or not. Blocks that are written stay far below it.
const MAX_PART: usize = 4 << 20;
/// Bytes of a line in the index: the time since the line before it, and its length with two flags.
const INDEXED: usize = 12;
const LEVEL: i32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    checksum: u32,
    origin_bytes: usize,
    index_bytes: usize,
    text_bytes: usize,
    /// Before compression.
    plain_bytes: usize,
    lines: usize,
    /// The time of its earliest line. That of the latest is in the cursor.
    pub first: u64,
    pub container: ContainerId,
    /// The place after these lines in the container's own log.
    pub cursor: Cursor,
}

/// Keeps its buffers from one block to the next.
#[derive(Default)]
pub struct Decoder {
    zstd: Decompressor<'static>,
    index: Vec<u8>,
    pub lines: Lines,
}

pub fn encode(container: ContainerId, origin: &Origin, lines: &Lines, cursor: Cursor) -> io::Result<Vec<u8>> {
    let number = |n: usize| match u32::try_from(n) {
        Ok(number) if n <= MAX_PART => Ok(number),
        _ => Err(invalid("is too large")),
    };
    let mut times = Vec::new();
    let mut lengths = Vec::new();
    let mut before = (0, 0);
    for entry in &lines.entries {
        times.put_u64_le(entry.at.wrapping_sub(before.0));
        lengths.put_u32_le(
            number(entry.end - before.1)? << 2 | u32::from(entry.is_open) << 1 | u32::from(entry.is_stderr),
        );
        before = (entry.at, entry.end);
    }
    let origin = serde_json::to_vec(origin)?;
    let index = zstd::bulk::compress(&[times, lengths].concat(), LEVEL)?;
    let text = zstd::bulk::compress(&lines.text, LEVEL)?;
    let mut block = Vec::with_capacity(HEADER + origin.len() + index.len() + text.len());
    [MAGIC, number(HEADER - FRAME + origin.len() + index.len())?, FORMAT, 0].iter().for_each(|n| block.put_u32_le(*n));
    for size in [origin.len(), text.len(), lines.text.len(), lines.entries.len()] {
        block.put_u32_le(number(size)?);
    }
    let first = lines.span().unwrap_or_default().earliest;
    [first, cursor.last, cursor.file, cursor.offset].iter().for_each(|n| block.put_u64_le(*n));
    [&container.0[..], &origin, &index, &text].iter().for_each(|part| block.put_slice(part));
    seal(&mut block);
    Ok(block)
}

/// Sets the checksum of a block that has at least a header.
pub fn seal(block: &mut [u8]) {
    let checksum = crc32fast::hash(&block[CHECKED..]);
    block[CHECKED - 4..CHECKED].copy_from_slice(&checksum.to_le_bytes());
}

impl Header {
    /// `None` unless the bytes begin with a header of this format.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut bytes = bytes.get(..HEADER)?;
        let [magic, skipped, format, checksum] = [(); 4].map(|()| bytes.get_u32_le());
        let [origin_bytes, text_bytes, plain_bytes, lines] = [(); 4].map(|()| bytes.get_u32_le() as usize);
        let [first, last, file, offset] = [(); 4].map(|()| bytes.get_u64_le());
        let index_bytes = (skipped as usize).checked_sub(HEADER - FRAME)?.checked_sub(origin_bytes)?;
        let sizes = [origin_bytes, index_bytes, text_bytes, plain_bytes, lines.saturating_mul(INDEXED)];
        let container = ContainerId(bytes.try_into().ok()?);
        let cursor = Cursor { file, offset, last };
        let header =
            Self { checksum, origin_bytes, index_bytes, text_bytes, plain_bytes, lines, first, container, cursor };
        (magic == MAGIC && format == FORMAT && sizes.iter().all(|size| *size <= MAX_PART)).then_some(header)
    }

    /// Bytes up to the end of the origin.
    pub fn head_size(&self) -> usize {
        HEADER + self.origin_bytes
    }

    /// Bytes of the block.
    pub fn size(&self) -> usize {
        self.head_size() + self.index_bytes + self.text_bytes
    }

    /// `block` has at least [`Self::head_size`] bytes.
    pub fn origin(&self, block: &[u8]) -> io::Result<Origin> {
        Ok(serde_json::from_slice(block.get(HEADER..self.head_size()).unwrap_or_default())?)
    }

    pub fn is_intact(&self, block: &[u8]) -> bool {
        block.len() == self.size() && crc32fast::hash(&block[CHECKED..]) == self.checksum
    }
}

impl Decoder {
    /// Fills only the text of [`Self::lines`]. That is enough for most blocks of a search.
    pub fn read_text(&mut self, header: &Header, block: &[u8]) -> io::Result<()> {
        self.lines.entries.clear();
        if !header.is_intact(block) {
            return Err(invalid("has a wrong checksum"));
        }
        expand(&mut self.zstd, &block[header.size() - header.text_bytes..], &mut self.lines.text, header.plain_bytes)
    }

    /// Completes [`Self::lines`] after [`Self::read_text`].
    pub fn read_index(&mut self, header: &Header, block: &[u8]) -> io::Result<()> {
        let index = &block[header.head_size()..][..header.index_bytes];
        expand(&mut self.zstd, index, &mut self.index, header.lines * INDEXED)?;
        let (mut times, mut lengths) = self.index.split_at(header.lines * 8);
        let mut at = 0u64;
        let mut end = 0;
        while times.has_remaining() {
            let packed = lengths.get_u32_le();
            let length = (packed >> 2) as usize;
            at = at.wrapping_add(times.get_u64_le());
            end += length;
            if length == 0 || end > self.lines.text.len() {
                return Err(invalid("has a line outside of its text"));
            }
            self.lines.entries.push(Entry { at, end, is_stderr: packed & 1 != 0, is_open: packed & 2 != 0 });
        }
        Ok(())
    }
}

fn expand(zstd: &mut Decompressor<'_>, frame: &[u8], to: &mut Vec<u8>, size: usize) -> io::Result<()> {
    to.clear();
    to.reserve(size);
    match zstd.decompress_to_buffer(frame, to)? == size {
        true => Ok(()),
        false => Err(invalid("has a wrong size")),
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a block of the log archive {what}"))
}
