//! Begins backups and verifications of volumes, and records their results.

use std::time::Duration;

use rand::RngCore;
use skep_proto::model::backup::{BackupHistory, BackupRequest, BackupRun, SavedBackup, VERIFIED_PARTS, Verification};
use skep_proto::model::feature::Feature;
use skep_proto::model::protection::Hooks;
use skep_proto::model::schedule::{Concurrency, Schedule};
use skep_proto::model::transfer::{MoveFailure, TransferReport, TransferStage};
use skep_proto::model::{ClusterVolume, Timestamp};
use skep_proto::text::clip;

use super::{ProtectionError, Round, check_node, labels, restored, targets};
use crate::cron::Calendar;
use crate::placement::eviction::is_stopping;
use crate::placement::location;
use crate::store::{Group, State};
use crate::volumes::epochs::Epochs;
use crate::volumes::group::{VolumeGroup, is_lost};
use crate::volumes::moves::request::MoveError;

/// Tries for one scheduled time. The pause before each is longer by [`RETRY`].
const ATTEMPTS: u32 = 3;
const RETRY: Duration = Duration::from_secs(300);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// `None` without a schedule.
///
/// # Errors
/// A text that says what is invalid.
pub fn calendar(schedule: &str, time_zone: &str) -> Result<Option<Calendar>, String> {
    let (times, time_zone) = (schedule.to_owned(), time_zone.to_owned());
    let whole = Schedule { times, time_zone, concurrency: Concurrency::Forbid, deadline: None, is_suspended: false };
    (!schedule.is_empty()).then(|| Calendar::of(&whole)).transpose()
}

/// When the next scheduled backup is due. Times that were missed have one run together.
pub fn next_run(history: &BackupHistory, calendar: &Calendar) -> Option<Timestamp> {
    let failed = history.failure.as_ref().filter(|failure| !failure.requested && failure.attempts % ATTEMPTS != 0);
    let retry = failed.map(|failure| failure.at.after(RETRY * (failure.attempts % ATTEMPTS)));
    retry.into_iter().chain(calendar.first_after(history.decided_at)).min()
}

/// A damaged repository is read again the next day, since the target may only have been away.
pub fn next_verification(history: &BackupHistory) -> Option<Timestamp> {
    history.last.as_ref().map(|_| history.verified_at.after(if history.damage.is_empty() { 7 * DAY } else { DAY }))
}

/// Records the end of a backup. It may have failed after it had saved the data.
pub fn conclude(
    history: &mut BackupHistory,
    saved: Option<SavedBackup>,
    error: Option<&str>,
    requested: bool,
    now: Timestamp,
) {
    if history.last.is_none() && saved.is_some() {
        history.verified_at = now;
    }
    history.last = saved.or(history.last.take());
    let attempts = history.failure.as_ref().map_or(0, |failure| failure.attempts).saturating_add(u32::from(!requested));
    history.failure =
        error.map(|error| MoveFailure { reason: clip(error).into(), at: now, to: None, attempts, requested });
}

/// The name of the target for a volume's backups; empty for the only one.
pub fn target_of(state: &State, record: &ClusterVolume) -> String {
    let used = record.backups.as_ref().and_then(BackupHistory::usual_target);
    targets::usual(state, &record.protection().target, used).to_owned()
}

/// Remembers the target of a backup or a restore. One that is by hand does not redirect a schedule.
pub(super) fn remember_target(state: &State, record: &mut ClusterVolume, used: &str) {
    if state.supports(Feature::Lineages) {
        let scheduled = targets::find(state, &target_of(state, record)).ok();
        let scheduled = scheduled.filter(|_| !record.protection().schedule.is_empty());
        scheduled.map_or(used, |target| &target.name).clone_into(&mut record.backups.get_or_insert_default().target);
    }
}

/// Begins or cancels a backup or a verification.
///
/// # Errors
/// [`ProtectionError`].
pub fn request(
    state: &State,
    name: &str,
    request: &BackupRequest,
    rng: &mut dyn RngCore,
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

/// A run, and its volumes: those that are used together with this one and have the same schedule.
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
    for member in &group.records {
        let volume = member.name().to_owned();
        if member.is_busy() || member.backup_run.is_some() {
            return Err(ProtectionError::Busy(volume));
        }
        if !super::is_unique(state, member) {
            return Err(ProtectionError::SeveralCopies(volume));
        }
        let owner = location::owner(state, member).map_err(|why| MoveError::Lost { volume, why: why.to_string() })?;
        state.nodes().lookup(owner).map_or(Ok(()), |node| check_node(node))?;
    }
    let services = group.services().filter(|_| verification.is_none()).map(|service| &service.spec.annotations);
    let hooks = services.filter_map(|service| Hooks::read(&service.name, &service.labels).ok()?).collect();
    let target = targets::find(state, target)?.name.clone();
    Ok((group.records, BackupRun { sequence, target, requested: false, verification, hooks }))
}

/// The records of a run, by name.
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
    let (state, now, protection) = (round.state, round.now, record.protection());
    let history = record.backups.clone().unwrap_or_default();
    let calendar = calendar(&protection.schedule, &protection.time_zone).ok().flatten();
    if calendar.is_some() == (history.scheduled_since.0 == 0) {
        let scheduled_since = if calendar.is_some() { now } else { Timestamp(0) };
        // Without a schedule, no later run would end it.
        let failure = history.failure.filter(|_| calendar.is_some());
        let history = Some(BackupHistory { scheduled_since, decided_at: now, failure, ..history });
        return round.change(vec![record], |record| record.backups.clone_from(&history));
    }
    restored::check_may_write(state).ok()?;
    let is_due = next_run(&history, &calendar?).is_some_and(|at| round.has_reached(at));
    if !(is_due || next_verification(&history).is_some_and(|at| round.has_reached(at))) {
        return None;
    }
    let verification = (!is_due).then_some(Verification { part: history.next_part, parts: VERIFIED_PARTS });
    let decide = |record: &mut ClusterVolume| {
        let history = record.backups.get_or_insert_default();
        history.decided_at = history.decided_at.max(if is_due { now } else { Timestamp(0) });
    };
    match prepare(state, record, &target_of(state, record), verification, round.epochs.next()) {
        Ok((records, run)) => round.change(records, |record| {
            decide(record);
            remember_target(state, record, &run.target);
            let lineage = &mut record.backups.get_or_insert_default().lineage;
            if lineage.is_empty() && state.supports(Feature::Lineages) {
                *lineage = format!("{}.{}", record.id, run.sequence);
            }
            record.backup_run = Some(run.clone());
        }),
        Err(error) if !is_due || matches!(error, ProtectionError::Busy(_)) => None,
        Err(error) => round.change(vec![record], |record| {
            decide(record);
            conclude(record.backups.get_or_insert_default(), None, Some(&error.to_string()), false, now);
        }),
    }
}

/// Ends a run when its node has reported on all volumes, or cannot do so any longer.
fn await_reports<'a>(round: &mut Round<'a>, run: &BackupRun) -> Option<()> {
    let (state, now) = (round.state, round.now);
    let records = members(state, run);
    let node = |record: &ClusterVolume| state.nodes().get(record.owner).filter(|node| !is_lost(node));
    let report = |record: &ClusterVolume| node(record)?.description.transfer(record.name(), run.sequence);
    let obstacle = records.iter().find_map(|record| match node(record) {
        None => Some(format!("node {} is down", record.owner_name)),
        Some(_) if is_stopping(record) => Some("the volume was moved or restored during the backup".into()),
        Some(_) => targets::check(state, &run.target).err().map(|error| error.to_string()),
    });
    if obstacle.is_none() && records.iter().any(|record| report(record).is_none()) {
        return None;
    }
    let obstacle = obstacle.unwrap_or_default();
    round.change(records, |record| end(record, report(record), &obstacle, now))
}

/// Without a report, the run has failed because of `obstacle`.
fn end(record: &mut ClusterVolume, report: Option<&TransferReport>, obstacle: &str, now: Timestamp) {
    let Some(run) = record.backup_run.take() else { return };
    let error = match report {
        Some(report) if report.stage == TransferStage::Done => None,
        Some(report) => Some(&*report.error),
        None => Some(obstacle),
    };
    let history = record.backups.get_or_insert_default();
    let Some(verification) = run.verification else {
        return conclude(history, report.and_then(|report| report.backup.clone()), error, run.requested, now);
    };
    history.verified_at = now;
    history.damage = clip(error.unwrap_or_default()).to_owned();
    if error.is_none() && verification.parts > 1 {
        history.next_part = (verification.part + 1) % verification.parts;
    }
}
