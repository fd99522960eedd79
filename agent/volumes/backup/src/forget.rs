//! Removes old backups, and then the data that only they used.

use skep_proto::model::repository::Retention;

use crate::error::printable;
use crate::format::Id;
use crate::prune::prune;
use crate::session::Session;
use crate::store::{Kind, Name};
use crate::{Error, retention};

pub fn forget(session: &Session, retention: &Retention, lineage: &str) -> Result<(), Error> {
    let backups: Vec<_> = session.backups()?.into_iter().map(|(backup, _)| backup).collect();
    for id in retention::expired(retention, lineage, &backups).iter().filter_map(|backup| Id::parse(&backup.id)) {
        session.store.remove(Name { kind: Kind::Snapshot, id })?;
    }
    // Also if none has expired: an earlier run may have marked packs, and a failed backup leaves some.
    prune(session, jiff::Timestamp::now())
}

pub fn remove(session: &Session, backup: &str) -> Result<(), Error> {
    let missing = || Error::NoBackup { repository: session.shown(), backup: printable(backup) };
    let name = Name { kind: Kind::Snapshot, id: Id::parse(backup).ok_or_else(missing)? };
    session.store.get(name, None)?.ok_or_else(missing)?;
    session.store.remove(name)?;
    // Another damaged backup prevents it, and a later run makes up for it.
    prune(session, jiff::Timestamp::now()).or_else(|error| if error.is_damaged() { Ok(()) } else { Err(error) })
}
