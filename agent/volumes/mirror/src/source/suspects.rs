//! Blocks that a scrub has found changed. Each waits for the record of its change, which may come later than the data.
//! A block that has none when the writers have been stopped shows that the kernel has missed a write. Pure.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use crate::hash::BLOCK;
use crate::path::SharedPath;
use crate::table::block_count;

/// By the number of the inode.
#[derive(Default)]
pub struct Suspects(HashMap<u64, Suspect>);

struct Suspect {
    path: SharedPath,
    blocks: BTreeSet<u64>,
}

impl Suspects {
    pub fn add(&mut self, inode: u64, path: &SharedPath, blocks: &[u64]) {
        let suspect = self.0.entry(inode).or_insert_with(|| Suspect { path: path.clone(), blocks: BTreeSet::new() });
        suspect.blocks.extend(blocks);
    }

    /// A record has reported these bytes.
    pub fn explain(&mut self, inode: u64, bytes: &Range<u64>) {
        let Some(suspect) = self.0.get_mut(&inode) else { return };
        let blocks = bytes.start / BLOCK as u64..block_count(bytes.end);
        suspect.blocks.extract_if(blocks, |_| true).for_each(drop);
        if suspect.blocks.is_empty() {
            self.0.remove(&inode);
        }
    }

    /// A file with a change that no record has explained.
    pub fn unexplained(&self) -> Option<&SharedPath> {
        self.0.values().map(|suspect| &suspect.path).min()
    }

    pub fn take_inodes(&mut self) -> impl Iterator<Item = u64> {
        std::mem::take(&mut self.0).into_keys()
    }
}
