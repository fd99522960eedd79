//! The status of a rollout. A rollout that has passed its deadline shows as paused, but still takes the steps that it
//! can.

use skep_proto::model::Timestamp;
use skep_proto::model::kube::order::{Order, PAUSED, Pace};
use skep_proto::model::service::UpdateState::{
    self, Completed, Paused, RollbackCompleted, RollbackPaused, RollbackStarted, Updating,
};

use crate::orchestrator::{Input, update};
use crate::reconcile::Plan;
use crate::store::{Change, Group, TaskRow};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Pods of earlier specs are left to replace.
    Replacing,
    /// New pods are missing or unavailable.
    Waiting,
    Done,
}

/// Records the status. Returns whether the rollout may take a step.
pub fn record(input: &Input<'_>, pace: Pace, stage: Stage, slots: usize, now: Timestamp, plan: &mut Plan) -> bool {
    let change = next_status(input, pace, stage, slots, now, plan).or_else(|| note_available(input, now, plan));
    let is_paused = matches!(state_of(input), Some(Paused | RollbackPaused)) && !pace.waits_out_failures;
    let may_step = change.is_none() && !is_paused;
    plan.groups.extend(change);
    may_step
}

fn state_of(input: &Input<'_>) -> Option<UpdateState> {
    input.service.update_status.as_ref().map(|status| status.state)
}

fn next_status(
    input: &Input<'_>,
    pace: Pace,
    stage: Stage,
    slots: usize,
    now: Timestamp,
    plan: &mut Plan,
) -> Option<Group> {
    let service = input.service;
    let state = state_of(input);
    let is_rollback = matches!(state, Some(RollbackStarted | RollbackPaused));
    let (what, running, late, done) = match is_rollback {
        true => ("rollback", RollbackStarted, RollbackPaused, RollbackCompleted),
        false => ("update", Updating, Paused, Completed),
    };
    let began = service.update_status.as_ref().map_or(service.meta.updated_at, |status| status.started_at);
    let set = |to, text: &str, began| {
        update::set_status(service, to, &format!("{what} {text}"), began, (to == done).then_some(now))
    };
    match state {
        None | Some(Completed | RollbackCompleted) if stage == Stage::Replacing => {
            return Some(set(running, "in progress", now));
        }
        Some(Completed | RollbackCompleted) => return None,
        // The deadline also applies to the first pods of a workload.
        None if pace.deadline.is_none() => return None,
        Some(Paused | RollbackPaused) if !pace.waits_out_failures => return None,
        None | Some(Updating | RollbackStarted | Paused | RollbackPaused) => {}
    }
    let progress_at = last_progress(input).max(began);
    let mut has_passed = |at: Timestamp| {
        if at > now {
            plan.recheck(at);
        }
        at <= now
    };
    if !pace.waits_out_failures {
        let config = update::config_of(service, is_rollback);
        let failure = update::decisive_failure(input, &config, began, slots)
            .and_then(|task| update::on_failure(service, config.failure_action, is_rollback, task, began, now));
        let is_done = stage == Stage::Done && has_passed(progress_at.after(config.monitor));
        return failure.or_else(|| is_done.then(|| set(done, "completed", began)));
    }
    if stage == Stage::Done {
        return Some(set(done, "completed", began));
    }
    match pace.deadline {
        Some(time) if Order::of(&service.spec).partition != Some(PAUSED) && has_passed(progress_at.after(time)) => {
            let text = format!("made no progress for {} s: it continues when its new pods are ready", time.as_secs());
            (state != Some(late)).then(|| set(late, &text, began))
        }
        Some(_) | None => (state == Some(late)).then(|| set(running, "in progress", began)),
    }
}

/// When a new pod was last created or became ready. A restart is no progress, unless the pod is ready after it.
fn last_progress(input: &Input<'_>) -> Timestamp {
    let state = input.state;
    let of = |(handle, row): (u32, &TaskRow)| match state.is_ready(handle) {
        true => Timestamp(row.updated_ms),
        false => state.pod_restart(handle, row).map_or(Timestamp(row.created_ms), |pod| pod.created_at),
    };
    let new = input.rows().filter(|(_, row)| row.is_wanted() && row.spec_version == input.service.spec_version);
    new.map(of).max().unwrap_or_default()
}

/// Writes the service's record when a pod has been ready for long enough: see [`Pace::available_at`].
fn note_available(input: &Input<'_>, now: Timestamp, plan: &mut Plan) -> Option<Group> {
    let Input { state, service, .. } = *input;
    let new = input.rows().filter(|(_, row)| row.is_running() && row.spec_version == service.spec_version);
    let times = new.filter_map(|(handle, row)| Some((handle, Pace::available_at(service, Timestamp(row.updated_ms))?)));
    let next = times.filter(|(handle, _)| state.is_ready(*handle)).map(|(_, at)| at).min()?;
    if next > now {
        plan.recheck(next);
        return None;
    }
    Some(Group::of(Change::update(service)))
}
