//! What passes have changed in a local copy. Nothing else writes there, so a reader of the copy can skip the rest.

use std::collections::HashMap;
use std::ops::Range;

use crate::disk::{Stamp, whole_blocks};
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
        Some(whole_blocks(self.0.get(&stamp.identity)?, stamp.size))
    }
}
