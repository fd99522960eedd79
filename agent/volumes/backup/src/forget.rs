//! Removes old backups, and then the data that only they used.

use skep_proto::model::protection::retention;
use skep_proto::model::repository::{Backup, Removal, Retention};

use crate::Error;
use crate::backups::Snapshots;
use crate::check::read_back;
use crate::error::printable;
use crate::format::Id;
use crate::lock::{self, Lock, Purpose};
use crate::prune::{Haste, Pruned, prune};
use crate::session::Session;
use crate::store::{Kind, Name};

/// `saved` is the backup that this job has made and read back. Without one, the latest of the lineage is read first.
pub fn forget(session: &Session, retention: &Retention, lineage: &str, saved: Option<&Backup>) -> Result<(), Error> {
    // It prunes also if none has expired: an earlier run may have marked packs, and a failed backup leaves some.
    remove_and_prune(session, Haste::None, |lock| {
        let backups = Snapshots::load(session)?.catalog().backups;
        if let (None, Some(latest)) = (saved, backups.iter().rfind(|backup| backup.lineage == lineage)) {
            read_back(session, &latest.id)?;
        }
        let expired = retention::expired(retention, lineage, &backups).into_iter();
        // A later one is of another job, which may not have read it back yet.
        let expired = expired.filter(|backup| saved.is_none_or(|saved| backup.sequence < saved.sequence));
        expired
            .filter_map(|backup| Id::parse(&backup.id))
            .try_for_each(|id| lock.remove(Name { kind: Kind::Snapshot, id }))
    })
}

pub fn remove(session: &Session, Removal { id, latest }: &Removal) -> Result<(), Error> {
    let missing = || Error::NoBackup { repository: session.shown(), backup: printable(id) };
    let name = Name { kind: Kind::Snapshot, id: Id::parse(id).ok_or_else(missing)? };
    session.store.get(name, None)?.ok_or_else(missing)?;
    session.seen().expect_snapshots(Id::parse(latest).into_iter().chain([name.id]));
    let removed = remove_and_prune(session, Haste::IfEmpty, |lock| {
        // While it still names its parent.
        Snapshots::load(session)?;
        lock.remove(name)
    });
    // Another damaged backup prevents the prune, and a later run makes up for it.
    removed.or_else(|error| if error.is_damaged() { Ok(()) } else { Err(error) })
}

/// Some keys may delete only locks. Each prune with them would add a copy of the index.
pub fn check_may_delete(session: &Session) -> Result<(), Error> {
    session.store.remove(Name { kind: Kind::Index, id: Id::default() })
}

fn remove_and_prune(
    session: &Session,
    haste: Haste,
    remove: impl FnOnce(&Lock) -> Result<(), Error>,
) -> Result<(), Error> {
    check_may_delete(session)?;
    let mut pruned = lock::hold(session, Purpose::Delete, |lock| {
        remove(lock)?;
        if haste == Haste::IfEmpty && !lock.is_written() {
            // Deleting at once needs a lock, for which the removal may have made room.
            return lock::hold(session, Purpose::Delete, |lock| prune(session, lock, haste));
        }
        prune(session, lock, haste)
    })?;
    // As few packs as possible go without their grace. Each round tries to lock again, which needs room too.
    let mut packs = 1;
    while let Pruned::NoRoom { error, spare } = pruned {
        if spare == 0 || packs > u32::MAX as usize {
            return Err(error);
        }
        pruned = lock::hold(session, Purpose::Delete, |lock| prune(session, lock, Haste::MakeRoom(packs)))?;
        packs *= 4;
    }
    Ok(())
}
