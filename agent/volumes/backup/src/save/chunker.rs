//! Cuts content where a rolling hash says so, so that an insertion changes only the chunks around it.
//!
//! The format leaves the method to the writer. This is a gear hash (FastCDC, USENIX ATC 2016), which needs one
//! table look-up for each byte where restic's Rabin fingerprint needs two.

use crate::format::Cipher;

/// With restic's average of 1 MiB, each backup of a busy database would store nearly all of it again.
pub const MIN_CHUNK: usize = 32 << 10;
pub const AVERAGE_CHUNK: usize = 64 << 10;
/// `restic restore --sparse` recognises a hole by a chunk of zeros with this size.
pub const MAX_CHUNK: usize = 512 << 10;
/// A cut follows once in `AVERAGE_CHUNK - MIN_CHUNK` bytes. Only the high bits depend on all of the last 64 bytes.
const MASK: u64 = !(u64::MAX >> (AVERAGE_CHUNK - MIN_CHUNK).ilog2());

pub struct Chunker {
    /// Secret, so that the sizes of chunks do not identify a known file.
    gear: [u64; 256],
}

impl Chunker {
    pub fn new(cipher: &Cipher) -> Self {
        let value = |byte: usize| {
            let secret = cipher.derive(&[b"skep gear ", &[byte as u8][..]].concat());
            secret.0[..8].iter().fold(0, |value, &byte| value << 8 | u64::from(byte))
        };
        Self { gear: std::array::from_fn(value) }
    }

    /// The length of the first chunk. `content` has at least [`MAX_CHUNK`] bytes, or is the end of a run of data.
    pub fn cut(&self, content: &[u8]) -> usize {
        let end = content.len().min(MAX_CHUNK);
        let mut hash = 0_u64;
        for (at, &byte) in content.get(MIN_CHUNK..end).unwrap_or_default().iter().enumerate() {
            hash = (hash << 1).wrapping_add(self.gear[usize::from(byte)]);
            if hash & MASK == 0 {
                return MIN_CHUNK + at + 1;
            }
        }
        end
    }
}
