//! Reads which packs a repository has, and which of their blobs its snapshots need.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use jiff::Timestamp;

use super::plan::Usage;
use crate::Error;
use crate::backups::Snapshots;
use crate::format::{BlobKind, Id, Index, IndexFile, IndexedPack, Location, StoredPack, TreeReader, read_headers};
use crate::session::Session;
use crate::store::Listed;

pub struct Survey {
    pub packs: Vec<Pack>,
    pub files: Vec<File>,
    pub needed: Needed,
}

/// A pack that exists, with what the index says of it.
pub struct Pack {
    pub entry: IndexedPack,
    /// The position of the index file that has the entry.
    pub file: Option<usize>,
    pub is_marked: bool,
    pub size: u64,
    written_at: Timestamp,
}

/// An index file.
pub struct File {
    pub id: Id,
    pub blobs: usize,
    /// Whether one of its entries is wrong, or will be.
    pub is_outdated: bool,
}

/// The one copy of each needed blob that stays, by the number of its pack.
pub type Needed = Vec<Vec<(BlobKind, Location)>>;

impl Survey {
    pub fn take(session: &Session, snapshots: &mut Snapshots) -> Result<Self, Error> {
        // A pack is written before its index, and that before its snapshot, so they are read in the other order. The
        // index may name snapshots that no listing had.
        let mut read = BTreeSet::new();
        let mut contents = Vec::new();
        loop {
            IndexFile::read_new(session, &mut read, |id, file| contents.push((id, file)))?;
            if !snapshots.update(session)? {
                break;
            }
        }
        snapshots.check_intact()?;
        let entries = contents.iter().flat_map(|(_, file)| file.packs.iter().chain(&file.packs_to_delete));
        let stored = session.packs(entries.map(|entry| (entry.id, entry.expected_size())))?;
        let (mut packs, mut files) = join(contents, stored);
        files.iter_mut().for_each(|file| file.is_outdated |= session.seen().damaged_index.contains(&file.id));
        let roots: Vec<Id> = snapshots.intact.values().map(|snapshot| snapshot.tree).collect();
        let find = |packs: &[Pack]| find_needed(session, &index_of(session, packs), roots.clone());
        let needed = match find(&packs) {
            // An index file may be damaged or lost.
            Err(error) if error.is_damaged() => {
                index_by_headers(session, &mut packs)?;
                find(&packs)?
            }
            result => result?,
        };
        Ok(Self { packs, files, needed })
    }

    pub fn usage(&self, session: &Session) -> Vec<Usage> {
        let seen = session.seen();
        let usage = |(pack, needed): (&Pack, &Vec<(BlobKind, Location)>)| {
            let all: u64 = pack.entry.blobs.iter().map(|blob| u64::from(blob.length)).sum();
            let used = needed.iter().map(|(_, blob)| u64::from(blob.length)).sum();
            Usage {
                kind: pack.entry.blobs.first().map_or(BlobKind::Data, |blob| blob.kind),
                used,
                unused: all - used,
                blobs: pack.entry.blobs.len(),
                marked_at: if pack.is_marked { pack.entry.time } else { None },
                written_at: pack.written_at,
                is_after_snapshots: pack.written_at > seen.last_snapshot_at,
                is_damaged: seen.damaged.contains(&pack.entry.id),
            }
        };
        self.packs.iter().zip(&self.needed).map(usage).collect()
    }
}

/// Of several entries for a pack, one with its blobs counts, then one that is not marked, then the latest mark.
fn join(contents: Vec<(Id, IndexFile)>, stored: BTreeMap<Id, Listed>) -> (Vec<Pack>, Vec<File>) {
    let unindexed = |Listed { id, size, written_at }| {
        (id, Pack { entry: IndexedPack::new(id, Vec::new()), file: None, is_marked: false, size, written_at })
    };
    let rank = |entry: &IndexedPack, is_marked: bool| (!entry.blobs.is_empty(), !is_marked, entry.time);
    let mut packs: BTreeMap<_, _> = stored.into_values().map(unindexed).collect();
    let mut files = Vec::<File>::new();
    for (file, (id, content)) in contents.into_iter().enumerate() {
        files.push(File { id, blobs: 0, is_outdated: false });
        for (entry, is_marked) in content.into_entries() {
            files[file].blobs += entry.blobs.len();
            let dropped = match packs.get_mut(&entry.id) {
                Some(known)
                    if known.file.is_none() || rank(&entry, is_marked) > rank(&known.entry, known.is_marked) =>
                {
                    known.entry = entry;
                    known.is_marked = is_marked;
                    known.file.replace(file)
                }
                _ => Some(file),
            };
            if let Some(dropped) = dropped {
                files[dropped].is_outdated = true;
            }
        }
    }
    (packs.into_values().collect(), files)
}

/// Gives the packs that no index file names the entries of their headers.
fn index_by_headers(session: &Session, packs: &mut [Pack]) -> Result<(), Error> {
    let listed = |pack: &Pack| Listed { id: pack.entry.id, size: pack.size, written_at: pack.written_at };
    let unindexed: Vec<Listed> = packs.iter().filter(|pack| pack.file.is_none()).map(listed).collect();
    let mut entries: BTreeMap<_, _> =
        read_headers(session, &unindexed)?.into_iter().map(|entry| (entry.id, entry)).collect();
    for pack in packs {
        if let Some(entry) = entries.remove(&pack.entry.id) {
            pack.entry = entry;
        }
    }
    Ok(())
}

fn index_of(session: &Session, packs: &[Pack]) -> Index {
    let mut index = Index::default();
    for (pack, number) in packs.iter().zip(0..) {
        index.packs.push(StoredPack { id: pack.entry.id, size: pack.size, is_marked: pack.is_marked });
        index.add(pack.entry.locations(number, pack.size));
    }
    index.sort(session);
    index
}

fn find_needed(session: &Session, index: &Index, mut pending: Vec<Id>) -> Result<Needed, Error> {
    let mut needed = vec![Vec::new(); index.packs.len()];
    let mut seen = HashSet::new();
    let mut is_new = |kind, id: Id| {
        let blob =
            index.find(kind, &id).ok_or_else(|| session.damaged(format!("the pack with blob {id} is missing")))?;
        let is_new = seen.insert(std::ptr::from_ref(blob));
        if is_new {
            needed[blob.pack as usize].push((kind, *blob));
        }
        Ok::<_, Error>(is_new)
    };
    let mut trees = TreeReader::new(session, index);
    while let Some(id) = pending.pop() {
        if !is_new(BlobKind::Tree, id)? {
            continue;
        }
        let mut cursor = trees.open(id)?;
        while let Some((_, node)) = cursor.next(session)? {
            pending.extend(node.subtree);
            node.content.into_iter().flatten().try_for_each(|id| is_new(BlobKind::Data, id).map(drop))?;
        }
    }
    Ok(needed)
}
