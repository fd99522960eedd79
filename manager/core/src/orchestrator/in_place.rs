//! Judges tasks whose node restarts their container in place. Such a task keeps its state through crashes, stops and
//! failed health checks, so these functions read its status instead. For all other tasks they return `false` or
//! nothing.

#[cfg(test)]
mod tests;

use std::time::Duration;

use skep_proto::model::status::{Reason, TaskPhase};
use skep_proto::model::{TaskState, Timestamp};

use super::dependency::FAILURES;
use super::{Input, MustMove, must_move};
use crate::placement::budget::Kept;
use crate::placement::eviction;
use crate::store::{State, TaskRow};

/// How long a task must keep crashing to count as looping. The first restarts follow each other within a second, which
/// is too short for a verdict.
const LOOP_TIME: Duration = Duration::from_secs(10);

fn phase(state: &State, handle: u32) -> Option<TaskPhase> {
    state.in_place(handle).map(|status| status.phase)
}

pub fn is_unready(state: &State, handle: u32) -> bool {
    phase(state, handle).is_some_and(|phase| phase != TaskPhase::Ready)
}

pub fn is_stopped(state: &State, handle: u32) -> bool {
    phase(state, handle) == Some(TaskPhase::Stopped)
}

pub fn has_no_process(state: &State, handle: u32) -> bool {
    matches!(phase(state, handle), Some(TaskPhase::Stopped | TaskPhase::BackingOff))
}

pub fn is_unhealthy(state: &State, handle: u32) -> bool {
    is_unready(state, handle) && matches!(state.reason(handle), Some(Reason::Unhealthy { .. }))
}

/// Whether the task's container has ever run, even if it has exited since.
pub fn has_started(state: &State, handle: u32, row: &TaskRow) -> bool {
    let restarts_in_place = || state.spec_of(row).is_some_and(|spec| spec.task.restarts_in_place);
    phase(state, handle).is_some() || (row.state == TaskState::Failed && restarts_in_place())
}

/// Whether the task has failed to listen on its ports within its start timeout.
pub fn is_late(state: &State, handle: u32) -> bool {
    is_unready(state, handle) && matches!(state.reason(handle), Some(Reason::NotListening { has_ended: false, .. }))
}

/// Whether the task fails to serve a page that worked before the update. [`crate::autoscale::answers`] judges such
/// failures.
pub fn answers_badly(state: &State, handle: u32) -> bool {
    phase(state, handle).is_some() && matches!(state.reason(handle), Some(Reason::BadAnswer { .. }))
}

/// Returns when the task's last run failed, by its node's clock. If the task was never ready, even exit code 0 is a
/// failure.
pub fn crashed_at(state: &State, handle: u32, row: &TaskRow) -> Option<Timestamp> {
    let (_, run) = state.in_place(handle)?.last_runs().next()?;
    (run.exit_code != 0 || row.state < TaskState::Running).then_some(run.finished_at)
}

/// Whether the task has crashed, is unhealthy, or does not listen on its ports.
pub fn has_failed(state: &State, handle: u32, row: &TaskRow) -> bool {
    crashed_at(state, handle, row).is_some() || is_unhealthy(state, handle) || is_late(state, handle)
}

/// Whether the task waits for a restart after several crashes. A running task does not count, because its attempt may
/// still succeed.
pub fn is_looping(state: &State, handle: u32, row: &TaskRow) -> bool {
    state.in_place(handle).is_some_and(|status| status.phase == TaskPhase::BackingOff && status.ends() >= FAILURES)
        && crashed_at(state, handle, row).is_some_and(|at| at.since(Timestamp(row.status_ms)) >= LOOP_TIME)
}

/// Whether the task keeps exiting with code 0 and being restarted.
pub fn repeats_success(state: &State, handle: u32, row: &TaskRow) -> bool {
    state.in_place(handle).is_some_and(|status| status.last_runs().next().is_some()) && !has_failed(state, handle, row)
}

/// Returns the stopped tasks of lost nodes. They are not replaced, because a reboot of their node would otherwise start
/// them elsewhere.
pub(super) fn kept(input: &Input<'_>) -> Kept {
    let Input { state, service, reference, .. } = *input;
    if !service.spec.task.restarts_in_place {
        return Kept::new();
    }
    let stays = |(handle, row): &(u32, &TaskRow)| {
        let node = row.node.and_then(|node| state.nodes().lookup(node));
        row.spec_version == service.spec_version
            && must_move(state, row) == Some(MustMove::Lost)
            && is_stopped(state, *handle)
            && node.is_some_and(|node| !eviction::must_stop(state, row, node))
    };
    state.rows_of_service(reference).filter(stays).map(|(_, row)| (row.id, Reason::other("it is stopped"))).collect()
}
