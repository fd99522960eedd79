//! Backs up the parts of a stack's recovery point in one run, and restores them.

use rand::Rng;
use skep_proto::model::backup::{BackupHistory, BackupRun};
use skep_proto::model::recovery::{Recovery, RecoveryRequest};
use skep_proto::model::stack::points::{Points, folder_name};
use skep_proto::model::volume::StackPath;
use skep_proto::model::{ClusterVolume, Node, NodeId, VolumeId};

use super::recovery::{self, RecoveryStep};
use super::{ProtectionError, Round, backups, check_node, inheritance, labels, restore, restored, targets};
use crate::reconcile::Env;
use crate::store::{Change, Group, State};
use crate::volumes::epochs::Epochs;
use crate::volumes::group::VolumeGroup;
use crate::volumes::parts::{PartRestore, PointRun};
use crate::volumes::recorder::new_record;

/// Begins the backup of all parts, and returns the sequence number of the run.
///
/// # Errors
/// [`ProtectionError`].
pub fn save(state: &State, point: &PointRun, rng: &mut dyn Rng) -> Result<(Group, u64), ProtectionError> {
    restored::check_may_write(state)?;
    let mut records =
        point.volumes.iter().map(|name| labels::find_only(state, name, rng)).collect::<Result<Vec<_>, _>>()?;
    for (path, node) in &point.folders {
        records.push(folder(state, &point.stack, path, *node, rng)?);
    }
    for record in &records {
        backups::check_member(state, record)?;
        able_node(state, record.owner, record.name())?;
    }
    let group = VolumeGroup { state, records: records.iter().collect() };
    let sequence = Epochs::of(state).next();
    let run = BackupRun {
        sequence,
        target: targets::find(state, &point.target)?.name.clone(),
        requested: true,
        verification: None,
        hooks: backups::hooks(inheritance::services(state, &point.stack)),
        moment: backups::first_moment(&group.records),
        stack: Some(point.stack.clone()),
        live: point.live.clone(),
    };
    Ok((group.change(|record| backups::begin(state, record, &run)), sequence))
}

/// Begins to fetch the backup of one part. Returns `None` if that has begun already.
///
/// # Errors
/// [`ProtectionError`].
pub fn fetch(state: &State, part: &PartRestore, env: &mut Env<'_>) -> Result<Option<Group>, ProtectionError> {
    let is_it = |recovery: &Recovery| {
        recovery.held_for.is_some() && !recovery.is_last && recovery.origin.as_ref() == Some(&part.origin)
    };
    if state.volumes_named(&part.name).iter().any(|record| record.recovery.as_ref().is_some_and(is_it)) {
        return Ok(None);
    }
    let node = able_node(state, part.node, &part.name)?;
    let request = RecoveryRequest {
        origin: Some(part.origin.clone()),
        node_is_off: part.node_is_off,
        ..RecoveryRequest::default()
    };
    let mut record = match &part.folder {
        Some(path) => folder(state, &part.stack, path, part.node, env.rng)?,
        None => restore::record_for(state, &part.name, &request, Some(node), env.rng)?,
    };
    if record.settings.is_empty() {
        record.settings.clone_from(&part.settings);
    }
    restore::begin(state, &record, &request, Some(node), Some(part.stack.clone()), env.now).map(Some)
}

/// Begins to replace the data of the named parts with the fetched data. Returns `None` if that has begun already.
///
/// # Errors
/// If one of the restores has failed.
pub fn replace(state: &State, names: &[String]) -> Result<Option<Group>, ProtectionError> {
    let records = held(state, |record, _| names.iter().any(|name| name == record.name()));
    if records.is_empty() {
        return Ok(None);
    }
    if let Some(name) = names.iter().find(|name| records.iter().all(|record| record.name() != *name)) {
        return Err(ProtectionError::NoRecoveryToCancel(name.clone()));
    }
    let mark_as_last = |record: &mut ClusterVolume| {
        if let Some(recovery) = &mut record.recovery {
            recovery.is_last = true;
        }
    };
    Ok(Some(VolumeGroup { state, records }.change(mark_as_last)))
}

/// Keeps the record of a volume from showing a backup that is gone.
pub fn forget_backup(state: &State, id: &str) -> Option<Group> {
    let is_last = |history: &BackupHistory| history.last.as_ref().is_some_and(|last| last.id == id);
    let record = state.volumes().values().find(|record| record.backups.as_ref().is_some_and(is_last))?;
    let backups = record.backups.clone().map(|history| BackupHistory { last: None, ..history });
    Some(Group::of(Change::update(&ClusterVolume { backups, ..(**record).clone() })))
}

/// Ends the saving or the fetching of a stack's parts.
pub fn cancel(state: &State, stack: &str) -> Option<Group> {
    let all = state.volumes().values().map(|record| &**record);
    let saving: Vec<_> = all
        .filter(|record| record.backup_run.as_ref().is_some_and(|run| run.stack.as_deref() == Some(stack)))
        .collect();
    if !saving.is_empty() {
        return Some(VolumeGroup { state, records: saving }.change(|record| record.backup_run = None));
    }
    let records = held(state, |_, own| own == stack);
    let epoch = Epochs::of(state).next();
    let step = RecoveryStep::Fail("the restore of its stack has ended".into());
    (!records.is_empty()).then(|| {
        VolumeGroup { state, records }.change(|record| recovery::take(state, record, &step, epoch, state.now()))
    })
}

/// The records whose restore waits for a stack.
fn held(state: &State, is_wanted: impl Fn(&ClusterVolume, &str) -> bool) -> Vec<&ClusterVolume> {
    let waits = |record: &&ClusterVolume| {
        let recovery = record.recovery.as_ref().filter(|recovery| !recovery.is_last);
        recovery.and_then(|recovery| recovery.held_for.as_deref()).is_some_and(|stack| is_wanted(record, stack))
    };
    state.volumes().values().map(|record| &**record).filter(waits).collect()
}

fn able_node<'a>(state: &'a State, node: NodeId, part: &str) -> Result<&'a Node, ProtectionError> {
    let node = state
        .nodes()
        .get(node)
        .ok_or_else(|| ProtectionError::Invalid(format!("the node of {part} was removed from the cluster")))?;
    check_node(node)?;
    Ok(node)
}

/// Returns the record of a path on a node. If the path is now on another node, the record simply follows it, because no
/// data is moved.
fn folder(
    state: &State,
    stack: &str,
    path: &str,
    node: NodeId,
    rng: &mut dyn Rng,
) -> Result<ClusterVolume, ProtectionError> {
    let name = folder_name(stack, path);
    let new = new_record(VolumeId::random(rng), &name, able_node(state, node, path)?);
    // No node reports a path among its volumes, so it must not count as lost.
    let new = ClusterVolume {
        folder: Some(StackPath { stack: stack.to_owned(), path: path.to_owned() }),
        may_be_empty: true,
        ..new
    };
    match state.volumes_named(&name).first() {
        None => Ok(new),
        Some(known) if known.folder.is_none() => {
            Err(ProtectionError::Invalid(format!("the volume {name} has the name of the backups of {path}")))
        }
        Some(known) if known.owner == node => Ok(ClusterVolume::clone(known)),
        Some(known) => Ok(ClusterVolume { id: known.id, meta: known.meta, epoch: known.epoch, ..new }),
    }
}

/// Deletes the record of a path that its stack no longer mounts.
pub(super) fn forget_folder(round: &mut Round<'_>, record: &ClusterVolume) -> Option<()> {
    let StackPath { stack, path } = record.folder.as_ref()?;
    let mut paths = inheritance::services(round.state, stack)
        .flat_map(|service| service.spec.mounts())
        .filter_map(|mount| mount.host_path());
    let is_at_rest = !record.is_busy() && record.backup_run.is_none() && record.recovery_failure.is_none();
    // A restore removes the services for a moment.
    let points = || round.state.documents().named(&Points::path(stack));
    let is_restoring =
        || points().is_some_and(|stored| stored.read::<Points>().is_ok_and(|points| points.is_restoring()));
    (is_at_rest && !is_restoring() && !paths.any(|mounted| skep_proto::path::clean_absolute(mounted) == *path)).then(
        || {
            round.changed.insert(record.id);
            round.plan.groups.push(Group::of(Change::delete(record)));
        },
    )
}
