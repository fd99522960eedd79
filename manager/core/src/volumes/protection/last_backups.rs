//! The last backups that the managers have recorded in a target. A target that is added again may lack them.

use std::collections::BTreeSet;

use skep_proto::model::backup::{BackupHistory, STATE_REPOSITORY, repository_of};
use skep_proto::model::document::Stored;
use skep_proto::model::stack::points::REPOSITORY;
use skep_proto::model::{Cluster, ClusterVolume, Document};

use super::retirement::all_points;
use crate::store::{Change, Group, State};

#[derive(Debug, PartialEq, Eq)]
pub struct LastBackup {
    pub repository: String,
    pub id: String,
}

/// Returns each last backup in `target`.
pub fn in_target(state: &State, target: &str) -> Vec<LastBackup> {
    let last = |repository: &str, history: &BackupHistory| {
        let last = history.last.as_ref().filter(|last| last.target == target)?;
        Some(LastBackup { repository: repository.to_owned(), id: last.id.clone() })
    };
    let of_state = state.cluster().and_then(|cluster| last(STATE_REPOSITORY, &cluster.state_backups.as_ref()?.history));
    let of_volumes =
        state.volumes().values().filter_map(|record| last(&repository_of(record.name()), record.backups.as_ref()?));
    let of_stacks = all_points(state).filter_map(|(_, points)| last(REPOSITORY, &points.history));
    of_state.into_iter().chain(of_volumes).chain(of_stacks).collect()
}

/// Removes the records of these backups. Schedules keep their target.
pub fn forget(state: &State, ids: &BTreeSet<String>) -> Option<Group> {
    let clear = |history: &mut BackupHistory| {
        let Some(last) = history.last.take_if(|last| ids.contains(&last.id)) else { return false };
        if history.target.is_empty() {
            history.target = last.target;
        }
        true
    };
    let mut cluster = Cluster::clone(state.cluster()?);
    let mut changes = Vec::new();
    if cluster.state_backups.as_mut().is_some_and(|backups| clear(&mut backups.history)) {
        changes.push(Change::update(&cluster));
    }
    for record in state.volumes().values() {
        let mut record = ClusterVolume::clone(record);
        if record.backups.as_mut().is_some_and(clear) {
            changes.push(Change::update(&record));
        }
    }
    for (stored, mut points) in all_points(state) {
        if clear(&mut points.history) {
            changes.push(Change::update(&Document { content: points.content(), ..stored.clone() }));
        }
    }
    (!changes.is_empty()).then(|| changes.into())
}
