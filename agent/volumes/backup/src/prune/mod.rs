//! Frees the space of blobs that no snapshot needs.
//!
//! It may be interrupted anywhere: new packs are written before the index files that name them, and those before the
//! old ones are removed. Nothing changes if a snapshot cannot be read whole.

mod copies;
mod plan;
mod survey;

use jiff::Timestamp;

use self::plan::Fate;
pub use self::plan::GRACE;
use self::survey::{File, Pack, Survey};
use crate::Error;
use crate::backups::Snapshots;
use crate::format::{INDEX_BLOBS, Index, IndexFile, IndexedPack, Notes};
use crate::lock::Lock;
use crate::session::Session;
use crate::store::{Kind, Name};

/// Which unused packs are deleted without the grace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Haste {
    None,
    /// All, if no snapshot is left: no later prune may come.
    IfEmpty,
    /// So many, because the store is too full for the file that would mark them.
    MakeRoom(usize),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Pruned {
    Done,
    /// The index could not be written. `spare` packs are left for [`Haste::MakeRoom`].
    NoRoom {
        error: Error,
        spare: usize,
    },
}

/// Whether earlier jobs have left packs to delete, to mark or to replace, or an index file is damaged.
pub fn is_due(session: &Session, index: &Index) -> bool {
    let seen = session.seen();
    index.unused_since.is_some_and(|at| session.clock.now().duration_since(at) >= GRACE)
        || !seen.damaged_index.is_empty()
        || index.packs.iter().any(|pack| !pack.is_marked && seen.damaged.contains(&pack.id))
}

pub fn prune(session: &Session, lock: &Lock, haste: Haste) -> Result<Pruned, Error> {
    let mut snapshots = Snapshots::load(session)?;
    let pruned = prune_once(session, lock, &mut snapshots, haste)?;
    // A backup without a lock has ended meanwhile, and may need packs that are marked now.
    if snapshots.update(session)? { prune_once(session, lock, &mut snapshots, Haste::None) } else { Ok(pruned) }
}

fn prune_once(session: &Session, lock: &Lock, snapshots: &mut Snapshots, haste: Haste) -> Result<Pruned, Error> {
    let survey = Survey::take(session, snapshots)?;
    let now = session.clock.now();
    let usage = survey.usage(session);
    let Survey { packs, mut files, needed } = survey;
    let mut fates = plan::plan(&usage, now);
    let mut spare = plan::spare(&usage, now);
    match haste {
        Haste::IfEmpty if snapshots.intact.is_empty() && lock.check_others() == Ok(true) => {
            fates.fill(Fate::Delete);
            files.iter_mut().for_each(|file| file.is_outdated = true);
        }
        Haste::MakeRoom(count) => {
            lock.check_others()?;
            spare.drain(..count.min(spare.len())).for_each(|pack| fates[pack] = Fate::Delete);
            cancel_repack(&mut fates);
        }
        Haste::None | Haste::IfEmpty => {}
    }
    let mut failure = copies::keep_last_copies(session, &packs, &needed, &mut fates)?;

    // First, because a full store takes no new file.
    let expired = packs.iter().zip(&fates).filter(|(_, fate)| **fate == Fate::Delete);
    session.in_parallel(&expired.into_iter().collect::<Vec<_>>(), |(pack, _), _| {
        lock.remove(Name { kind: Kind::Pack, id: pack.entry.id })
    })?;
    let mut entries = Vec::new();
    let due = packs.iter().zip(&needed).zip(&mut fates).filter(|(_, fate)| **fate == Fate::Repack);
    let due = due.map(|((pack, needed), fate)| copies::DuePack { id: pack.entry.id, needed: &needed[..], fate });
    if let Err(error) = copies::repack(session, due, &mut entries, &mut failure) {
        cancel_repack(&mut fates);
        failure = Some(error);
    }

    let staying = packs.iter().zip(&fates).filter(|(_, fate)| **fate != Fate::Delete).map(|(pack, _)| pack.entry.id);
    let damaged = staying.filter(|id| session.seen().damaged.contains(id)).collect();
    let notes = Notes { snapshots: snapshots.intact.keys().copied().collect(), damaged };
    entries.extend(changed_entries(packs, &fates, &mut files, now));
    files.retain(|file| file.is_outdated);
    if !(entries.is_empty() && files.is_empty()) {
        match IndexFile::write_all(session, entries, &notes) {
            Err(error @ Error::Full { .. }) => return Ok(Pruned::NoRoom { error, spare: spare.len() }),
            written => written?,
        }
    }
    files.iter().try_for_each(|file| lock.remove(Name { kind: Kind::Index, id: file.id }))?;
    failure.map_or(Ok(Pruned::Done), Err)
}

fn cancel_repack(fates: &mut [Fate]) {
    fates.iter_mut().filter(|fate| **fate == Fate::Repack).for_each(|fate| *fate = Fate::Keep);
}

/// Decides which index files are outdated, and returns the entries that replace them.
fn changed_entries(packs: Vec<Pack>, fates: &[Fate], files: &mut [File], now: Timestamp) -> Vec<IndexedPack> {
    for (pack, fate) in packs.iter().zip(fates) {
        let was = if pack.is_marked { pack.entry.time.map(Fate::Marked) } else { Some(Fate::Keep) };
        if let Some(file) = pack.file {
            files[file].is_outdated |= was != Some(*fate);
        }
    }
    // Each backup adds a small file.
    if files.iter().filter(|file| file.blobs < INDEX_BLOBS).count() > 1 {
        files.iter_mut().for_each(|file| file.is_outdated |= file.blobs < INDEX_BLOBS);
    }
    let mut entries = Vec::new();
    for (Pack { mut entry, file, size, .. }, fate) in packs.into_iter().zip(fates) {
        entry.size = entry.blobs.is_empty().then_some(size);
        match *fate {
            _ if file.is_some_and(|file| !files[file].is_outdated) => {}
            // The backup that has written it will index it.
            Fate::Keep if entry.blobs.is_empty() => {}
            Fate::Keep => entries.push(IndexedPack { time: None, ..entry }),
            Fate::Repack => entries.push(IndexedPack { time: Some(now), ..entry }),
            Fate::Marked(at) => entries.push(IndexedPack { time: Some(at), ..entry }),
            Fate::Delete => {}
        }
    }
    entries
}
