//! Where the blocks of a file are on XFS, and which of them two files share.
//!
//! The answer covers only what has been written back. It is not valid on btrfs, where compressed extents with one
//! address can have different content.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;

use super::sys::Fiemap;

/// Flags of an extent (Documentation/filesystems/fiemap.rst).
const LAST: u32 = 0x1;
const UNWRITTEN: u32 = 0x800;
const SHARED: u32 = 0x2000;
/// Limits of one clone, during which the kernel locks the source. It needs about 20 µs for an extent.
pub const CLONE_STEP: u64 = 64 << 20;
const EXTENTS_PER_STEP: usize = 256;

/// A run of data, in bytes. Lists of them ascend, and leave out what reads as zeros.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Extent {
    pub start: u64,
    pub end: u64,
    /// The address on the disk minus `start`, wrapping. `None` unless the blocks are shared, and so cannot change.
    pub shift: Option<u64>,
}

/// Appends the extents within `range`.
pub fn read(file: &File, mut range: Range<u64>, request: &mut Fiemap, list: &mut Vec<Extent>) -> io::Result<()> {
    while !range.is_empty() {
        let found = request.read(file.as_fd(), &range)?;
        for raw in found {
            let start = raw.logical.max(range.start);
            let end = raw.logical.saturating_add(raw.length).min(range.end);
            let flags = raw.flags & !LAST;
            if start < end && flags != UNWRITTEN {
                let shift = (flags == SHARED).then(|| raw.physical.wrapping_sub(raw.logical));
                list.push(Extent { start, end, shift });
            }
            range.start = range.start.max(end);
        }
        if found.is_empty() {
            break;
        }
    }
    Ok(())
}

/// The ranges before `end` in which the files neither share blocks nor both have a hole, in steps for cloning.
pub fn differences(mut source: &[Extent], mut copy: &[Extent], end: u64) -> Vec<Range<u64>> {
    let mut steps = Vec::<Range<u64>>::new();
    let mut position = 0;
    let mut pieces = 0;
    while position < end {
        let (one, one_ends) = advance(&mut source, position);
        let (other, other_ends) = advance(&mut copy, position);
        let mut next = one_ends.min(other_ends).min(end);
        let is_equal = match (one, other) {
            (None, None) => true,
            (Some(one), Some(other)) => one.shift.is_some() && one.shift == other.shift,
            (None, Some(_)) | (Some(_), None) => false,
        };
        if !is_equal {
            next = next.min(position + CLONE_STEP);
            match steps.last_mut() {
                Some(last) if last.end == position && pieces < EXTENTS_PER_STEP && next - last.start <= CLONE_STEP => {
                    last.end = next;
                    pieces += 1;
                }
                Some(_) | None => {
                    steps.push(position..next);
                    pieces = 1;
                }
            }
        }
        position = next;
    }
    steps
}

/// Appends the parts of `old` within `range`. The ranges of successive calls must ascend.
pub fn keep(old: &mut &[Extent], mut range: Range<u64>, list: &mut Vec<Extent>) {
    while !range.is_empty() {
        let (found, end) = advance(old, range.start);
        list.extend(found.map(|extent| Extent { start: range.start, end: end.min(range.end), ..extent }));
        range.start = end;
    }
}

/// Drops the extents before `position`. Returns the extent there or `None` for a hole, and where that ends.
fn advance(list: &mut &[Extent], position: u64) -> (Option<Extent>, u64) {
    while list.first().is_some_and(|extent| extent.end <= position) {
        *list = &list[1..];
    }
    match list.first() {
        Some(extent) if extent.start <= position => (Some(*extent), extent.end),
        Some(extent) => (None, extent.start),
        None => (None, u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(start: u64, end: u64, shift: Option<u64>) -> Extent {
        Extent { start, end, shift }
    }

    #[test]
    fn only_common_holes_and_shared_blocks_at_one_address_are_equal() {
        let source = [extent(0, 2, Some(7)), extent(2, 3, Some(9)), extent(3, 4, Some(7)), extent(8, 20, None)];
        let copy = [extent(0, 5, Some(7)), extent(9, 20, None)];
        assert_eq!(differences(&source, &copy, 12), [2..3, 4..5, 8..12]);
    }

    #[test]
    fn a_step_is_limited_in_bytes_and_in_extents() {
        let end = CLONE_STEP + 1;
        assert_eq!(differences(&[extent(0, end, None)], &[], end), [0..CLONE_STEP, CLONE_STEP..end]);
        let many: Vec<_> = (0..300).map(|at| extent(at, at + 1, Some(at))).collect();
        assert_eq!(differences(&many, &[], end), [0..256, 256..300]);
    }
}
