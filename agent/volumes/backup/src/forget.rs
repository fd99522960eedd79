//! Removes old backups, and then the data that only they used.

use skep_proto::model::repository::Retention;

use crate::format::Id;
use crate::session::Session;
use crate::store::{Kind, Name};
use crate::{Error, retention, rustic};

pub fn forget(session: &Session, retention: &Retention) -> Result<(), Error> {
    let backups: Vec<_> = session.backups()?.into_iter().map(|(backup, _)| backup).collect();
    for id in retention::expired(retention, &backups).iter().filter_map(|backup| Id::parse(&backup.id)) {
        session.store.remove(Name { kind: Kind::Snapshot, id })?;
    }
    // Also if none has expired: an earlier run may have marked packs, and a failed backup leaves some.
    rustic::prune(session, rustic::GRACE_HOURS)
}
