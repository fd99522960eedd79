//! Checks the structure of all backups, and reads a part of the packs.

use super::trees::TreeCheck;
use crate::backups::Snapshots;
use crate::format::{Id, Index, Location, StoredPack};
use crate::session::Session;
use crate::store::{Kind, MAX_FILE, Name};
use crate::{Error, Progress};

/// A damaged pack is an error when it is found, and from then on while a backup needs a blob that was lost with it.
pub fn verify(session: &Session, part: u32, parts: u32, progress: &Progress) -> Result<(), Error> {
    if part >= parts {
        return Err(Error::invalid("part to verify", format!("{part} is not below the number of parts, {parts}")));
    }
    // Before the index, which then has the blobs of each of them.
    let snapshots = Snapshots::load(session)?;
    let mut found = None;
    Index::with(session, |index| {
        found = read_packs(session, index, part, parts, progress)?.or(found.take());
        let mut check = TreeCheck::new(session, index);
        snapshots.backups().iter().try_for_each(|(backup, tree)| check.walk(&backup.id, *tree))?;
        match check.unmark() {
            // skep reads marked packs, so the backups are intact.
            Err(Error::Denied { .. } | Error::Full { .. }) => Ok(()),
            result => result,
        }
    })?;
    found.map_or(Ok(()), Err)?;
    snapshots.check_intact()?;
    check_index_files(session)?;
    check_key_file(session)
}

/// Continues after a damaged pack, so that all of them become known. Returns the error of one.
fn read_packs(
    session: &Session,
    index: &Index,
    part: u32,
    parts: u32,
    progress: &Progress,
) -> Result<Option<Error>, Error> {
    let known = session.seen().damaged.clone();
    // By its id, so that a pack stays in its part while others come and go.
    let is_due = |blob: &&Location| {
        let pack = index.pack(blob);
        let [a, b, c, d, ..] = pack.id.0;
        u32::from_be_bytes([a, b, c, d]) % parts == part && !pack.is_marked && !known.contains(&pack.id)
    };
    let mut blobs: Vec<&Location> = index.data.iter().chain(&index.trees).filter(is_due).collect();
    blobs.sort_unstable();
    let packs: Vec<_> = blobs.chunk_by(|a, b| a.pack == b.pack).collect();
    progress.begin(packs.iter().map(|blobs| index.pack(blobs[0]).size).fold(0, u64::saturating_add));
    let checked = session.in_parallel(&packs, |blobs, unpacker| {
        let StoredPack { id, size, .. } = index.pack(blobs[0]);
        let bytes = session.read_pack(id, 0, size.min(MAX_FILE))?;
        progress.add(size);
        if Id::of(&bytes) != id {
            return Ok(Some(unpacker.mismatch(id)));
        }
        Ok(blobs.iter().find_map(|blob| unpacker.unpack(id, 0, &bytes, blob).err()))
    });
    Ok(checked?.into_iter().flatten().next())
}

/// skep reads the headers of packs in place of a damaged one, but the stock restic stops at it.
fn check_index_files(session: &Session) -> Result<(), Error> {
    let Some(id) = session.seen().damaged_index.first().copied() else { return Ok(()) };
    Err(session.damaged(format!("file {} cannot be decoded", Name { kind: Kind::Index, id })))
}

/// skep does not need one, but the stock restic does.
fn check_key_file(session: &Session) -> Result<(), Error> {
    for id in session.list(Kind::Key)?.into_keys() {
        if session.store.get(Name { kind: Kind::Key, id }, None)?.is_some_and(|file| Id::of(&file) == id) {
            return Ok(());
        }
    }
    Err(session.damaged("it has no intact key file"))
}
