//! Begins restores: at an operator's request, and of new volumes whose labels name a backup.

use rand::Rng;
use skep_proto::model::backup::{RepositoryAccess, repository_of};
use skep_proto::model::protection::{Protection, RestoreSource, is_name};
use skep_proto::model::recovery::{Origin, Recovery, RecoveryRequest};
use skep_proto::model::transfer::MovePhase;
use skep_proto::model::{ClusterVolume, Node, NodeId, Service, ServiceMode, Timestamp, VolumeId};

use super::recovery::RecoveryStep;
use super::{ProtectionError, Round, check_node, failover, labels, recovery, targets, working_owner};
use crate::placement::mounts;
use crate::placement::targets::Targets;
use crate::reconcile::Env;
use crate::store::{Change, Group, ServiceRef, State};
use crate::volumes::epochs::Epochs;
use crate::volumes::group::{VolumeGroup, is_lost};
use crate::volumes::moves::request::{self as moves, MoveError};
use crate::volumes::recorder::new_record;

/// The repository of a backup; `None` for a snapshot.
pub(super) fn repository(state: &State, origin: &Origin) -> Result<Option<RepositoryAccess>, ProtectionError> {
    let access = || targets::access(state, &origin.target, &repository_of(&origin.volume));
    (!origin.target.is_empty()).then(access).transpose()
}

pub(super) fn request(
    state: &State,
    name: &str,
    request: &RecoveryRequest,
    node: Option<&Node>,
    env: &mut Env<'_>,
) -> Result<Group, ProtectionError> {
    begin(state, &record_for(state, name, request, node, env.rng)?, request, node, None, env.now)
}

/// Returns the record of the volume to restore, or a new record if no node has the volume.
pub(super) fn record_for(
    state: &State,
    name: &str,
    request: &RecoveryRequest,
    node: Option<&Node>,
    rng: &mut dyn Rng,
) -> Result<ClusterVolume, ProtectionError> {
    let origin = request.origin.clone().unwrap_or_default();
    let is_latest = origin.name.is_empty() && !origin.target.is_empty();
    if !(is_name(name) && name.len() > 1 && is_name(&origin.volume) && (is_latest || is_name(&origin.name))) {
        let text = "names of volumes and snapshots may have letters, digits and _.- only, and a volume's name needs \
         at least two characters";
        return Err(ProtectionError::Invalid(text.into()));
    }
    repository(state, &origin)?;
    Ok(match moves::find(state, name, None, rng) {
        Err(MoveError::Unknown(_)) => {
            let node = node.map_or_else(|| any_node(state, &mut Targets::new(state, state.now()), &[]), Ok)?;
            new_record(VolumeId::random(rng), name, node)
        }
        Err(MoveError::SeveralCopies { .. }) if node.is_some() => moves::find(state, name, node, rng)?,
        found => found?,
    })
}

pub(super) fn begin(
    state: &State,
    record: &ClusterVolume,
    request: &RecoveryRequest,
    node: Option<&Node>,
    held_for: Option<String>,
    now: Timestamp,
) -> Result<Group, ProtectionError> {
    let is_moving = record.moving.as_ref().is_some_and(|moving| moving.phase != MovePhase::Waiting);
    // A restore may replace a recovery that would wait forever: an automatic failover whose standbys are lost too, or a
    // restore whose node is lost in the last phase.
    let is_off = |node| request.node_is_off && state.nodes().get(node).is_some_and(|node| is_lost(node));
    let is_given_up = |recovery: &Recovery| recovery.origin.is_some() && recovery.to.is_some_and(is_off);
    let waiting =
        record.recovery.as_ref().filter(|recovery| (!recovery.requested && !recovery.is_last) || is_given_up(recovery));
    let is_recovering = record.recovery.is_some() && waiting.is_none();
    if is_moving || is_recovering || (record.moving.is_some() && !failover::may_run(state, record)) {
        return Err(ProtectionError::Busy(record.name().to_owned()));
    }
    let to = destination(state, record, request, node)?;
    let recovery = Recovery { to: Some(to), held_for, ..recovery::requested(record, request, now) };
    let epoch = Epochs::of(state).next();
    let records = waiting.map_or_else(|| vec![record], |waiting| recovery::members(state, waiting));
    Ok(VolumeGroup { state, records }.change(|member| {
        recovery::take(state, member, &RecoveryStep::Fail("a restore has taken its place".into()), epoch, now);
        if member.id == record.id {
            recovery::begin(member, &recovery, epoch);
        }
    }))
}

/// Chooses the node for a restore. It is the volume's own node, unless that node lacks the volume or is off.
fn destination(
    state: &State,
    record: &ClusterVolume,
    request: &RecoveryRequest,
    asked: Option<&Node>,
) -> Result<NodeId, ProtectionError> {
    let volume = record.name().to_owned();
    let node = record.owner_name.clone();
    let group = VolumeGroup::of(state, record);
    let may_run = failover::may_run(state, record);
    if may_run && !request.node_is_off {
        return Err(ProtectionError::MayRun { volume, node });
    }
    // The other volumes of its tasks may have been restored already.
    let with_others = || {
        let others = group.services().flat_map(|service| {
            let slots = record.users.iter().filter(|user| user.service == service.spec.annotations.name);
            slots.flat_map(|user| mounts::of_slot(&service.spec.task, service, user.slot))
        });
        home_of(state, others.map(|other| other.name).filter(|other| *other != volume))
    };
    let owner = if may_run { None } else { state.nodes().get(record.owner).map(|owner| &**owner) };
    let to = match asked.or(owner) {
        Some(to) => to,
        None => {
            with_others().map_or_else(|| any_node(state, &mut Targets::new(state, state.now()), &group.tasks()), Ok)?
        }
    };
    check_node(to)?;
    if to.id != record.owner {
        if working_owner(state, record).is_some() {
            return Err(ProtectionError::Invalid(format!(
                "the volume {volume} is on node {node}, not on {}: move it first, or restore under another name with --as",
                to.description.hostname
            )));
        }
        VolumeGroup { state, records: vec![record] }.check_not_owned(to)?;
    }
    Ok(to.id)
}

/// The ready node that has one of these volumes, or is getting it.
fn home_of(state: &State, names: impl Iterator<Item = String>) -> Option<&Node> {
    let records = names.flat_map(|name| state.volumes_named(&name));
    let homes = records.map(|record| record.recovery.as_ref().and_then(|recovery| recovery.to).unwrap_or(record.owner));
    homes.filter_map(|node| state.nodes().get(node)).map(|node| &**node).find(|node| check_node(node).is_ok())
}

fn any_node<'a>(state: &'a State, targets: &mut Targets<'_>, tasks: &[ServiceRef]) -> Result<&'a Node, MoveError> {
    let able: Vec<NodeId> =
        state.nodes().values().filter(|node| check_node(node).is_ok()).map(|node| node.id).collect();
    let best = targets.best(&able, tasks).map_err(MoveError::Unfit)?;
    state.nodes().get(best).map(|node| &**node).ok_or(MoveError::NoOtherNode)
}

/// Begins to restore a volume that a service names with `skep.restore-from`, and that no node has. Each round begins
/// one restore, so that the next round sees which node it has chosen.
pub(super) fn fill_new_volumes(round: &mut Round<'_>, rng: &mut dyn Rng) {
    let services = round.state.services().iter();
    let mut asking = services.filter(|(_, service)| !service.pending_delete && labels::has_any(&service.spec));
    let change =
        asking.find_map(|(reference, service)| {
            let (ServiceMode::Replicated { replicas: slots }
            | ServiceMode::ReplicatedJob { total_completions: slots, .. }) = service.spec.mode
            else {
                return None;
            };
            (1..=u32::try_from(slots).ok()?).find_map(|slot| first_missing(round, reference, service, slot, rng))
        });
    round.plan.groups.extend(change.map(Group::of));
}

fn first_missing(
    round: &mut Round<'_>,
    reference: ServiceRef,
    service: &Service,
    slot: u32,
    rng: &mut dyn Rng,
) -> Option<Change> {
    let state = round.state;
    let volumes = mounts::of_slot(&service.spec.task, service, slot);
    let (name, RestoreSource { target, volume }) = volumes.iter().find_map(|volume| {
        let from = Protection::of(&volume.labels).restore_from?;
        // A corrected label must not wait until the failure is forgotten.
        let is_outdated = |record: &&std::sync::Arc<ClusterVolume>| {
            let failure = record.recovery_failure.as_ref().filter(|failure| failure.to == Some(record.owner));
            failure.is_some_and(|failure| failure.requested && failure.at < service.meta.updated_at)
                && !round.changed.contains(&record.id)
        };
        let is_new = state.volumes_named(&volume.name).iter().all(|record| is_outdated(&record))
            && !state.nodes().values().any(|node| node.description.has_volume(&volume.name));
        is_new.then_some((&volume.name, from))
    })?;
    let node = home_of(state, volumes.iter().map(|volume| volume.name.clone()));
    let node = node.or_else(|| any_node(state, round.targets(), &[reference]).ok())?;
    let failed = state.volumes_named(name).first().map(|record| ClusterVolume::clone(record));
    let exists = failed.is_some();
    let mut record = failed.unwrap_or_else(|| new_record(VolumeId::random(rng), name, node));
    let origin = Some(Origin { volume, target, name: String::new() });
    // It is marked as requested, so that a failure is cleared after a while, and the restore is tried again.
    let recovery =
        Recovery { origin, to: Some(record.owner), requested: true, ..recovery::automatic(&record, round.now) };
    recovery::begin(&mut record, &recovery, round.epochs.next());
    Some(if exists { Change::update(&record) } else { Change::create(&record) })
}
