//! Which pack has which blob.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use jiff::Timestamp;

use super::{BlobKind, Id, IndexFile, IndexedBlob, IndexedPack, read_headers};
use crate::Error;
use crate::session::Session;
use crate::store::{Kind, Listed, MAX_FILE};

/// How often a reader begins again because the index has changed.
const RELOADS: u32 = 2;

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
#[derive(Default)]
pub struct Index {
    pub packs: Vec<StoredPack>,
    /// Both ascend by id. Of the copies of a blob, those in marked packs come late, and those in damaged ones last.
    pub data: Vec<Location>,
    pub trees: Vec<Location>,
    /// When the first pack was marked, or written without getting an entry.
    pub unused_since: Option<Timestamp>,
    files: BTreeSet<Id>,
    has_unindexed_packs: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct StoredPack {
    pub id: Id,
    /// 0 if it is missing.
    pub size: u64,
    /// Whether all of its entries are.
    pub is_marked: bool,
}

impl Index {
    pub fn load(session: &Session) -> Result<Self, Error> {
        let mut index = Self::default();
        index.read_new(session)?;
        Ok(index)
    }

    /// Calls `read` with the index. Damage counts only if no further index file has appeared since: a prune may have
    /// moved the blob, or a file was listed late. It does not count either if the blob's index file is lost.
    pub fn with<T>(session: &Session, mut read: impl FnMut(&Self) -> Result<T, Error>) -> Result<T, Error> {
        for attempt in 0..RELOADS {
            let index = Self::load(session)?;
            match read(&index) {
                Err(error) if error.is_damaged() => {
                    session.clock.pause(attempt);
                    let is_current = session.candidates(Kind::Index)?.is_subset(&index.files);
                    let may_lack_a_file = index.has_unindexed_packs && session.seen().doubt_index();
                    if is_current && !may_lack_a_file {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
        read(&Self::load(session)?)
    }

    /// With the files that were added since it was loaded; packs keep their numbers. `None` if anything may be gone.
    pub fn extended(mut self, session: &Session) -> Result<Option<Self>, Error> {
        let listed = session.list(Kind::Index)?;
        let is_outdated = self.files.iter().any(|id| !listed.contains_key(id)) || self.read_new(session)?;
        Ok((!is_outdated).then_some(self))
    }

    /// Returns whether an index file or a blob has vanished.
    fn read_new(&mut self, session: &Session) -> Result<bool, Error> {
        let mut numbers: HashMap<Id, u32> = self.packs.iter().map(|pack| pack.id).zip(0..).collect();
        let mut files = std::mem::take(&mut self.files);
        let mut unused: Vec<_> = self.unused_since.into_iter().collect();
        let mut has_lost = IndexFile::read_new(session, &mut files, |_, file| {
            for (entry, is_marked) in file.into_entries() {
                let number = *numbers.entry(entry.id).or_insert_with(|| {
                    self.packs.push(StoredPack { id: entry.id, size: entry.expected_size(), is_marked });
                    self.packs.len() as u32 - 1
                });
                self.packs[number as usize].is_marked &= is_marked;
                self.add(entry.locations(number, MAX_FILE));
                if is_marked {
                    unused.extend(entry.time);
                }
            }
        })?;
        self.files = files;
        // After the index, because a pack is written before the file that names it.
        let mut stored = session.packs(self.packs.iter().map(|pack| (pack.id, pack.size)))?;
        self.packs.iter_mut().for_each(|pack| pack.size = stored.remove(&pack.id).map_or(0, |file| file.size));
        self.unused_since = stored.values().map(|file| file.written_at).chain(unused).min();
        self.has_unindexed_packs = !stored.is_empty();
        if session.seen().is_index_incomplete {
            self.add_unindexed(session, &stored.into_values().collect::<Vec<_>>())?;
        }
        for blobs in [&mut self.data, &mut self.trees] {
            let before = blobs.len();
            blobs.retain(|blob| blob.end() <= self.packs[blob.pack as usize].size);
            has_lost |= blobs.len() < before;
        }
        self.sort(session);
        Ok(has_lost)
    }

    /// They count as marked, since their lost entries may have been. A check that needs one writes its entry again.
    fn add_unindexed(&mut self, session: &Session, packs: &[Listed]) -> Result<(), Error> {
        for entry in read_headers(session, packs)? {
            let size = entry.expected_size();
            self.add(entry.locations(self.packs.len() as u32, size));
            self.packs.push(StoredPack { id: entry.id, size, is_marked: true });
        }
        Ok(())
    }

    /// [`Self::sort`] must follow.
    pub fn add(&mut self, blobs: impl Iterator<Item = (BlobKind, Location)>) {
        for (kind, location) in blobs {
            if kind == BlobKind::Data { &mut self.data } else { &mut self.trees }.push(location);
        }
    }

    pub fn sort(&mut self, session: &Session) {
        let damaged = session.seen().damaged.clone();
        let rank = |blob: &Location| {
            let pack = &self.packs[blob.pack as usize];
            (damaged.contains(&pack.id), pack.is_marked, pack.id, blob.offset)
        };
        for blobs in [&mut self.data, &mut self.trees] {
            blobs.sort_unstable_by(|a, b| a.id.cmp(&b.id).then_with(|| rank(a).cmp(&rank(b))));
            blobs.dedup();
        }
    }

    /// The best copy.
    pub fn find(&self, kind: BlobKind, id: &Id) -> Option<&Location> {
        self.copies(kind, *id).next()
    }

    pub fn copies(&self, kind: BlobKind, id: Id) -> impl Iterator<Item = &Location> {
        let blobs = if kind == BlobKind::Data { &self.data } else { &self.trees };
        blobs[blobs.partition_point(|blob| blob.id < id)..].iter().take_while(move |blob| blob.id == id)
    }

    /// Whether a new backup may refer to the blob without storing it.
    pub fn can_reuse(&self, session: &Session, kind: BlobKind, id: Id) -> bool {
        let mut packs = self.copies(kind, id).map(|blob| self.pack(blob));
        packs.any(|pack| !pack.is_marked && !session.seen().damaged.contains(&pack.id))
    }

    pub fn pack(&self, location: &Location) -> StoredPack {
        self.packs[location.pack as usize]
    }

    /// Entries without a mark for the packs with these numbers.
    pub fn entries(&self, numbers: &BTreeSet<u32>) -> Vec<IndexedPack> {
        let mut packs = BTreeMap::<Id, Vec<IndexedBlob>>::new();
        for (kind, blobs) in [(BlobKind::Data, &self.data), (BlobKind::Tree, &self.trees)] {
            for blob in blobs.iter().filter(|blob| numbers.contains(&blob.pack)) {
                let Location { id, offset, length, uncompressed, .. } = *blob;
                let uncompressed_length = (uncompressed > 0).then_some(uncompressed);
                packs.entry(self.pack(blob).id).or_default().push(IndexedBlob {
                    id,
                    kind,
                    offset,
                    length,
                    uncompressed_length,
                });
            }
        }
        packs.values_mut().for_each(|blobs| blobs.sort_unstable_by_key(|blob| blob.offset));
        packs.into_iter().map(|(id, blobs)| IndexedPack::new(id, blobs)).collect()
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
