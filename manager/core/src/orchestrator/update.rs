//! Rolling updates: replaces tasks of an older spec, a few at a time.
//!
//! With either order, the next task is created while the present one runs, so that an image that cannot be pulled stops
//! nothing. With stop-first, the present task stops when the next one is prepared, and the next one starts when the
//! present one has stopped. With start-first, the present task stops when the next one runs. If the next task does not
//! fit on a node beside the present one, the present one stops earlier. A slot whose next task fits nowhere is passed
//! over.
//!
//! The tasks and the service's record contain everything that an update needs to continue: which slots are outdated or
//! being updated, when the last one was done, and what has failed since the update began. A new leader continues from
//! there.

use std::cmp::Reverse;
use std::time::Duration;

use skep_proto::model::kube::order::{Order, Pace};
use skep_proto::model::pre_deploy::Clearance;
use skep_proto::model::service::{FailureAction, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus};
use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::{Dialect, Service, ServiceMode, TaskId, TaskState, Timestamp, autoscale, canary};

use super::irreplaceable::is_standby;
use super::occupied::{OccupiedSlot, Room};
use super::restart::Decision;
use super::slot::{self, Occupied};
use super::{Creation, Input, MustMove, Start, desire, disruption, in_place, must_move, paced, remove, update_failure};
use crate::reconcile::{Env, Plan};
use crate::store::{Change, Group, TaskRow};

/// An update of a replicated service stops passing over slots when so many of its new tasks find no node. The cause is
/// then the spec, and further tasks would only wait too.
const MAX_REFUSED: usize = 16;

/// The numbers of a service's slots that are not [occupied](OccupiedSlot).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OtherSlots {
    /// They get a new task, and so count as being updated.
    pub replaced: usize,
    /// Their tasks wait to leave their nodes. They hold up only the end of an update.
    pub waiting: usize,
}

/// Plans the update of the slots with live tasks.
pub(super) fn plan(
    input: &Input<'_>,
    slots: &[OccupiedSlot<'_>],
    others: OtherSlots,
    env: &mut Env<'_>,
    plan: &mut Plan,
) {
    let OtherSlots { replaced, waiting } = others;
    let early = out_of_turn(input, slots, replaced);
    if !early.is_empty() {
        return plan.groups.extend(early.into_iter().map(Group::of));
    }
    if input.is_previous {
        return stop_older(input, slots, plan);
    }
    let service = input.service;
    if let Some(pace) = Pace::of(service) {
        return paced::in_turn::plan(input, pace, slots, replaced + waiting, env, plan);
    }
    let status = service.update_status.as_ref();
    let is_rollback = status.is_some_and(|s| s.state == UpdateState::RollbackStarted);
    let config = config_of(service, is_rollback);
    let share = canary::share(service);
    let budget = disruption::budget(service);
    let under_way = slots.iter().filter(|slot| slot.uses_budget(service)).count() + replaced;
    if share.is_none() {
        stop_older_within(input, slots, budget.saturating_sub(under_way), plan);
    }
    let order = Order::of(&service.spec);
    let mut outdated: Vec<_> = slots.iter().filter(|s| s.is_outdated(service) && order.updates(s.number)).collect();
    if order.members.is_some() {
        outdated.reverse();
    } else {
        // Replacing a task that does not serve costs nothing.
        outdated.sort_by_key(|slot| slot.occupant.is_running);
    }
    match status.map(|s| s.state) {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => return,
        Some(UpdateState::Updating | UpdateState::RollbackStarted) => {}
        Some(UpdateState::Completed | UpdateState::RollbackCompleted) | None => {
            if !outdated.is_empty() {
                // Record the start of the update first, because failures count from that time.
                plan.groups.push(set_status(service, UpdateState::Updating, "update in progress", env.now, None));
            }
            return;
        }
    }
    if let Some(percent) = share {
        return start_canaries(input, slots, percent, env, plan);
    }
    let began = status.map_or(env.now, |s| s.started_at);
    if let Some(failed) = decisive_failure(input, &config, began, slots.len() + replaced + waiting)
        && let Some(group) = on_failure(service, config.failure_action, is_rollback, failed, began, env.now)
    {
        plan.groups.push(group);
        return;
    }
    if outdated.is_empty() {
        let updating = slots.iter().filter(|slot| slot.is_updating(service)).count() + replaced + waiting;
        let is_doubted = || slots.iter().any(|slot| in_place::answers_badly(input.state, slot.occupant.newest));
        if updating == 0 && (is_rollback || config.failure_action == FailureAction::Continue || !is_doubted()) {
            complete(slots, service, &config, is_rollback, began, env.now, plan);
        }
        return;
    }
    // A migration that is cut short may leave a schema that neither release can use.
    let runs = |task: &Occupied| task.is_running && !in_place::is_stopped(input.state, task.newest);
    if outdated.iter().any(|slot| runs(&slot.occupant)) && super::dependency::is_migration(input.state, service) {
        return;
    }
    let refused = slots.iter().filter(|slot| slot.room == Room::Lacking && !slot.occupant.older.is_empty()).count();
    if refused >= MAX_REFUSED && service.spec.mode != ServiceMode::Global {
        return;
    }
    let updating = under_way + slots.iter().filter(|slot| matches!(slot.room, Room::Of(_))).count();
    // The delay begins when the last group was done.
    let done = slots.iter().filter(|slot| !slot.is_outdated(service) && slot.room == Room::Found);
    let last_done = done.filter_map(OccupiedSlot::newest).map(|row| row.updated_ms).max();
    if config.delay > Duration::ZERO
        && let Some(ms) = last_done
    {
        let at = Timestamp(ms).after(config.delay);
        // The next state change of the tasks being updated triggers another plan.
        if updating > 0 {
            return;
        }
        if at > env.now {
            plan.recheck(at);
            return;
        }
    }
    for slot in outdated.into_iter().take(budget.saturating_sub(updating)) {
        replace(input, slot, input.order(&slot.slot, config.order), env, plan);
    }
}

/// Removes waiting tasks that the update would not create now. When a lost node comes back, each of its slots has a
/// standby with the new spec, and each standby would stop the task that serves.
fn out_of_turn(input: &Input<'_>, slots: &[OccupiedSlot<'_>], replaced: usize) -> Vec<Change> {
    let service = input.service;
    if Pace::of(service).is_some() {
        return Vec::new();
    }
    let state = service.update_status.as_ref().map(|status| status.state);
    let config = config_of(service, state == Some(UpdateState::RollbackStarted));
    let is_paused = matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused));
    let starts_first = |slot: &OccupiedSlot<'_>| input.order(&slot.slot, config.order) == UpdateOrder::StartFirst;
    let mut waiting: Vec<_> = slots.iter().filter_map(|slot| Some((slot, slot.waiting_successor(input)?))).collect();
    waiting.sort_by_key(|(slot, next)| (next.state, Reverse(slot.number)));
    // An image pull is not aborted. Its task is judged once it is prepared.
    waiting.retain(|(_, next)| !matches!(next.state, TaskState::Accepted | TaskState::Preparing));
    let surplus = if is_paused || canary::share(service).is_some() {
        waiting.len()
    } else {
        waiting.retain(|(slot, _)| slot.room == Room::Found || starts_first(slot));
        let updating = slots.iter().filter(|slot| slot.uses_budget(service)).count() + replaced;
        updating.saturating_sub(disruption::budget(service))
    };
    let early = waiting.into_iter().enumerate().filter(|(rank, (slot, _))| *rank < surplus || starts_first(slot));
    early.filter_map(|(_, (slot, next))| remove(slot.occupant.newest, next)).collect()
}

/// Whether a Deployment with the strategy `Recreate` has a task of another spec that may still run. For Docker's services
/// the same settings order only the tasks of each slot.
pub(super) fn awaits_old_tasks(input: &Input<'_>) -> bool {
    let spec = &input.service.spec;
    let is_at_once = |config: &UpdateConfig| config.parallelism == 0 && config.order == UpdateOrder::StopFirst;
    let may_run = |row: &TaskRow| {
        !row.is_dead()
            && (row.desired == TaskState::Running || row.state > TaskState::Ready)
            && must_move(input.state, row) != Some(MustMove::Lost)
    };
    spec.update.as_ref().is_some_and(is_at_once)
        && spec.dialect() == Dialect::Kubernetes
        && input
            .state
            .rows_of_service(input.reference)
            .any(|(_, row)| row.spec_version != input.service.spec_version && may_run(row))
}

/// Starts new tasks beside `percent` of the old ones. [`crate::autoscale::canary`] decides how the canary ends.
fn start_canaries(input: &Input<'_>, slots: &[OccupiedSlot<'_>], percent: u8, env: &mut Env<'_>, plan: &mut Plan) {
    let (outdated, new): (Vec<_>, Vec<_>) = slots.iter().partition(|slot| slot.is_outdated(input.service));
    let missing = (slots.len() * usize::from(percent)).div_ceil(100).saturating_sub(new.len());
    for slot in outdated.into_iter().filter(|slot| slot.occupant.is_running).take(missing) {
        replace(input, slot, UpdateOrder::StartFirst, env, plan);
    }
    new.into_iter().for_each(|slot| restore_stable(input, slot, env, plan));
    // Stop the tasks of a canary that a newer update has superseded.
    let is_current = |row: &TaskRow| {
        row.spec_version == input.service.spec_version
            || input.service.canary.is_some_and(|c| c.stable == row.spec_version)
    };
    let overtaken = slots.iter().flat_map(OccupiedSlot::tasks).filter(|(_, row)| row.is_live() && !is_current(row));
    plan.groups.extend(overtaken.filter_map(|(handle, row)| desire(handle, row, TaskState::Shutdown)).map(Group::of));
}

/// Restarts a slot with the stable spec if its canary has lost the stable task beside it. Otherwise the canary would
/// get all requests.
fn restore_stable(input: &Input<'_>, slot: &OccupiedSlot<'_>, env: &mut Env<'_>, plan: &mut Plan) {
    let Some(version) = input.stable_version() else { return };
    let stable = || slot.tasks().filter(|(_, row)| row.spec_version == version);
    if stable().any(|(_, row)| row.is_live() && must_move(input.state, row).is_none()) {
        return;
    }
    let last = stable().max_by_key(|(_, row)| row.created_index).filter(|(_, row)| row.is_dead());
    let (start, restarts) = match last.map(|(handle, row)| slot::decide(input.state, handle, row, env.now)) {
        None => (Start::Now, Vec::new()),
        Some(Decision::Leave) => return,
        Some(Decision::Wait { until }) => return plan.recheck(until),
        Some(Decision::Replace { at, restarts }) => (Start::not_before(Some(at), env.now), restarts),
    };
    plan.groups.push(slot.slot.replace(input.create_of(version, Creation::in_slot(slot.number, start, restarts), env)));
}

pub(super) fn config_of(service: &Service, is_rollback: bool) -> UpdateConfig {
    let config = if is_rollback { &service.spec.rollback } else { &service.spec.update };
    config.clone().unwrap_or_default()
}

/// Stops the older tasks of slots whose newest task takes over.
pub(super) fn stop_older(input: &Input<'_>, slots: &[OccupiedSlot<'_>], plan: &mut Plan) {
    stop_older_within(input, slots, usize::MAX, plan);
}

/// At most `spare` tasks stop before their successors have a node.
fn stop_older_within(input: &Input<'_>, slots: &[OccupiedSlot<'_>], spare: usize, plan: &mut Plan) {
    let (cramped, others): (Vec<_>, Vec<_>) = slots.iter().partition(|slot| matches!(slot.room, Room::Of(_)));
    let due = others.into_iter().chain(cramped.into_iter().take(spare));
    plan.groups.extend(due.flat_map(|slot| handover(input, slot)));
}

/// The stops of a slot's older tasks that are due.
pub(super) fn handover(input: &Input<'_>, slot: &OccupiedSlot<'_>) -> Vec<Group> {
    let Some(newest) = slot.newest() else { return Vec::new() };
    let starts_after_others = is_standby(input, slot.occupant.newest, newest) && !input.waits;
    let serves = || Pace::of(input.service).is_none() || paced::is_available(input, slot.occupant.newest);
    let is_due = |(handle, row): &(u32, &TaskRow)| {
        slot.occupant.older.contains(handle)
            // If the newest task has an outdated spec, it takes over only in a move, from a task with the same spec.
            && (!slot.is_outdated(input.service) || row.spec_version == newest.spec_version)
            && ((slot.occupant.is_running && serves())
                || (starts_after_others && newest.state >= TaskState::Ready)
                || slot.room == Room::Of(*handle))
    };
    let stops = slot.tasks().filter(is_due).filter_map(|(handle, row)| desire(handle, row, TaskState::Shutdown));
    stops.map(Group::of).collect()
}

/// Creates the new task of a slot. If a new task has already failed while the old task keeps running, the restart
/// policy decides on the next attempt.
pub(super) fn replace(
    input: &Input<'_>,
    slot: &OccupiedSlot<'_>,
    order: UpdateOrder,
    env: &mut Env<'_>,
    plan: &mut Plan,
) {
    let service = input.service;
    // The task that serves until the new one takes over. Other tasks of the slot are stopped, to make room for the new
    // one.
    let serves =
        |row: &TaskRow| row.is_running() || (order == UpdateOrder::StartFirst && row.is_live() && row.occupies_node());
    let stops = |keep: &dyn Fn(&TaskRow) -> bool| -> Vec<Change> {
        let others = slot.tasks().filter(|(_, row)| !keep(row));
        others.filter_map(|(handle, row)| desire(handle, row, TaskState::Shutdown)).collect()
    };
    // The update was undone before the old task of the slot stopped.
    let is_right = |row: &TaskRow| row.is_running() && row.spec_version == service.spec_version;
    if slot.tasks().any(|(_, row)| is_right(row)) {
        plan.groups.extend(stops(&is_right).into_iter().map(Group::of));
        return;
    }
    let failed = slot.tasks().filter(|(_, row)| {
        row.spec_version == service.spec_version && row.is_dead() && row.desired <= TaskState::Running
    });
    let decision = failed.max_by_key(|(_, row)| row.created_index);
    let decision = decision.map(|(handle, row)| slot::decide(input.state, handle, row, env.now));
    let is_served = slot.tasks().any(|(_, row)| serves(row));
    let (start, restarts) = match (decision, order) {
        (Some(Decision::Leave), _) => return,
        (Some(Decision::Wait { until }), _) => return plan.recheck(until),
        // A task with a start time would not wait for the old one to stop.
        (Some(Decision::Replace { at, .. }), UpdateOrder::StopFirst) if at > env.now && is_served => {
            return plan.recheck(at);
        }
        (Some(Decision::Replace { at, restarts }), _) if at > env.now => (Start::At(at.0), restarts),
        (Some(Decision::Replace { restarts, .. }), UpdateOrder::StartFirst) => (Start::Now, restarts),
        (Some(Decision::Replace { restarts, .. }), UpdateOrder::StopFirst) => (Start::AfterOthers, restarts),
        (None, UpdateOrder::StartFirst) => (Start::Now, Vec::new()),
        (None, UpdateOrder::StopFirst) => (Start::AfterOthers, Vec::new()),
    };
    let creation = match slot.newest().and_then(|row| row.node) {
        Some(node) if slot.number == 0 => Creation::on_node(node, start, restarts),
        _ => Creation::in_slot(slot.number, start, restarts),
    };
    let creation = input.create(creation, env);
    plan.groups.push(stops(&serves).into_iter().chain([creation]).collect::<Vec<_>>().into());
}

/// Completes an update whose tasks all run with the new spec, once the newest has run for the monitoring period.
fn complete(
    slots: &[OccupiedSlot<'_>],
    service: &Service,
    config: &UpdateConfig,
    is_rollback: bool,
    began: Timestamp,
    now: Timestamp,
    plan: &mut Plan,
) {
    // The planner that judges the service's answers may have extended the monitoring period.
    let decided = match &service.decision {
        Some(decision) if service.spec.is_judged_by_answers() && !is_rollback => Some(decision.at.0),
        _ => None,
    };
    let started = slots.iter().filter_map(OccupiedSlot::newest).map(|row| row.updated_ms);
    let newest = started.chain(decided).filter(|ms| *ms >= began.0).max();
    // If failures have no consequence, there is no monitoring period (swarmkit's updater).
    let until = match newest {
        Some(ms) if config.failure_action != FailureAction::Continue => Timestamp(ms).after(config.monitor),
        _ => now,
    };
    if until > now {
        plan.recheck(until);
        return;
    }
    let (state, text) = if is_rollback {
        (UpdateState::RollbackCompleted, "rollback completed")
    } else {
        (UpdateState::Completed, "update completed")
    };
    plan.groups.push(set_status(service, state, text, began, Some(now)));
}

pub(super) fn set_status(
    service: &Service,
    state: UpdateState,
    message: &str,
    began: Timestamp,
    ended: Option<Timestamp>,
) -> Group {
    let mut changed = service.clone();
    changed.update_status =
        Some(UpdateStatus { state, started_at: began, completed_at: ended, message: message.into() });
    Group::of(Change::update(&changed))
}

/// The first new task that failed within its monitoring period, if more of them failed than the service accepts.
pub(super) fn decisive_failure(
    input: &Input<'_>,
    config: &UpdateConfig,
    began: Timestamp,
    slots: usize,
) -> Option<TaskId> {
    let version = input.service.spec_version;
    let failed = input.state.rows_of_service(input.reference).filter(|(handle, row)| {
        row.spec_version == version && row.created_ms >= began.0 && update_failure::fails(input, *handle, row, config)
    });
    let mut failed = failed.map(|(_, row)| row.id);
    let first = failed.next()?;
    #[expect(clippy::cast_precision_loss, reason = "a share of tasks, compared with a ratio that the user gives")]
    let share = (1 + failed.count()) as f32 / slots.max(1) as f32;
    (share > config.max_failure_ratio).then_some(first)
}

/// Pauses or rolls back after a failure (swarmkit's texts); `None` to continue.
pub(super) fn on_failure(
    service: &Service,
    action: FailureAction,
    is_rollback: bool,
    failed: TaskId,
    began: Timestamp,
    now: Timestamp,
) -> Option<Group> {
    let because = format!("due to failure or early termination of task {failed}");
    let pause = || {
        let (state, what) =
            if is_rollback { (UpdateState::RollbackPaused, "rollback") } else { (UpdateState::Paused, "update") };
        set_status(service, state, &format!("{what} paused {because}"), began, None)
    };
    match action {
        FailureAction::Continue => None,
        // A rollback is never rolled back.
        FailureAction::Rollback if !is_rollback => {
            let changed = roll_back(service, format!("update rolled back {because}"), now);
            Some(changed.map_or_else(pause, |changed| Group::of(Change::update(&changed))))
        }
        FailureAction::Pause | FailureAction::Rollback => Some(pause()),
    }
}

/// The service with its previous spec; `None` without one.
pub(crate) fn roll_back(service: &Service, message: String, now: Timestamp) -> Option<Service> {
    let mut spec = service.previous.as_ref()?.spec.clone();
    spec.inherit_storage(&service.spec, Rewrite::Rollback);
    autoscale::keep_count(&mut spec, service.spec.mode);
    let status = UpdateStatus { state: UpdateState::RollbackStarted, started_at: now, completed_at: None, message };
    let clearance = service.clearance.map(|_| Clearance::CLEARED);
    Some(Service { spec, previous: None, update_status: Some(status), clearance, ..service.clone() })
}
