//! Which pack has which blob.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use super::Id;
use crate::Error;
use crate::session::Session;
use crate::store::{Kind, MAX_FILE, Name};

/// A prune replaces the index once.
const ATTEMPTS: usize = 3;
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

/// A blob that lies within its pack. The order is that of the bytes in the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// A position in [`Index::packs`].
    pub pack: u32,
    pub offset: u32,
    pub length: u32,
    /// 0 if the blob is not compressed.
    pub uncompressed: u32,
    pub id: Id,
}

/// It leaves out the blobs of packs that are missing or too short, so that the next backup stores them again.
pub struct Index {
    /// Ids and sizes of the packs that exist.
    pub packs: Vec<(Id, u64)>,
    /// Both ascend by id.
    pub data: Vec<Location>,
    pub trees: Vec<Location>,
}

impl Index {
    pub fn load(session: &Session) -> Result<Self, Error> {
        let loaded = (0..ATTEMPTS).find_map(|_| Self::try_load(session).transpose());
        loaded.unwrap_or_else(|| Err(session.damaged("its index files vanish while they are read")))
    }

    /// `None` if a prune has replaced an index file since it was listed.
    fn try_load(session: &Session) -> Result<Option<Self>, Error> {
        // In this order, because a pack is written before the index that names it.
        let files = session.store.list(Kind::Index)?;
        let packs = session.store.list(Kind::Pack)?;
        let numbers: HashMap<Id, u32> = packs.iter().map(|(id, _)| *id).zip(0..).collect();
        let blobs = Mutex::new((Vec::new(), Vec::new()));
        let found = session.in_parallel(&files, |&(id, _), _| {
            let Some(file) = session.read::<IndexFile>(Name { kind: Kind::Index, id })? else { return Ok(false) };
            let (data, trees) = &mut *blobs.lock().unwrap_or_else(PoisonError::into_inner);
            for indexed in file.packs {
                let Some(&pack) = numbers.get(&indexed.id) else { continue };
                for (kind, location) in indexed.locations(pack, packs[pack as usize].1) {
                    if kind == BlobKind::Data { &mut *data } else { &mut *trees }.push(location);
                }
            }
            Ok(true)
        })?;
        let (mut data, mut trees) = blobs.into_inner().unwrap_or_else(PoisonError::into_inner);
        data.sort_unstable_by_key(|location| location.id);
        trees.sort_unstable_by_key(|location| location.id);
        Ok((!found.contains(&false)).then_some(Self { packs, data, trees }))
    }

    pub fn find(&self, kind: BlobKind, id: &Id) -> Option<&Location> {
        let blobs = if kind == BlobKind::Data { &self.data } else { &self.trees };
        blobs.binary_search_by(|location| location.id.cmp(id)).ok().map(|at| &blobs[at])
    }

    /// The id and the size of the blob's pack.
    pub fn pack(&self, location: &Location) -> (Id, u64) {
        self.packs[location.pack as usize]
    }
}

impl Location {
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    /// Bytes of the content. The cipher adds 32.
    pub fn size(&self) -> u64 {
        if self.uncompressed > 0 { self.uncompressed } else { self.length.saturating_sub(32) }.into()
    }
}
