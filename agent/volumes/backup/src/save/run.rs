//! The steps of a `Save`: store, read back, remove old backups, read back again.

use skep_proto::model::repository::{Backup, Retention};

use crate::backups::Snapshots;
use crate::check::{read_back, read_back_new};
use crate::format::{Id, Index};
use crate::lock::{self, Lock, Purpose};
use crate::session::Session;
use crate::store::{Kind, Name};
use crate::{Error, Outcome, Progress, Save, forget, prune};

pub fn run(session: &Session, request: &Save, progress: &Progress) -> Result<Outcome, Error> {
    session.create()?;
    let (backup, is_prune_due) = lock::hold(session, Purpose::Save, |lock| store(session, lock, request, progress))?;
    let has_retention = request.keep != Retention::default() && !request.lineage.is_empty();
    let prunes = has_retention || (is_prune_due && forget::check_may_delete(session).is_ok());
    if !prunes {
        return Ok(Outcome::Saved(backup));
    }
    let forgotten = forget::forget(session, &request.keep, &request.lineage, Some(&backup));
    read_back(session, &backup.id)?;
    Ok(match forgotten {
        // A restore may take hours. The next run removes what this one leaves.
        Ok(()) | Err(Error::Locked { is_by_skep: true, .. }) => Outcome::Saved(backup),
        // Nobody has asked for this prune, and verifications report damage to other backups.
        Err(_) if !has_retention => Outcome::Saved(backup),
        Err(error) => Outcome::SavedOnly(backup, error),
    })
}

/// Also returns whether a prune has work left from earlier jobs.
fn store(session: &Session, lock: &Lock, request: &Save, progress: &Progress) -> Result<(Backup, bool), Error> {
    let earlier = Snapshots::load(session)?;
    if let Some((backup, _)) = earlier.backups().into_iter().rfind(|(backup, _)| backup.sequence == request.sequence) {
        return read_back(session, &backup.id).map(|()| (backup, false));
    }
    let index = Index::load(session)?;
    let backup = super::save(session, request, &earlier, &index, progress)?;
    let is_prune_due = prune::is_due(session, &index);
    // If our lock was lost or never written, a prune may be at work that has not seen the snapshot. Later ones see it.
    let checked = lock.wait_for_others().and_then(|()| read_back_new(session, &backup.id, index));
    if let (Err(_), Some(id)) = (&checked, Id::parse(&backup.id)) {
        // It must not pass for the latest backup. Where it has to stay, a restore of it checks every blob.
        _ = session.store.remove(Name { kind: Kind::Snapshot, id });
    }
    checked.map(|()| (backup, is_prune_due))
}
