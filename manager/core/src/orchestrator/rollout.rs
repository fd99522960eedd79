//! Sums up the tasks of a service for the verdict on a release.

use std::collections::BTreeMap;

use skep_proto::model::status::Reason;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Service, ServiceMode, TaskId, TaskState, Timestamp, pre_deploy};

use super::dependency::{self, FAILURES};
use super::restart::Decision;
use super::{MustMove, in_place, must_move, slot, update_failure};
use crate::store::{State, TaskRow};

/// How far the tasks of a service's spec in force have come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rollout {
    /// Slots.
    pub wanted: u64,
    /// Slots whose task runs or has completed. Those of a job or a migration must have completed.
    pub ready: u64,
    /// When the last of them became ready.
    pub ready_at: Timestamp,
    /// The last change of a task that is not in a loop of restarts.
    pub changed_at: Timestamp,
    /// A task of this spec may have run its program, also on a node that is lost.
    pub has_started: bool,
    /// A task with data is alive, but late or unhealthy. It is left running.
    pub may_be_converting: bool,
    /// Something takes its time without an error: a pull, a start, a job, a migration, the move of a volume.
    pub is_busy: bool,
    /// The last failure of a slot that keeps failing.
    pub looping_at: Option<Timestamp>,
    /// The restart policy allows a slot no further attempt.
    pub has_given_up: bool,
    /// Tasks exit with 0, and are started again.
    pub restarts_after_success: bool,
    /// The newest failed task of this spec, unless its slot is ready.
    pub failed: Option<TaskId>,
    /// The newest failed task of any spec, and when it failed.
    pub last_failure: Option<(Timestamp, TaskId)>,
    /// A live task that is not ready.
    pub waiting: Option<TaskId>,
    /// A migration of an earlier spec, which is left to end.
    pub earlier_migration: Option<TaskId>,
}

pub fn of(state: &State, service: &Service, now: Timestamp) -> Rollout {
    let mut rollout = Rollout::default();
    let mut slots = BTreeMap::<u32, Vec<_>>::new();
    let rows = state.services().reference(service.id).into_iter().flat_map(|own| state.rows_of_service(own));
    for (handle, row) in rows.filter(|(_, row)| row.desired != TaskState::Remove) {
        if restarts(state, handle) + state.in_place(handle).map_or(0, |status| status.ends()) < FAILURES {
            rollout.changed_at = rollout.changed_at.max(Timestamp(row.updated_ms));
        }
        if has_failed(row)
            || in_place::has_failed(state, handle, row)
            || in_place::answers_badly(state, handle)
            || was_failing(state, handle, row)
        {
            rollout.last_failure = rollout.last_failure.max(Some((Timestamp(row.updated_ms), row.id)));
        }
        rollout.has_started |= row.spec_version == service.iteration()
            && row.state >= TaskState::Starting
            && row.state != TaskState::Rejected;
        if !row.is_dead() && must_move(state, row) == Some(MustMove::Lost) {
            continue;
        }
        let is_earlier = pre_deploy::without_step(row.spec_version) != service.iteration();
        let runs = row.is_running() && !in_place::has_no_process(state, handle);
        if is_earlier && runs && (row.is_step() || dependency::is_migration(state, service)) {
            rollout.earlier_migration = Some(row.id);
        }
        rollout.is_busy |=
            row.is_live() && !in_place::has_no_process(state, handle) && is_busy(state, service, handle, row);
        if row.spec_version == service.iteration() {
            slots.entry(row.slot_key()).or_default().push((handle, row));
        }
    }
    slots.retain(|_, rows| rows.iter().any(|(_, row)| row.desired <= TaskState::Complete || row.has_completed()));
    rollout.wanted = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
        ServiceMode::Global | ServiceMode::GlobalJob => slots.len().max(1) as u64,
    };
    slots.values().for_each(|rows| add_slot(&mut rollout, state, service, rows, now));
    if service.clearance.is_some_and(|own| own.has_completed) {
        rollout.ready = rollout.wanted;
    }
    rollout.is_busy |= rollout.earlier_migration.is_some() || service.canary.is_some();
    rollout
}

fn add_slot(rollout: &mut Rollout, state: &State, service: &Service, rows: &[(u32, &TaskRow)], now: Timestamp) {
    let policy = service.spec.task.restart.clone().unwrap_or_default();
    let all = || rows.iter().map(|(_, row)| *row);
    let is_job = service.spec.mode.is_job();
    let is_complete = |row: &TaskRow| row.state == TaskState::Complete;
    rollout.restarts_after_success |= !is_job && policy.condition == RestartCondition::Any && all().any(is_complete);
    let must_complete = is_job || dependency::is_migration(state, service);
    let repeats = |(handle, row): &(u32, &TaskRow)| in_place::repeats_success(state, *handle, row);
    rollout.restarts_after_success |= rows.iter().any(repeats);
    // Neither a stop nor exit code 0 is a fault of the release.
    let is_well = |handle: u32, row: &TaskRow| {
        !in_place::is_unready(state, handle)
            || (in_place::has_no_process(state, handle) && !in_place::has_failed(state, handle, row))
    };
    let ready = rows
        .iter()
        .filter(|(handle, row)| is_complete(row) || (!must_complete && row.is_running() && is_well(*handle, row)));
    let since = |task: &(u32, &TaskRow)| Timestamp(if repeats(task) { task.1.created_ms } else { task.1.updated_ms });
    if let Some(since) = ready.map(since).min() {
        rollout.ready += 1;
        rollout.ready_at = rollout.ready_at.max(since);
        return;
    }
    let Some((handle, newest)) = rows.iter().copied().max_by_key(|(_, row)| row.created_index) else { return };
    let failed = rows.iter().filter(|(handle, row)| has_failed(row) || in_place::has_failed(state, *handle, row));
    let failed = failed.map(|(_, row)| row).max_by_key(|row| row.created_index);
    rollout.failed = rollout.failed.or(failed.map(|row| row.id));
    rollout.waiting = rollout.waiting.or(newest.is_live().then_some(newest.id));
    rollout.has_given_up |= has_failed(newest) && slot::decide(state, handle, newest, now) == Decision::Leave;
    rollout.has_given_up |= newest.is_live() && in_place::is_stopped(state, handle);
    // A policy with a limit decides by itself how many attempts are too many. An attempt that runs may still succeed.
    let is_limited =
        policy.max_attempts.is_some_and(|most| most > 0) && policy.window.is_none_or(|time| time.is_zero());
    let failures = restarts(state, handle) + usize::from(has_failed(newest));
    // A single start timeout counts as a crash loop, because it takes longer than many crashes.
    let has_timed_out = |(handle, _): &(u32, &TaskRow)| {
        matches!(state.reason(*handle), Some(Reason::NotListening { has_ended: false, .. }))
    };
    if !is_limited
        && (failures >= FAILURES || rows.iter().any(has_timed_out))
        && (has_failed(newest) || newest.desired < TaskState::Running)
    {
        let at = if has_failed(newest) { newest.updated_ms } else { newest.created_ms };
        rollout.looping_at = rollout.looping_at.max(Some(Timestamp(at)));
    }
    let is_late =
        newest.is_live() && matches!(state.reason(handle), Some(Reason::NotListening { has_ended: false, .. }));
    let is_alive = !in_place::has_no_process(state, handle);
    if (is_late || in_place::is_unhealthy(state, handle)) && is_alive && update_failure::holds_data(state, service) {
        rollout.may_be_converting = true;
    } else if in_place::is_late(state, handle) {
        rollout.looping_at = rollout.looping_at.max(Some(now));
    } else if !is_limited && in_place::is_looping(state, handle, newest) {
        rollout.looping_at = rollout.looping_at.max(Some(Timestamp(newest.updated_ms)));
    }
}

fn is_busy(state: &State, service: &Service, handle: u32, row: &TaskRow) -> bool {
    match (state.reason(handle), row.state) {
        (Some(reason), _) => reason.is_volume_in_transit(),
        (None, TaskState::Running) => {
            row.is_step() || service.spec.mode.is_job() || dependency::is_migration(state, service)
        }
        (None, state) => matches!(state, TaskState::Preparing | TaskState::Starting),
    }
}

fn has_failed(row: &TaskRow) -> bool {
    matches!(row.state, TaskState::Failed | TaskState::Rejected)
}

/// Whether a task that restarted in place was failing when it was shut down.
fn was_failing(state: &State, handle: u32, row: &TaskRow) -> bool {
    row.state == TaskState::Shutdown
        && matches!(
            state.reason(handle),
            Some(
                Reason::Exited { .. }
                    | Reason::Unhealthy { .. }
                    | Reason::NotListening { .. }
                    | Reason::BadAnswer { .. }
            )
        )
}

fn restarts(state: &State, handle: u32) -> usize {
    state.extra(handle).map_or(0, |extra| extra.restarts.len())
}
