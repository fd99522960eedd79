//! What passes have changed in a local copy. Nothing else writes there, so a reader of the copy can skip the rest.

use std::collections::HashMap;
use std::ops::Range;

use crate::disk::Stamp;
use crate::hash::BLOCK;
use crate::table::{Identity, Inode};

/// Ranges of bytes, by inode of the copy. An inode of which anything has changed has an entry.
#[derive(Default)]
pub struct Written(HashMap<Identity, Vec<Range<u64>>>);

impl Written {
    pub fn add(&mut self, identity: Identity, ranges: impl IntoIterator<Item = Range<u64>>) {
        self.0.entry(identity).or_default().extend(ranges);
    }

    /// Whether `inode` was last compared with the inode that has `stamp`, and that has not changed since.
    pub fn is_current(&self, inode: &Inode, stamp: &Stamp) -> bool {
        inode.attributes.is_some()
            && (inode.origin, inode.size) == (Some(stamp.identity), stamp.size)
            && !self.0.contains_key(&stamp.identity)
    }

    /// Where the two may differ: ascending ranges of whole blocks, or up to the end of the file. `None` if unknown.
    pub fn ranges(&self, inode: &Inode, stamp: &Stamp) -> Option<Vec<Range<u64>>> {
        if inode.origin != Some(stamp.identity) {
            return None;
        }
        let block = BLOCK as u64;
        let round = |range: &Range<u64>| range.start / block * block..range.end.next_multiple_of(block).min(stamp.size);
        let mut ranges = Vec::from_iter(self.0.get(&stamp.identity)?.iter().map(round));
        ranges.retain(|range| !range.is_empty());
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, previous| {
            let touches = next.start <= previous.end;
            if touches {
                previous.end = previous.end.max(next.end);
            }
            touches
        });
        Some(ranges)
    }
}
