//! Begins backups and verifications of volumes, and records their results.

use rand::Rng;
use skep_proto::model::backup::{
    BackupHistory, BackupRequest, BackupRun, BackupTurn, Moment, VERIFIED_PARTS, Verification,
};
use skep_proto::model::protection::{Hooks, Protection};
use skep_proto::model::transfer::{TransferReport, TransferStage};
use skep_proto::model::{ClusterVolume, Service, Timestamp};
use skep_proto::text::clip;

use super::{ProtectionError, Round, check_node, inheritance, labels, restored, schedule, targets};
use crate::placement::eviction::is_stopping;
use crate::placement::location;
use crate::store::{Group, State};
use crate::volumes::epochs::Epochs;
use crate::volumes::group::{VolumeGroup, is_lost};
use crate::volumes::moves::request::MoveError;

/// Returns the name of the target for a volume's backups. An empty name stands for the cluster's only target.
pub fn target_of(state: &State, record: &ClusterVolume) -> String {
    let used = record.backups.as_ref().and_then(BackupHistory::usual_target);
    targets::usual(state, &record.protection().target, used).to_owned()
}

/// Remembers the target of a backup or a restore. A manual backup or restore does not change the target of a schedule.
pub(super) fn remember_target(state: &State, record: &mut ClusterVolume, used: &str) {
    let target = match targets::find(state, &target_of(state, record)) {
        Ok(scheduled) if !record.protection().schedule.is_empty() => scheduled.name.as_str(),
        _ => used,
    };
    target.clone_into(&mut record.backups.get_or_insert_default().target);
}

/// Begins or cancels a backup or a verification.
///
/// # Errors
/// [`ProtectionError`].
pub fn request(
    state: &State,
    name: &str,
    request: &BackupRequest,
    rng: &mut dyn Rng,
) -> Result<Group, ProtectionError> {
    let record = labels::find_only(state, name, rng)?;
    if request.cancel {
        let run = record.backup_run.as_ref().ok_or_else(|| ProtectionError::NoBackupToCancel(name.to_owned()))?;
        let group = VolumeGroup { state, records: members(state, run) };
        return Ok(group.change(|record| end(record, None, "it was cancelled", state.now())));
    }
    let target = if request.target.is_empty() { target_of(state, &record) } else { request.target.clone() };
    let verification = request.verify.then_some(Verification { part: 0, parts: 1 });
    let (records, run) = prepare(state, &record, &target, verification, Epochs::of(state).next())?;
    Ok(VolumeGroup { state, records }.change(|record| {
        if !request.verify {
            remember_target(state, record, &run.target);
        }
        record.backup_run = Some(BackupRun { requested: true, ..run.clone() });
    }))
}

/// Prepares a run, and returns it with its volumes. A backup includes the volumes that are used together with `record`
/// and have the same schedule and target.
fn prepare<'a>(
    state: &'a State,
    record: &'a ClusterVolume,
    target: &str,
    verification: Option<Verification>,
    sequence: u64,
) -> Result<(Vec<&'a ClusterVolume>, BackupRun), ProtectionError> {
    verification.map_or_else(|| restored::check_may_write(state), |_| Ok(()))?;
    let mut group = VolumeGroup::of(state, record);
    let plan = |record: &ClusterVolume| (record.protection().schedule, record.protection().target);
    group.records.retain(|other| other.id == record.id || (verification.is_none() && plan(other) == plan(record)));
    group.records.iter().try_for_each(|member| check_member(state, member))?;
    let hooks = if verification.is_none() { hooks(group.services()) } else { Vec::new() };
    let target = targets::find(state, target)?.name.clone();
    let run = BackupRun {
        sequence,
        target,
        requested: false,
        verification,
        hooks,
        moment: Default::default(),
        stack: None,
        live: Default::default(),
    };
    Ok((group.records, run))
}

/// Adds to a scheduled run the other volumes of its stack that have the same schedule and can be saved now.
fn add_siblings<'a>(state: &'a State, records: &mut Vec<&'a ClusterVolume>, run: &mut BackupRun) {
    let plan = |record: &ClusterVolume| {
        let stack =
            record.users.iter().find_map(|user| inheritance::stack_of(state.services().named(&user.service)?))?;
        let Protection { schedule, time_zone, capture, .. } = record.protection();
        state.nodes().get(record.owner)?;
        (!capture.is_live && record.backups.as_ref()?.scheduled_since.0 > 0).then_some((
            stack,
            schedule,
            time_zone,
            &targets::find(state, &target_of(state, record)).ok()?.name,
        ))
    };
    // A retry covers only the failed volume, whose failure must not keep the other volumes from being saved.
    let has_failed = |record: &ClusterVolume| record.backups.as_ref().is_some_and(|history| history.failure.is_some());
    let own = plan(records[0]);
    if own.is_none() || has_failed(records[0]) || run.verification.is_some() {
        return;
    }
    for other in state.volumes().values() {
        if plan(other) == own
            && !has_failed(other)
            && records.iter().all(|known| known.id != other.id)
            && check_member(state, other).is_ok()
        {
            records.push(other);
        }
    }
    run.hooks = hooks(VolumeGroup { state, records: records.clone() }.services());
    run.moment = first_moment(records);
}

pub(super) fn check_member(state: &State, member: &ClusterVolume) -> Result<(), ProtectionError> {
    let volume = member.name().to_owned();
    if member.is_busy() || member.backup_run.is_some() {
        return Err(ProtectionError::Busy(volume));
    }
    if !super::is_unique(state, member) {
        return Err(ProtectionError::SeveralCopies(volume));
    }
    let owner = location::owner(state, member).map_err(|why| MoveError::Lost { volume, why: why.to_string() })?;
    state.nodes().lookup(owner).map_or(Ok(()), |node| check_node(node))
}

/// Returns the backup hooks of the services. Errors are ignored, because the labels were checked when the services were
/// stored.
pub(super) fn hooks<'a>(services: impl Iterator<Item = &'a Service>) -> Vec<Hooks> {
    services
        .filter_map(|service| Hooks::read(&service.spec.annotations.name, &service.spec.annotations.labels).ok()?)
        .collect()
}

pub(super) fn first_moment(records: &[&ClusterVolume]) -> Option<Moment> {
    records.iter().any(|record| record.owner != records[0].owner).then_some(Moment::Preparing)
}

pub(super) fn begin(state: &State, record: &mut ClusterVolume, run: &BackupRun) {
    remember_target(state, record, &run.target);
    let lineage = &mut record.backups.get_or_insert_default().lineage;
    if lineage.is_empty() {
        *lineage = format!("{}.{}", record.id, run.sequence);
    }
    record.backup_run = Some(run.clone());
}

/// Whether the volume is backed up as a part of its stack.
pub(super) fn is_part(record: &ClusterVolume) -> bool {
    record.inherited.is_some() || record.folder.is_some()
}

/// Returns the records of a run, sorted by name.
pub(super) fn members<'a>(state: &'a State, run: &BackupRun) -> Vec<&'a ClusterVolume> {
    let all = state.volumes().values().map(|record| &**record);
    let mut members: Vec<_> = all.filter(|record| record.backup_run.as_ref() == Some(run)).collect();
    members.sort_by_key(|member| member.name());
    members
}

pub(super) fn advance<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    if let Some(run) = &record.backup_run {
        return await_reports(round, run);
    }
    let state = round.state;
    let now = round.now;
    let protection = record.protection();
    let history = record.backups.clone().unwrap_or_default();
    let calendar = schedule::calendar(&protection.schedule, &protection.time_zone).ok().flatten();
    let turn = schedule::turn(&history, calendar.as_ref(), now);
    if matches!(turn, BackupTurn::Begin | BackupTurn::End) {
        return round.change(vec![record], |record| record.backups.get_or_insert_default().record(turn, now));
    }
    restored::check_may_write(state).ok()?;
    if calendar.is_none() && !is_part(record) {
        return None;
    }
    if let BackupTurn::Wait(Some(at)) = turn {
        round.plan.recheck(at);
    }
    let is_due = turn == BackupTurn::Due;
    if !(is_due || history.next_verification().is_some_and(|at| round.has_reached(at))) {
        return None;
    }
    let verification = (!is_due).then_some(Verification { part: history.next_part, parts: VERIFIED_PARTS });
    let decide = |record: &mut ClusterVolume| {
        record.backups.get_or_insert_default().record(turn, now);
    };
    match prepare(state, record, &target_of(state, record), verification, round.epochs.next()) {
        Ok((mut records, mut run)) => {
            add_siblings(state, &mut records, &mut run);
            round.change(records, |record| {
                decide(record);
                begin(state, record, &run);
            })
        }
        Err(error) if !is_due || matches!(error, ProtectionError::Busy(_)) => None,
        Err(error) => round.change(vec![record], |record| {
            decide(record);
            record.backups.get_or_insert_default().conclude(None, Some(&error.to_string()), false, now);
        }),
    }
}

/// Ends a run when its node has reported on all volumes, or cannot do so any longer.
fn await_reports<'a>(round: &mut Round<'a>, run: &BackupRun) -> Option<()> {
    let state = round.state;
    let now = round.now;
    let records = members(state, run);
    let node = |record: &ClusterVolume| state.nodes().get(record.owner).filter(|node| !is_lost(node));
    let progress = |record: &ClusterVolume| node(record)?.description.transfer(record.name(), run.sequence);
    let report = |record: &ClusterVolume| {
        progress(record).filter(|report| matches!(report.stage, TransferStage::Done | TransferStage::Failed))
    };
    let obstacle = records.iter().find_map(|record| match node(record) {
        None => Some(format!("node {} is down", record.owner_name)),
        Some(_) if is_stopping(record) => Some("the volume was moved or restored during the backup".into()),
        Some(_) => targets::check(state, &run.target).err().map(|error| error.to_string()),
    });
    // A recovery point needs all its parts.
    let failed = || {
        records.iter().filter_map(|record| report(record)).find(|report| run.stack.is_some() && report.backup.is_none())
    };
    let obstacle = obstacle.or_else(|| Some(failed()?.error.clone()));
    if obstacle.is_none() && records.iter().any(|record| report(record).is_none()) {
        let stages = records.iter().map(|record| Some(progress(record)?.stage)).collect::<Option<Vec<_>>>()?;
        let moment = match run.moment? {
            Moment::Preparing => Moment::Freezing,
            Moment::Freezing if !stages.contains(&TransferStage::CaughtUp) => Moment::Thawing,
            Moment::Freezing | Moment::Thawing => return None,
        };
        return round
            .change(records, |record| record.backup_run = Some(BackupRun { moment: Some(moment), ..run.clone() }));
    }
    let obstacle = obstacle.unwrap_or_default();
    round.change(records, |record| end(record, report(record), &obstacle, now))
}

/// Records the result of a run. Without a report, the run has failed because of `obstacle`.
fn end(record: &mut ClusterVolume, report: Option<&TransferReport>, obstacle: &str, now: Timestamp) {
    let Some(run) = record.backup_run.take() else { return };
    let error = match report {
        Some(report) if report.stage == TransferStage::Done => None,
        Some(report) => Some(&*report.error),
        None => Some(obstacle),
    };
    let history = record.backups.get_or_insert_default();
    let Some(verification) = run.verification else {
        return history.conclude(report.and_then(|report| report.backup.clone()), error, run.requested, now);
    };
    history.verified_at = now;
    history.damage = clip(error.unwrap_or_default()).to_owned();
    if error.is_none() && verification.parts > 1 {
        history.next_part = (verification.part + 1) % verification.parts;
    }
}
