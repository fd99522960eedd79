//! Replaces a backup target with a target that has another password. The new target takes over the name, so schedules
//! use it. The old target, with the earlier backups, is renamed.

use skep_proto::model::backup::{BackupHistory, BackupTarget, Place};
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::repository::Bucket;
use skep_proto::model::stack::points::Points;
use skep_proto::model::{Cluster, Document};

use super::ProtectionError;
use super::targets::{find, is_same_place, put};
use crate::store::{Change, Group, State};

/// # Errors
/// If the target `name` does not exist, the name `retired` is taken, or a backup or restore is in progress.
pub fn check_successor(state: &State, name: &str, retired: &str) -> Result<(), ProtectionError> {
    if let Ok(known) = find(state, retired) {
        return Err(ProtectionError::Invalid(format!(
            "the target {retired} exists, at {}: give --retire-as another name, or, if an interrupted command has \
             left the new location under the name {retired}, run `skep backup-target rm {retired}` first",
            known.summary().url
        )));
    }
    find(state, name).and(check_idle(state))
}

/// # Errors
/// If a target has the same place or password. The key of a repository cannot change, so new keys need new repositories.
pub fn check_apart(state: &State, new: &BackupTarget) -> Result<(), ProtectionError> {
    let mut all = state.cluster().into_iter().flat_map(|cluster| &cluster.backup_targets);
    match all.find(|known| is_same_place(&known.place, &new.place) || known.password == new.password) {
        Some(known) => Err(ProtectionError::Invalid(format!(
            "the target {} already has that place or password: a new password needs another prefix or folder",
            known.name
        ))),
        None => Ok(()),
    }
}

/// Exchanges the names of two targets. If they are in the same bucket, both use the successor's keys.
///
/// # Errors
/// If one of the targets was removed, or a backup or restore is in progress.
pub fn retire(state: &State, name: &str, successor: &str) -> Result<Group, ProtectionError> {
    check_idle(state)?;
    let mut old = find(state, name)?.clone();
    let mut new = find(state, successor)?.clone();
    std::mem::swap(&mut old.name, &mut new.name);
    if let (Place::Bucket(before), Place::Bucket(now)) = (&mut old.place, &new.place)
        && (&before.endpoint, &before.name) == (&now.endpoint, &now.name)
    {
        *before = Bucket { prefix: before.prefix.clone(), ..now.clone() };
    }
    let mut cluster = Cluster::clone(state.cluster().ok_or(ProtectionError::NoTarget)?);
    cluster.backup_targets.retain(|known| known.name != old.name && known.name != new.name);
    if let Some(backups) = &mut cluster.state_backups {
        follow(&mut backups.history, name, successor);
    }
    let mut changes = vec![Change::update(&put(&put(&cluster, &old)?, &new)?)];
    for mut volume in state.volumes().values().map(|volume| (**volume).clone()) {
        if volume.backups.as_mut().is_some_and(|history| follow(history, name, successor)) {
            changes.push(Change::update(&volume));
        }
    }
    for (stored, mut points) in all_points(state) {
        follow(&mut points.history, name, successor);
        points
            .garbage
            .iter_mut()
            .filter(|one| one.target == name)
            .for_each(|one| successor.clone_into(&mut one.target));
        changes.push(Change::update(&Document { content: points.content(), ..stored.clone() }));
    }
    Ok(changes.into())
}

/// If the last backup is in the target that is being retired, points it to that target's new name. Returns whether it
/// did.
fn follow(history: &mut BackupHistory, name: &str, retired: &str) -> bool {
    let usual = history.usual_target().unwrap_or_default().to_owned();
    let Some(last) = history.last.as_mut().filter(|last| last.target == name) else { return false };
    last.target = retired.to_owned();
    history.target = usual;
    true
}

pub(super) fn all_points(state: &State) -> impl Iterator<Item = (&Document, Points)> {
    state
        .documents()
        .named_with_prefix(Kind::Points.resource())
        .filter_map(|stored| Some((&**stored, stored.read().ok()?)))
}

/// Refuses while a backup or restore is in progress, because its parts would end up in two places.
fn check_idle(state: &State) -> Result<(), ProtectionError> {
    if all_points(state).any(|(_, points)| points.running().is_some())
        || state.volumes().values().any(|volume| volume.backup_run.is_some() || volume.recovery.is_some())
    {
        return Err(ProtectionError::Invalid("a backup or restore is in progress: try again when it has ended".into()));
    }
    Ok(())
}
