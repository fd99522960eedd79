//! Finds the snapshots of a repository, also those that a listing lacks.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::repository::{Backup, Catalog, DamagedBackup};

use crate::Error;
use crate::format::{Id, Snapshot};
use crate::session::Session;
use crate::store::{Kind, Name};

#[derive(Default)]
pub struct Snapshots {
    /// Also those that skep did not write.
    pub intact: BTreeMap<Id, Snapshot>,
    pub damaged: BTreeMap<Id, Error>,
    asked: BTreeSet<Id>,
}

impl Snapshots {
    pub fn load(session: &Session) -> Result<Self, Error> {
        let mut snapshots = Self::default();
        snapshots.update(session)?;
        Ok(snapshots)
    }

    /// Lists again, and reads the new ones and their parents. Returns whether there were any.
    pub fn update(&mut self, session: &Session) -> Result<bool, Error> {
        let before = self.intact.len() + self.damaged.len();
        let mut pending: Vec<_> = session.candidates(Kind::Snapshot)?.into_iter().collect();
        while !pending.is_empty() {
            pending.retain(|id| self.asked.insert(*id));
            let read = session.in_parallel(&std::mem::take(&mut pending), |&id, _| {
                match session.read::<Snapshot>(Name { kind: Kind::Snapshot, id }) {
                    Err(error) if !error.is_damaged() => Err(error),
                    read => Ok((id, read)),
                }
            })?;
            for (id, snapshot) in read {
                match snapshot {
                    Ok(Some(snapshot)) => {
                        pending.extend(snapshot.predecessors());
                        self.intact.insert(id, snapshot);
                    }
                    Ok(None) => {}
                    Err(error) => _ = self.damaged.insert(id, error),
                }
            }
        }
        session.seen().expect_snapshots(self.intact.keys().copied());
        Ok(self.intact.len() + self.damaged.len() > before)
    }

    pub fn check_intact(&self) -> Result<(), Error> {
        self.damaged.values().next().cloned().map_or(Ok(()), Err)
    }

    /// Those that skep wrote, each with its root tree, from the oldest to the latest.
    pub fn backups(&self) -> Vec<(Backup, Id)> {
        let backups = self.intact.iter().filter_map(|(id, snapshot)| Some((snapshot.backup(*id)?, snapshot.tree)));
        let mut backups: Vec<_> = backups.into_iter().collect();
        backups.sort_by_key(|(backup, _)| (backup.sequence, backup.at));
        backups
    }

    /// The times of files do not order a damaged backup, because a copy of the repository has other ones.
    pub fn catalog(&self) -> Catalog {
        let describe = |damaged: &Id| {
            let later = self.intact.iter().filter(|(_, snapshot)| snapshot.predecessors().any(|id| id == *damaged));
            let before = later.filter_map(|(id, snapshot)| Some(snapshot.backup(*id)?.sequence)).min();
            DamagedBackup { id: damaged.to_string(), before }
        };
        let backups = self.backups().into_iter().map(|(backup, _)| backup).collect();
        Catalog { backups, damaged: self.damaged.keys().map(describe).collect() }
    }
}

/// The backup with this whole id, and its root tree.
pub fn find(session: &Session, backup: &str) -> Result<(Backup, Id), Error> {
    let missing =
        || Error::NoBackup { repository: session.shown(), backup: skep_mirror::tree::shown(backup.as_bytes()) };
    let id = Id::parse(backup).ok_or_else(missing)?;
    let snapshot: Snapshot = session.read(Name { kind: Kind::Snapshot, id })?.ok_or_else(missing)?;
    Ok((snapshot.backup(id).ok_or_else(missing)?, snapshot.tree))
}
