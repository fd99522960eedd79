//! Keeps a task running on a lost or drained node as long as nothing can replace it.
//!
//! The task's slot gets a *standby* task, which waits for a node and reports why it finds none. When the standby can be
//! placed, the old task is stopped. If the node comes back first, the standby is removed and nothing was interrupted.
//! Every running task of a lost node is handled this way, because only the scheduler knows which of them get the
//! remaining capacity.
//!
//! On a drained node, the task is stopped when its standby is prepared, and the service's [budget](super::disruption)
//! allows it.
//!
//! A task on a lost node whose host still answers is probably serving, so it is stopped only when its standby runs. The
//! same applies to a task whose node shuts down.

#[cfg(test)]
mod tests;

use skep_proto::model::kube::order::Order;
use skep_proto::model::service::UpdateOrder;
use skep_proto::model::status::Reason;
use skep_proto::model::{TaskId, TaskState, Timestamp};

use super::replicated::moves_start_first;
use super::restart::Decision;
use super::slot::{self, Slot};
use super::{Creation, Input, MustMove, Start, desire, disruption, must_move, rebalance, remove, revision};
use crate::orchestrator::departure::is_handed_over;
use crate::placement::budget::{self, Kept};
use crate::placement::eviction::{self, Drain};
use crate::placement::location::{Location, Locator, Query};
use crate::placement::mounts;
use crate::placement::succession::is_refused;
use crate::reconcile::{Env, Plan};
use crate::store::{Change, Group, State, TaskRow};

/// What becomes of a slot's running task, named by its handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Hold {
    /// The usual rules apply.
    None,
    /// The task stays, with a standby.
    Keep(u32),
    /// The task or its standby is no longer needed.
    End(Change),
}

/// Judges the slots of one service.
pub(super) struct Holds<'a> {
    input: &'a Input<'a>,
    /// Tasks that need no replacement yet.
    kept: &'a Kept,
    volumes: Locator,
    /// How many more tasks a drain may stop. It is counted when the first one is due.
    spare: Option<usize>,
}

impl<'a> Holds<'a> {
    pub(super) fn new(input: &'a Input<'a>, kept: &'a Kept) -> Self {
        Self { input, kept, volumes: Locator::default(), spare: None }
    }

    pub(super) fn judge(&mut self, slot: &Slot<'_>, number: u32, now: Timestamp) -> Hold {
        let state = self.input.state;
        let is_leaving = |row: &TaskRow| {
            row.node
                .and_then(|node| state.nodes().lookup(node))
                .is_some_and(|node| eviction::must_stop(state, row, node))
        };
        if let Some((handle, row)) = slot.tasks().find(|(_, row)| row.is_live() && is_leaving(row)) {
            // If the slot has no next task, the usual rules create one, so that the slot keeps its number.
            let has_next = slot.newest_live().is_some_and(|(_, next)| next.node.is_none());
            if !has_next {
                return Hold::None;
            }
            return desire(handle, row, TaskState::Shutdown).map_or(Hold::None, Hold::End);
        }
        let running = slot.tasks().filter(|(_, row)| row.is_running()).max_by_key(|(_, row)| row.created_index);
        // A task that is still starting may be converting its data. It must not be interrupted because its node is
        // silent.
        let may_be_converting = |(_, row): &(u32, &TaskRow)| {
            (row.state, row.desired) == (TaskState::Starting, TaskState::Running)
                && state.spec_of(row).is_some_and(|spec| spec.task.holds_data())
                && must_move(state, row) != Some(MustMove::Unwanted)
        };
        let Some((handle, row)) = running.or_else(|| slot.tasks().find(may_be_converting)) else { return Hold::None };
        let standby = slot.newest_live().filter(|(newest, next)| is_standby(self.input, *newest, next));
        // A waiting task with another spec is the next task of an update.
        let is_same_spec = standby.is_some_and(|(_, next)| next.spec_version == row.spec_version);
        let is_in_vain = |next: &TaskRow| next.spec_version == row.spec_version && is_refused(state, next);
        let departs = is_handed_over(state, handle, row);
        let why = if self.kept.contains_key(&row.id) {
            None
        } else {
            must_move(state, row).or(departs.then_some(MustMove::Lost))
        };
        let end = match (why, standby) {
            (Some(why), _) if !self.can_replace(slot, row, why, number, now) => return Hold::Keep(handle),
            (Some(MustMove::Unwanted), _) if let Some(hold) = self.during_drain(slot, handle, row, now) => return hold,
            (Some(_), Some((standby, next))) if self.may_overlap(slot, row, departs) => {
                if self.input.waits {
                    return Hold::Keep(handle);
                }
                return desire(standby, next, TaskState::Running).map_or(Hold::Keep(handle), Hold::End);
            }
            (Some(why), Some(_)) if is_same_spec || why == MustMove::Lost => desire(handle, row, TaskState::Shutdown),
            // The task may stay, and no node has room for the one that was to take over.
            (None, _) if let Some((other, next)) = slot.newest_live().filter(|(_, next)| is_in_vain(next)) => {
                remove(other, next)
            }
            (None, Some(_)) if rebalance::is_requested_once(self.input.service) => None,
            (None, Some((standby, next))) if is_same_spec => remove(standby, next),
            // The task's replacement has failed, and then its node has come back.
            (None, None) => slot
                .newest()
                .filter(|(_, next)| next.is_dead() && next.desired <= TaskState::Running)
                .filter(|(_, next)| next.spec_version == row.spec_version)
                // The history keeps the failure, so that a rebalance avoids that node.
                .and_then(|(failed, next)| desire(failed, next, TaskState::Shutdown)),
            (Some(_) | None, _) => None,
        };
        end.map_or(Hold::None, Hold::End)
    }

    /// Decides about a task that must leave its node. `None` if the usual rules apply.
    fn during_drain(&mut self, slot: &Slot<'_>, handle: u32, row: &TaskRow, now: Timestamp) -> Option<Hold> {
        let input = self.input;
        let state = input.state;
        let next = slot.newest_live().filter(|(other, _)| *other != handle);
        let stop = || desire(handle, row, TaskState::Shutdown).map(Hold::End);
        if eviction::drain_of(state, row)? == Drain::Forced {
            return next.and_then(|_| stop());
        }
        // Both have an order of their own: a task follows its volume, and one that starts first stops last.
        let has_standby = next.is_some_and(|(other, next)| is_standby(input, other, next));
        let follows_volume =
            mounts::is_bound(&input.service.spec.task, input.service) && !self.can_leave_volumes(row, now);
        if follows_volume || (!has_standby && moves_start_first(input, slot)) {
            return None;
        }
        let Some((_, next)) = next.filter(|(_, next)| has_standby && must_move(state, next).is_none()) else {
            return Some(Hold::Keep(handle));
        };
        let is_first_stop = self.spare.is_none();
        let is_overdue = is_first_stop
            && is_refused(state, next)
            && is_last_outdated(input, row)
            && disruption::can_lose_slot(input);
        if next.state < TaskState::Ready && !is_overdue {
            return Some(Hold::Keep(handle));
        }
        if disruption::serves(state, handle, row) {
            let spare =
                self.spare.get_or_insert_with(|| disruption::spare(input, &Slot::all(state, input.reference), now));
            if *spare == 0 || input.waits {
                return Some(Hold::Keep(handle));
            }
            *spare -= 1;
        }
        stop()
    }

    fn can_leave_volumes(&mut self, row: &TaskRow, now: Timestamp) -> bool {
        let Input { state, reference, service, .. } = *self.input;
        let query = Query { state, reference, service, spec: &service.spec.task, slot: row.slot, now };
        matches!(self.volumes.locate(query), Location::Anywhere | Location::Preferred(_))
    }

    /// Whether the task's host answers, and another task of its slot may run at the same time.
    fn may_overlap(&self, slot: &Slot<'_>, row: &TaskRow, departs: bool) -> bool {
        let Input { state, service, .. } = *self.input;
        row.node.and_then(|node| state.nodes().lookup(node)).is_some_and(|node| departs || node.host_answers())
            && service.canary.is_none()
            && Order::of(&service.spec).members.is_none()
            && self.input.order(slot, UpdateOrder::StartFirst) == UpdateOrder::StartFirst
    }

    /// Whether another node may take over from the task, as far as its data and a lost node are concerned.
    fn can_replace(&mut self, slot: &Slot<'_>, row: &TaskRow, why: MustMove, number: u32, now: Timestamp) -> bool {
        let Input { state, reference, service, .. } = *self.input;
        if why == MustMove::Lost {
            let is_placed = |other: &TaskRow| {
                other.node.is_some() && other.node != row.node && must_move(state, other) != Some(MustMove::Lost)
            };
            return slot.tasks().any(|(_, other)| other.is_live() && is_placed(other));
        }
        if eviction::has_only_host(state, service, row) {
            return false;
        }
        let spec = &service.spec.task;
        match self.volumes.locate(Query { state, reference, service, spec, slot: number, now }) {
            Location::Anywhere | Location::Preferred(_) => true,
            Location::Required { nodes, .. } => nodes.iter().any(|node| Some(*node) != row.node),
            Location::Nowhere(_) => false,
        }
    }
}

/// Whether an update has reached all other tasks that run. The earlier version must not serve beside them for good.
fn is_last_outdated(input: &Input<'_>, row: &TaskRow) -> bool {
    let version = input.service.spec_version;
    let others = input.rows().filter(|(_, other)| other.is_running() && must_move(input.state, other).is_none());
    let mut others = others.map(|(_, other)| other).peekable();
    row.spec_version != version && others.peek().is_some() && others.all(|other| other.spec_version == version)
}

/// Returns why a task still runs on a node that it should leave: its disruption budget, or the reason why its standby
/// finds no node.
pub fn why_kept(state: &State, task: TaskId) -> Option<Reason> {
    let row = state.row(state.reference(task)?).filter(|row| row.is_running() && must_move(state, row).is_some())?;
    if let Some(why) = budget::kept(state, row.service?).remove(&task) {
        return Some(why);
    }
    let mut slot = state.rows_in_slot(row.service?, row.slot);
    let (standby, _) = slot.find(|(_, other)| other.is_live() && other.node.is_none())?;
    state.task_at(standby)?.status.reason
}

/// Whether a task waits for the other tasks of its slot to stop.
pub(super) fn is_standby(input: &Input<'_>, handle: u32, row: &TaskRow) -> bool {
    row.desired == TaskState::Ready && input.state.extra(handle).is_none_or(|extra| extra.start_ms == 0)
}

impl Hold {
    /// Whether the slot's task keeps serving, or no node can take over from it. The slot then costs no budget.
    pub(super) fn only_waits(&self, state: &State, slot: &Slot<'_>) -> bool {
        let Self::Keep(kept) = *self else { return false };
        state.row_at(kept).is_some_and(|row| disruption::serves(state, kept, row))
            || slot.newest_live().is_some_and(|(_, next)| disruption::waits_for_room(state, next))
    }

    pub(super) fn plan(self, input: &Input<'_>, slot: &Slot<'_>, number: u32, env: &mut Env<'_>, plan: &mut Plan) {
        let kept = match self {
            Self::None => return,
            Self::End(change) => return plan.groups.push(Group::of(change)),
            Self::Keep(handle) => handle,
        };
        let current = input.service.spec_version;
        let version = input.state.row_at(kept).map_or(current, |row| revision::of_standby(input, row));
        let has_standby = slot.newest_live().is_some_and(|(handle, row)| {
            is_standby(input, handle, row) && row.spec_version == version && must_move(input.state, row).is_none()
        });
        if has_standby {
            return;
        }
        // After a replacement has failed beside the kept task, the restart policy decides on the next one. Failures of
        // another spec do not count.
        let counts = |row: &TaskRow| row.spec_version == version;
        let failed = slot.newest().filter(|(_, row)| counts(row) && row.is_dead() && row.desired == TaskState::Running);
        let restarts = match failed.map(|(handle, row)| slot::decide(input.state, handle, row, env.now)) {
            None if input.state.row_at(kept).is_some_and(counts) => {
                input.state.extra(kept).map(|extra| extra.restarts.clone()).unwrap_or_default()
            }
            None => Vec::new(),
            Some(Decision::Leave) => return,
            Some(Decision::Wait { until }) => return plan.recheck(until),
            Some(Decision::Replace { at, .. }) if at > env.now => return plan.recheck(at),
            Some(Decision::Replace { restarts, .. }) => restarts,
        };
        let others = slot.tasks().filter(|(handle, _)| *handle != kept);
        let stops = others.filter_map(|(handle, row)| desire(handle, row, TaskState::Shutdown));
        let standby = input.create_of(version, Creation::in_slot(number, Start::AfterOthers, restarts), env);
        plan.groups.push(stops.chain([standby]).collect::<Vec<_>>().into());
    }
}
