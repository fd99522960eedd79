//! Compares folders with their tables, in small steps between the rounds.
//!
//! A round ends with equal tables on both sides. So the copy equals its source if each side's disk equals its table,
//! and no content needs to cross the network. `source/verify.rs` and `replica/verify.rs` compare one inode each.

mod blocks;

use std::collections::HashSet;
use std::ops::Bound;

pub use self::blocks::{Compared, compare};
use crate::disk::CHUNK;
use crate::path::SharedPath;
use crate::table::{InodeId, Table};
use crate::{Error, Progress};

/// Looking at a name counts as reading this many bytes.
const NAME_COST: u64 = 16 << 10;

/// One step of a scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scrubbed {
    /// The bytes that it has read, and some more for each name.
    pub cost: u64,
    /// It has reached the end of the last folder. The next step begins again.
    pub is_complete: bool,
}

/// A folder with its table.
pub trait Verify {
    fn table(&self) -> &Table;

    /// Compares the inode with the table, and a part of its content from `offset` on.
    fn verify(&mut self, path: &SharedPath, id: InodeId, offset: u64, buffer: &mut [u8]) -> Result<Compared, Error>;
}

/// Where a scrub continues. Rounds may change the tables between its steps.
#[derive(Default)]
pub struct Scrub {
    folder: usize,
    /// `None` at the start of a folder.
    latest: Option<SharedPath>,
    /// The offset at which that file continues.
    resume_at: Option<u64>,
    /// The inodes with several names that it has met in this folder.
    linked: HashSet<InodeId>,
}

impl Scrub {
    /// Continues until it has cost `budget`. After an error, the next step begins at the next name.
    pub fn step(&mut self, folders: &mut [impl Verify], budget: u64, progress: &Progress) -> Result<Scrubbed, Error> {
        let mut buffer = vec![0; CHUNK];
        let mut cost = 0;
        while let Some(folder) = folders.get_mut(self.folder) {
            if cost >= budget {
                return Ok(Scrubbed { cost, is_complete: false });
            }
            progress.check()?;
            let resume_at = self.resume_at.take();
            let from = match (&self.latest, resume_at) {
                (None, _) => Bound::Unbounded,
                (Some(path), Some(_)) => Bound::Included(&**path),
                (Some(path), None) => Bound::Excluded(&**path),
            };
            let Some((path, id)) = folder.table().first_name(from) else {
                *self = Self { folder: self.folder + 1, ..Self::default() };
                continue;
            };
            let offset = if self.latest.as_ref() == Some(&path) { resume_at.unwrap_or(0) } else { 0 };
            self.latest = Some(path.clone());
            cost += NAME_COST;
            if offset == 0 && folder.table()[id].links() > 1 && !self.linked.insert(id) {
                continue;
            }
            let compared = folder.verify(&path, id, offset, &mut buffer)?;
            cost += compared.read;
            self.resume_at = compared.resume_at;
        }
        *self = Self::default();
        Ok(Scrubbed { cost, is_complete: true })
    }
}
