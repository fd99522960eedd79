//! Frees the space of blobs that no snapshot needs.
//!
//! It may be interrupted anywhere: new packs are written before the index files that name them, and those before the
//! old ones are removed. Nothing changes if a snapshot cannot be read whole.

mod plan;

use std::collections::{HashMap, HashSet};
use std::mem::take;

use jiff::Timestamp;

#[cfg(test)]
pub use self::plan::GRACE;
use self::plan::{Fate, Usage};
use crate::Error;
use crate::format::{
    BlobKind, INDEX_BLOBS, Id, Index, IndexFile, IndexedPack, Location, PackBuilder, Snapshot, TreeReader, Unpacker,
};
use crate::session::Session;
use crate::store::{Kind, Name};

/// A pack that exists, with what the index says of it.
struct Pack {
    entry: IndexedPack,
    /// The position of the index file that has the entry.
    file: Option<usize>,
    is_marked: bool,
}

/// An index file.
struct Listed {
    id: Id,
    blobs: usize,
    /// Whether one of its entries is wrong, or will be.
    is_outdated: bool,
}

/// The one copy of each needed blob that stays, by the number of its pack.
type Needed = Vec<Vec<(BlobKind, Location)>>;

pub fn prune(session: &Session, now: Timestamp) -> Result<(), Error> {
    // In this order, because a pack is written before its index, and that before its snapshot.
    let roots = session.in_parallel(&session.store.list(Kind::Snapshot)?, |&(id, _), _| {
        Ok(session.read::<Snapshot>(Name { kind: Kind::Snapshot, id })?.map(|snapshot| snapshot.tree))
    })?;
    let files = session.store.list(Kind::Index)?;
    let sizes = session.store.list(Kind::Pack)?;
    let (packs, mut files) = read_index(session, &files, &sizes)?;
    let needed = find_needed(session, &index_of(&packs, sizes.clone()), roots.into_iter().flatten().collect())?;
    let mut fates =
        plan::plan(&Vec::from_iter(packs.iter().zip(&needed).map(|(pack, needed)| usage(pack, needed))), now);
    let mut failure = keep_last_copies(session, &packs, &needed, &mut fates)?;

    // First, because a full store takes no new file.
    let expired = sizes.iter().zip(&fates).filter(|(_, fate)| **fate == Fate::Delete);
    session.in_parallel(&Vec::from_iter(expired), |((id, _), _), _| {
        session.store.remove(Name { kind: Kind::Pack, id: *id })
    })?;
    let mut entries = Vec::new();
    let due = sizes.iter().zip(&needed).zip(&mut fates).filter(|(_, fate)| **fate == Fate::Repack);
    let due = due.map(|(((id, _), needed), fate)| (*id, &needed[..], fate));
    if let Err(error) = repack(session, due, &mut entries, &mut failure) {
        fates.iter_mut().filter(|fate| **fate == Fate::Repack).for_each(|fate| *fate = Fate::Keep);
        failure = Some(error);
    }
    for (pack, fate) in packs.iter().zip(&fates) {
        let was = if pack.is_marked { pack.entry.time.map(Fate::Marked) } else { Some(Fate::Keep) };
        pack.file.into_iter().for_each(|file| files[file].is_outdated |= was != Some(*fate));
    }
    // Each backup adds a small file.
    if files.iter().filter(|file| file.blobs < INDEX_BLOBS).count() > 1 {
        files.iter_mut().for_each(|file| file.is_outdated |= file.blobs < INDEX_BLOBS);
    }
    for ((Pack { mut entry, file, .. }, fate), (_, size)) in packs.into_iter().zip(fates).zip(sizes) {
        entry.size = entry.blobs.is_empty().then_some(size);
        match fate {
            _ if file.is_some_and(|file| !files[file].is_outdated) => {}
            Fate::Keep => entries.push(IndexedPack { time: None, ..entry }),
            Fate::Repack => entries.push(IndexedPack { time: Some(now), ..entry }),
            Fate::Marked(at) => entries.push(IndexedPack { time: Some(at), ..entry }),
            Fate::Delete => {}
        }
    }
    write_index(session, entries)?;
    for file in files.iter().filter(|file| file.is_outdated) {
        session.store.remove(Name { kind: Kind::Index, id: file.id })?;
    }
    failure.map_or(Ok(()), Err)
}

/// The packs in the order of `sizes`. Of several entries for a pack, one that is not marked counts.
fn read_index(session: &Session, files: &[(Id, u64)], sizes: &[(Id, u64)]) -> Result<(Vec<Pack>, Vec<Listed>), Error> {
    let contents = session.in_parallel(files, |&(id, _), _| {
        let content = session.read::<IndexFile>(Name { kind: Kind::Index, id })?;
        Ok((id, content.ok_or_else(|| session.damaged("its index files vanish while they are read"))?))
    })?;
    let numbers: HashMap<Id, usize> = sizes.iter().map(|(id, _)| *id).zip(0..).collect();
    let unindexed =
        |&(id, _): &(Id, u64)| Pack { entry: IndexedPack::new(id, Vec::new()), file: None, is_marked: false };
    let (mut packs, mut listed) = (Vec::from_iter(sizes.iter().map(unindexed)), Vec::<Listed>::new());
    for (file, (id, content)) in contents.into_iter().enumerate() {
        listed.push(Listed { id, blobs: 0, is_outdated: false });
        let marked = content.packs_to_delete.into_iter().map(|entry| (entry, true));
        for (entry, is_marked) in content.packs.into_iter().map(|entry| (entry, false)).chain(marked) {
            listed[file].blobs += entry.blobs.len();
            let pack = numbers.get(&entry.id).map(|number| &mut packs[*number]);
            let dropped = match pack.filter(|known| known.file.is_none() || (known.is_marked && !is_marked)) {
                Some(known) => std::mem::replace(known, Pack { entry, file: Some(file), is_marked }).file,
                None => Some(file),
            };
            dropped.into_iter().for_each(|file| listed[file].is_outdated = true);
        }
    }
    Ok((packs, listed))
}

/// Has one copy of each blob. It is in a marked pack only if there is no other.
fn index_of(packs: &[Pack], sizes: Vec<(Id, u64)>) -> Index {
    let mut index = Index { packs: sizes, data: Vec::new(), trees: Vec::new() };
    for (pack, number) in packs.iter().zip(0..) {
        for (kind, location) in pack.entry.locations(number, index.packs[number as usize].1) {
            if kind == BlobKind::Data { &mut index.data } else { &mut index.trees }.push(location);
        }
    }
    for blobs in [&mut index.data, &mut index.trees] {
        blobs.sort_unstable_by_key(|blob| (blob.id, packs[blob.pack as usize].is_marked, blob.pack));
        blobs.dedup_by_key(|blob| blob.id);
    }
    index
}

fn find_needed(session: &Session, index: &Index, mut pending: Vec<Id>) -> Result<Needed, Error> {
    let (mut needed, mut seen) = (vec![Vec::new(); index.packs.len()], HashSet::new());
    let mut is_new = |kind, id: Id| {
        let blob =
            index.find(kind, &id).ok_or_else(|| session.damaged(format!("the pack with blob {id} is missing")))?;
        let is_new = seen.insert(std::ptr::from_ref(blob));
        needed[blob.pack as usize].extend(is_new.then_some((kind, *blob)));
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

fn usage(Pack { entry, is_marked, .. }: &Pack, needed: &[(BlobKind, Location)]) -> Usage {
    let all: u64 = entry.blobs.iter().map(|blob| u64::from(blob.length)).sum();
    let used = needed.iter().map(|(_, blob)| u64::from(blob.length)).sum();
    let kind = entry.blobs.first().map_or(BlobKind::Data, |blob| blob.kind);
    Usage { kind, used, unused: all - used, blobs: entry.blobs.len(), marked_at: entry.time.filter(|_| *is_marked) }
}

/// Reads the copies that stay of the blobs in expired packs. If one is damaged, its other copies stay too; returns why.
fn keep_last_copies(
    session: &Session,
    packs: &[Pack],
    needed: &Needed,
    fates: &mut [Fate],
) -> Result<Option<Error>, Error> {
    let expired = packs.iter().zip(&*fates).filter(|(_, fate)| **fate == Fate::Delete);
    let leaving: HashSet<Id> = expired.flat_map(|(pack, _)| &pack.entry.blobs).map(|blob| blob.id).collect();
    let (mut unpacker, mut damaged, mut damage) = (Unpacker::new(session), HashSet::new(), None);
    for (pack, needed) in packs.iter().zip(needed) {
        let copies = || needed.iter().map(|(_, blob)| blob).filter(|blob| leaving.contains(&blob.id));
        let Some(end) = copies().map(Location::end).max() else { continue };
        let bytes = session.read_pack(pack.entry.id, 0, end)?;
        for blob in copies() {
            if let Err(error) = unpacker.unpack(pack.entry.id, 0, &bytes, blob) {
                damaged.insert(blob.id);
                damage = Some(error);
            }
        }
    }
    for (pack, fate) in packs.iter().zip(fates).filter(|(_, fate)| **fate == Fate::Delete) {
        if pack.entry.blobs.iter().any(|blob| damaged.contains(&blob.id)) {
            *fate = pack.entry.time.map_or(Fate::Keep, Fate::Marked);
        }
    }
    Ok(damage)
}

/// Copies these blobs of these packs to new ones, which are added to `written`. A damaged pack is kept as it is.
fn repack<'a>(
    session: &Session,
    packs: impl Iterator<Item = (Id, &'a [(BlobKind, Location)], &'a mut Fate)>,
    written: &mut Vec<IndexedPack>,
    damage: &mut Option<Error>,
) -> Result<(), Error> {
    let mut unpacker = Unpacker::new(session);
    let mut store = |builder: PackBuilder| {
        let (content, blobs) = builder.finish(&session.cipher);
        session.put(Kind::Pack, content.into()).map(|id| written.push(IndexedPack::new(id, blobs)))
    };
    let (mut data, mut trees) = (PackBuilder::default(), PackBuilder::default());
    for (id, needed, fate) in packs {
        let bytes = session.read_pack(id, 0, needed.iter().map(|(_, blob)| blob.end()).max().unwrap_or_default())?;
        if let Err(error) = needed.iter().try_for_each(|(_, blob)| unpacker.unpack(id, 0, &bytes, blob).map(drop)) {
            (*fate, *damage) = (Fate::Keep, Some(error));
            continue;
        }
        for (kind, blob) in needed {
            let builder = if *kind == BlobKind::Data { &mut data } else { &mut trees };
            builder.add_sealed(*kind, blob, &bytes[blob.offset as usize..blob.end() as usize]);
            if builder.is_full(plan::pack_size(*kind)) {
                store(take(builder))?;
            }
        }
    }
    [data, trees].into_iter().filter(|builder| !builder.is_empty()).try_for_each(store)
}

/// Entries with a time are marked.
fn write_index(session: &Session, entries: Vec<IndexedPack>) -> Result<(), Error> {
    let (mut file, mut blobs, mut entries) = (IndexFile::default(), 0, entries.into_iter().peekable());
    while let Some(entry) = entries.next() {
        blobs += entry.blobs.len();
        if entry.time.is_some() { &mut file.packs_to_delete } else { &mut file.packs }.push(entry);
        if blobs >= INDEX_BLOBS || entries.peek().is_none() {
            session.write(Kind::Index, &take(&mut file))?;
            blobs = 0;
        }
    }
    Ok(())
}
