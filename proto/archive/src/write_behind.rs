//! Lets the disk write a large file while the rest of it is still being produced.
//!
//! Linux holds dirty pages back for 30 s, so the flush at the end of a layer would otherwise do all the writing.

use std::num::NonZeroU64;
use std::os::fd::AsFd;

use rustix::fs::{Advice, fadvise};

const WINDOW: u64 = 4 << 20;

/// Starts the write-back of the windows that a sequential write of `length` bytes at `offset` has completed. It does
/// not wait, and replaces no flush.
pub fn write_behind(file: impl AsFd, offset: u64, length: usize) {
    let [start, end] = [offset, offset + length as u64].map(|position| position - position % WINDOW);
    if let Some(length) = NonZeroU64::new(end - start) {
        // Pages under write-back stay in the cache. An error of the disk is reported by the flush.
        _ = fadvise(file, start, Some(length), Advice::DontNeed);
    }
}
