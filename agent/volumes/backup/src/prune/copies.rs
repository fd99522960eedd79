//! The steps of a prune that read packs.

use std::collections::HashSet;
use std::mem::take;

use super::plan::{self, Fate};
use super::survey::{Needed, Pack};
use crate::Error;
use crate::format::{BlobKind, Id, IndexedPack, Location, PackBuilder, Unpacker};
use crate::session::Session;

/// Reads the copies that stay of the blobs in expired packs. If one is damaged, its other copies stay too; returns why.
pub fn keep_last_copies(
    session: &Session,
    packs: &[Pack],
    needed: &Needed,
    fates: &mut [Fate],
) -> Result<Option<Error>, Error> {
    let expired = packs.iter().zip(&*fates).filter(|(_, fate)| **fate == Fate::Delete);
    let leaving: HashSet<Id> = expired.flat_map(|(pack, _)| &pack.entry.blobs).map(|blob| blob.id).collect();
    let mut unpacker = Unpacker::new(session);
    let mut damaged = HashSet::new();
    let mut damage = None;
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

/// A pack whose needed blobs move to new packs.
pub struct DuePack<'a> {
    pub id: Id,
    pub needed: &'a [(BlobKind, Location)],
    pub fate: &'a mut Fate,
}

/// Copies these blobs of these packs to new ones, which are added to `written`. A damaged pack is kept as it is,
/// and is reported once: from then on verifications say which backups it harms.
pub fn repack<'a>(
    session: &Session,
    packs: impl Iterator<Item = DuePack<'a>>,
    written: &mut Vec<IndexedPack>,
    damage: &mut Option<Error>,
) -> Result<(), Error> {
    let mut unpacker = Unpacker::new(session);
    let mut store = |builder| session.write_pack(builder).map(|entry| written.push(entry));
    let mut data = PackBuilder::default();
    let mut trees = PackBuilder::default();
    for DuePack { id, needed, fate } in packs {
        let was_known = session.seen().damaged.contains(&id);
        let bytes = session.read_pack(id, 0, needed.iter().map(|(_, blob)| blob.end()).max().unwrap_or_default())?;
        if let Err(error) = needed.iter().try_for_each(|(_, blob)| unpacker.unpack(id, 0, &bytes, blob).map(drop)) {
            *fate = Fate::Keep;
            if !was_known {
                *damage = Some(error);
            }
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
