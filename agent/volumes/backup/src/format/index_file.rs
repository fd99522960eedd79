//! The files of the index.

use std::collections::BTreeSet;
use std::mem::take;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Id, Location};
use crate::Error;
use crate::session::Session;
use crate::store::{Kind, MAX_FILE, Name};

/// Listings after which a reader stops following a job that keeps adding files.
const MAX_LISTINGS: usize = 5;
/// Blobs at which an index file is closed.
pub const INDEX_BLOBS: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlobKind {
    Data,
    Tree,
}

#[derive(Default, Serialize, Deserialize)]
pub struct IndexFile {
    pub packs: Vec<IndexedPack>,
    /// Packs that a prune has marked as unused. This is an extension of rustic's, which restic ignores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packs_to_delete: Vec<IndexedPack>,
    #[serde(default, rename = "skep", skip_serializing_if = "Notes::is_empty")]
    pub notes: Notes,
}

/// Our extension. Other programs ignore it, and drop it when they rewrite the file.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// Those that a prune has seen. The next one asks for each that its listings lack.
    pub snapshots: BTreeSet<Id>,
    /// Packs.
    pub damaged: BTreeSet<Id>,
}

#[derive(Serialize, Deserialize)]
pub struct IndexedPack {
    pub id: Id,
    pub blobs: Vec<IndexedBlob>,
    /// When it was marked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<jiff::Timestamp>,
    /// Of a marked pack whose blobs are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
}

impl IndexedPack {
    pub fn new(id: Id, blobs: Vec<IndexedBlob>) -> Self {
        Self { id, blobs, time: None, size: None }
    }

    /// Bytes of the whole pack: the blobs, 37 or 41 for each in the header, the header's seal, and its length.
    pub fn expected_size(&self) -> u64 {
        let with_header =
            |blob: &IndexedBlob| u64::from(blob.length) + if blob.uncompressed_length.is_some() { 41 } else { 37 };
        self.size.unwrap_or_else(|| self.blobs.iter().map(with_header).sum::<u64>() + 32 + 4)
    }

    /// The blobs that lie within a pack of this number and size.
    pub fn locations(&self, pack: u32, size: u64) -> impl Iterator<Item = (BlobKind, Location)> {
        let all = self.blobs.iter().map(move |&IndexedBlob { id, kind, offset, length, uncompressed_length }| {
            (kind, Location { pack, offset, length, uncompressed: uncompressed_length.unwrap_or(0), id })
        });
        all.filter(move |(_, location)| location.length > 0 && location.end() <= size.min(MAX_FILE))
    }
}

#[derive(Serialize, Deserialize)]
pub struct IndexedBlob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobKind,
    pub offset: u32,
    pub length: u32,
    /// Present if the blob is compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<u32>,
}

impl IndexFile {
    /// Passes each file that is not in `read` to `add`, and adds it there. Returns whether one had vanished.
    ///
    /// It lists until a further listing has nothing new, since one may lack a file, and a prune may replace some.
    pub fn read_new(
        session: &Session,
        read: &mut BTreeSet<Id>,
        add: impl FnMut(Id, Self) + Send,
    ) -> Result<bool, Error> {
        let add = Mutex::new(add);
        let mut vanished = BTreeSet::new();
        for listing in 0..MAX_LISTINGS {
            let new: Vec<_> = (&(&session.candidates(Kind::Index)? - read) - &vanished).into_iter().collect();
            if new.is_empty() && listing > 0 {
                break;
            }
            let found = session.in_parallel(&new, |&id, _| {
                let Some(file) = Self::read(session, id)? else { return Ok((id, false)) };
                session.seen().learn(&file.notes);
                add.lock()(id, file);
                Ok((id, true))
            })?;
            for (id, exists) in found {
                if exists { &mut *read } else { &mut vanished }.insert(id);
            }
        }
        Ok(!vanished.is_empty())
    }

    /// A damaged file is noted, and counts as an empty one.
    fn read(session: &Session, id: Id) -> Result<Option<Self>, Error> {
        match session.read(Name { kind: Kind::Index, id }) {
            Err(error) if error.is_damaged() => {
                let mut seen = session.seen();
                seen.damaged_index.insert(id);
                seen.is_index_incomplete = true;
                Ok(Some(Self::default()))
            }
            result => result,
        }
    }

    /// Entries with a time are marked. The notes go into a last file that is not full, which the next prune replaces.
    pub fn write_all(session: &Session, entries: Vec<IndexedPack>, notes: &Notes) -> Result<(), Error> {
        let mut file = Self::default();
        let mut blobs = 0;
        for entry in entries {
            blobs += entry.blobs.len();
            if entry.time.is_some() { &mut file.packs_to_delete } else { &mut file.packs }.push(entry);
            if blobs >= INDEX_BLOBS {
                session.write(Kind::Index, &take(&mut file))?;
                blobs = 0;
            }
        }
        if !(file.packs.is_empty() && file.packs_to_delete.is_empty() && notes.is_empty()) {
            session.write(Kind::Index, &Self { notes: notes.clone(), ..file })?;
            session.seen().learn(notes);
        }
        Ok(())
    }

    /// Each with whether it is marked.
    pub fn into_entries(self) -> impl Iterator<Item = (IndexedPack, bool)> {
        let marked = self.packs_to_delete.into_iter().map(|entry| (entry, true));
        self.packs.into_iter().map(|entry| (entry, false)).chain(marked)
    }
}

impl Notes {
    fn is_empty(&self) -> bool {
        self.snapshots.is_empty() && self.damaged.is_empty()
    }
}
