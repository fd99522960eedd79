//! What a job has learned about its repository, and no later listing takes away.

use std::collections::BTreeSet;

use jiff::Timestamp;

use crate::format::{Id, Notes};
use crate::store::{Kind, Listed, Name};

#[derive(Default)]
pub struct Seen {
    /// Snapshot and index files that were listed, written or named, until a request for one finds it missing.
    pub files: BTreeSet<Name>,
    /// When the last snapshot file was written, by the store's clock. It may have been removed since.
    pub last_snapshot_at: Timestamp,
    /// Packs.
    pub damaged: BTreeSet<Id>,
    /// Those of them that the index names as damaged.
    recorded: BTreeSet<Id>,
    /// Index files that cannot be decoded.
    pub damaged_index: BTreeSet<Id>,
    /// An index file is damaged, or may be lost. The headers of the packs that the others lack are then read.
    pub is_index_incomplete: bool,
}

impl Seen {
    /// Adds a listing, and returns all files of its kind.
    pub fn merge(&mut self, kind: Kind, listed: &[Listed]) -> BTreeSet<Id> {
        self.files.extend(listed.iter().map(|file| Name { kind, id: file.id }));
        if kind == Kind::Snapshot {
            self.last_snapshot_at = listed.iter().map(|file| file.written_at).fold(self.last_snapshot_at, Ord::max);
        }
        self.files.iter().filter(|name| name.kind == kind).map(|name| name.id).collect()
    }

    pub fn expect_snapshots(&mut self, ids: impl IntoIterator<Item = Id>) {
        self.files.extend(ids.into_iter().map(|id| Name { kind: Kind::Snapshot, id }));
    }

    pub fn learn(&mut self, notes: &Notes) {
        self.expect_snapshots(notes.snapshots.iter().copied());
        self.damaged.extend(&notes.damaged);
        self.recorded.extend(&notes.damaged);
    }

    /// Has later readers of the index read the headers of packs too. Returns false if they did so already.
    pub fn doubt_index(&mut self) -> bool {
        !std::mem::replace(&mut self.is_index_incomplete, true)
    }

    pub fn unrecorded_damage(&self) -> BTreeSet<Id> {
        &self.damaged - &self.recorded
    }
}
