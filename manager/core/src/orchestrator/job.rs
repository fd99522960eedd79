//! Jobs: tasks that run to completion, once for each execution of the service.
//!
//! An *iteration* is one execution. Its number is the version of the spec that it runs. A new spec begins a new
//! iteration, and the tasks of the old one are removed. A slot is finished when a task of the iteration has completed
//! in it. The restart policy decides on the next attempt after a failure.
//!
//! A job with a schedule is executed when it is due ([`crate::cron`]), not when its spec changes. Its iteration is the
//! last run ([`Service::iteration`]), and a run keeps the spec that it began with. By default runs do not overlap, and
//! the tasks of earlier runs stay as history. If the schedule allows runs to overlap, earlier runs continue, each with
//! its own spec, but do not fill empty slots. All tasks of an overlapping run start at once.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use skep_proto::model::kube::order::Order;
use skep_proto::model::schedule::{Concurrency, Schedule};
use skep_proto::model::status::Reason;
use skep_proto::model::{Service, ServiceMode, TaskState, Timestamp};

use super::slot::{Slot, Verdict};
use super::{Creation, Input, MustMove, Start, dependency, desire, must_move, remove, takes_tasks};
use crate::placement::budget::Kept;
use crate::placement::eviction::{self, Drain};
use crate::placement::filter::suits;
use crate::reconcile::{Env, Plan};
use crate::store::TaskRow;
use crate::store::{Group, Reference, State};

/// Plans a job.
pub(super) fn plan(input: &Input<'_>, env: &mut Env<'_>) -> Plan {
    let Some(service) = executed(input.state, input.service) else { return Plan::default() };
    let input = Input { service, ..*input };
    let overlaps = may_overlap(input.service);
    if input.service.runs.is_some() && !overlaps && has_earlier_tasks(&input) {
        let mut plan = Plan::default();
        current_slots(&input, &mut plan);
        return plan;
    }
    let mut plan = match input.service.spec.mode {
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
            replicated(&input, max_concurrent, total_completions, env)
        }
        ServiceMode::GlobalJob => global(&input, env),
        ServiceMode::Replicated { .. } | ServiceMode::Global => Plan::default(),
    };
    if overlaps {
        earlier_runs(&input, env, &mut plan);
    }
    plan
}

/// Whether earlier runs continue beside the last one.
fn may_overlap(service: &Service) -> bool {
    let schedule = service.runs.and_then(|_| Schedule::read(&service.spec.annotations.labels).ok().flatten());
    schedule.is_some_and(|schedule| schedule.concurrency == Concurrency::Allow)
}

/// Plans the runs before the last one: replaces failed tasks, with the spec of their run. Finished slots become
/// history.
fn earlier_runs(input: &Input<'_>, env: &mut Env<'_>, plan: &mut Plan) {
    let mut runs: BTreeMap<(u64, u32), Slot<'_>> = BTreeMap::new();
    for (handle, row) in input.state.rows_of_service(input.reference) {
        if row.spec_version != input.service.spec_version {
            runs.entry((row.spec_version, row.slot_key())).or_default().push(handle, row);
        }
    }
    for ((version, _), slot) in runs {
        let Some(spec) = input.state.spec(input.reference, version) else { continue };
        let input = Input { service: &spec.service, ..*input };
        input.start_ready(&slot, env, plan);
        let is_global = slot.tasks().all(|(_, row)| row.slot == 0);
        match judge(&input, &slot, env.now) {
            Verdict::Replace { .. } if is_global && slot.is_lost(input.state) => {}
            Verdict::Replace { at, restarts } => {
                let start = Start::not_before(at, env.now);
                let Some((_, row)) = slot.tasks().next() else { continue };
                let creation = match row.node {
                    Some(node) if row.slot == 0 => Creation::on_node(node, start, restarts),
                    _ => Creation::in_slot(row.slot, start, restarts),
                };
                plan.groups.push(slot.replace(input.create(creation, env)));
            }
            Verdict::Finished => plan.groups.extend(slot.stop().map(Group::of)),
            Verdict::Wait { until } => plan.recheck(until),
            Verdict::Occupied(_) | Verdict::Empty => {}
        }
    }
}

/// The service with the spec that the present iteration began with; `None` while there is no iteration.
fn executed<'a>(state: &'a State, service: &'a Service) -> Option<&'a Service> {
    if service.iteration() == service.spec_version {
        return Some(service);
    }
    let reference = state.services().reference(service.id)?;
    state.spec(reference, service.iteration()).map(|spec| &*spec.service)
}

/// Whether the present iteration of a job is not finished: a slot still has to complete, and its restart policy allows
/// it. Tasks on lost nodes are not waited for.
pub fn is_in_progress(state: &State, service: &Service, now: Timestamp) -> bool {
    let found = executed(state, service).and_then(|s| Some((s, state.services().reference(s.id)?)));
    let Some((service, reference)) = found else { return false };
    let input = Input::new(state, reference, service);
    let mut slots = current_slots(&input, &mut Plan::default());
    if has_failed(&input, &slots, now) {
        return false;
    }
    let mut is_finished = |key: u32| {
        let slot = slots.remove(&key).unwrap_or_default();
        slot.is_lost(state) || judge(&input, &slot, now) == Verdict::Finished
    };
    match service.spec.mode {
        ServiceMode::ReplicatedJob { total_completions, .. } => {
            let wanted = u32::try_from(total_completions).unwrap_or(u32::MAX);
            (1..=wanted).any(|number| !is_finished(number))
        }
        ServiceMode::GlobalJob => state.nodes().iter().any(|(node, record)| {
            takes_tasks(record) && suits(record, &service.spec.task) && !is_finished(node.handle())
        }),
        ServiceMode::Replicated { .. } | ServiceMode::Global => false,
    }
}

/// Whether a task of an earlier run may still be running. Tasks on lost nodes do not count, because their exit may
/// never be reported.
fn has_earlier_tasks(input: &Input<'_>) -> bool {
    input.state.rows_of_service(input.reference).any(|(_, row)| {
        row.spec_version != input.service.spec_version
            && !row.is_dead()
            && must_move(input.state, row) != Some(MustMove::Lost)
    })
}

/// Plans a job with a number of completions.
fn replicated(input: &Input<'_>, max_concurrent: u64, completions: u64, env: &mut Env<'_>) -> Plan {
    let mut plan = Plan::default();
    let mut slots = current_slots(input, &mut plan);
    let wanted = u32::try_from(completions).unwrap_or(u32::MAX);
    if has_failed(input, &slots, env.now) {
        let live = slots.values().flat_map(Slot::tasks).filter(|(_, row)| row.is_live());
        plan.groups.extend(live.filter_map(|(handle, row)| desire(handle, row, TaskState::Shutdown)).map(Group::of));
        return plan;
    }
    if let Some(at) = deadline(input, &slots).filter(|at| *at > env.now) {
        plan.recheck(at);
    }
    // The number of completions was reduced.
    for slot in slots.split_off(&wanted.saturating_add(1)).into_values() {
        plan.groups.extend(slot.tasks().filter_map(|(handle, row)| remove(handle, row)).map(Group::of));
    }
    let mut active = 0;
    let mut empty = Vec::new();
    for number in 1..=wanted {
        let slot = slots.remove(&number).unwrap_or_default();
        input.start_ready(&slot, env, &mut plan);
        match judge(input, &slot, env.now) {
            Verdict::Empty => empty.push((number, slot)),
            Verdict::Occupied(_) => active += 1,
            Verdict::Replace { at, restarts } => {
                active += 1;
                let creation = Creation::in_slot(number, Start::not_before(at, env.now), restarts);
                plan.groups.push(slot.replace(input.create(creation, env)));
            }
            Verdict::Wait { until } => {
                active += 1;
                plan.recheck(until);
            }
            Verdict::Finished => {}
        }
    }
    let room = usize::try_from(max_concurrent.saturating_sub(active)).unwrap_or(usize::MAX);
    for (number, slot) in empty.into_iter().take(room) {
        let creation = Creation::in_slot(number, Start::Now, Vec::new());
        plan.groups.push(slot.replace(input.create(creation, env)));
    }
    plan
}

/// Whether the run has passed its deadline or its limit of failures, which ends it in all slots.
fn has_failed(input: &Input<'_>, slots: &BTreeMap<u32, Slot<'_>>, now: Timestamp) -> bool {
    // The newest task of a slot records the restarts of all its predecessors.
    let of_slot = |(handle, row): (u32, &TaskRow)| {
        let earlier = input.state.extra(handle).map_or(0, |extra| extra.restarts.len() as u64);
        earlier + u64::from(matches!(row.state, TaskState::Failed | TaskState::Rejected))
    };
    let limit = Order::of(&input.service.spec).failures;
    limit.is_some_and(|limit| slots.values().filter_map(Slot::newest).map(of_slot).sum::<u64>() > limit)
        || deadline(input, slots).is_some_and(|at| at <= now)
}

fn deadline(input: &Input<'_>, slots: &BTreeMap<u32, Slot<'_>>) -> Option<Timestamp> {
    let time = Order::of(&input.service.spec).deadline?;
    let first = || slots.values().flat_map(Slot::tasks).map(|(_, row)| Timestamp(row.created_ms)).min();
    let is_scheduled = input.service.runs.is_some();
    Some(if is_scheduled { first()? } else { input.service.meta.created_at }.after(time))
}

/// Plans a job that completes once on each node.
fn global(input: &Input<'_>, env: &mut Env<'_>) -> Plan {
    let mut plan = Plan::default();
    let mut slots = current_slots(input, &mut plan);
    for (node, record) in input.state.nodes().iter() {
        let slot = slots.remove(&node.handle()).unwrap_or_default();
        input.start_ready(&slot, env, &mut plan);
        let is_wanted = takes_tasks(record) && suits(record, &input.service.spec.task);
        match judge(input, &slot, env.now) {
            // A task on a lost node may still complete there.
            Verdict::Replace { .. } if slot.is_lost(input.state) => {}
            Verdict::Empty if is_wanted => {
                let creation = Creation::on_node(node, Start::Now, Vec::new());
                plan.groups.push(slot.replace(input.create(creation, env)));
            }
            Verdict::Replace { at, restarts } if is_wanted => {
                let creation = Creation::on_node(node, Start::not_before(at, env.now), restarts);
                plan.groups.push(slot.replace(input.create(creation, env)));
            }
            Verdict::Wait { until } if is_wanted => plan.recheck(until),
            Verdict::Replace { .. } | Verdict::Wait { .. } => plan.groups.extend(slot.stop().map(Group::of)),
            Verdict::Occupied(_) | Verdict::Empty | Verdict::Finished => {}
        }
    }
    plan
}

/// Returns the slots with the tasks of the present iteration. Earlier tasks are removed, or stopped if runs have a
/// history.
fn current_slots<'a>(input: &Input<'a>, plan: &mut Plan) -> BTreeMap<u32, Slot<'a>> {
    let mut slots: BTreeMap<u32, Slot<'a>> = BTreeMap::new();
    for (handle, row) in input.state.rows_of_service(input.reference) {
        if row.spec_version == input.service.spec_version {
            slots.entry(row.slot_key()).or_default().push(handle, row);
        } else if !may_overlap(input.service) {
            let to = if input.service.runs.is_some() { TaskState::Shutdown } else { TaskState::Remove };
            plan.groups.extend(desire(handle, row, to).map(Group::of));
        }
    }
    slots
}

/// A slot with a completed task is finished, even if the restart policy restarts tasks after success.
fn judge(input: &Input<'_>, slot: &Slot<'_>, now: Timestamp) -> Verdict {
    let has_completed = slot.tasks().any(|(_, row)| row.has_completed());
    if has_completed {
        return Verdict::Finished;
    }
    slot.judge_keeping(input.state, now, &finishing(input.state, slot.tasks()))
}

/// A migration is a service, but finishes on a drained node as a job does.
pub(super) fn kept_migration(input: &Input<'_>) -> Kept {
    if input.service.spec.mode != (ServiceMode::Replicated { replicas: 1 }) {
        return Kept::new();
    }
    let mut kept = finishing(input.state, input.rows());
    if !kept.is_empty() && !dependency::is_migration(input.state, input.service) {
        kept.clear();
    }
    kept
}

/// The tasks that run on a drained node. A second run would repeat their work, so they get time to finish.
fn finishing<'a>(state: &State, tasks: impl Iterator<Item = (u32, &'a TaskRow)>) -> Kept {
    let running = tasks.filter(|(_, row)| row.is_running() && eviction::drain_of(state, row) == Some(Drain::Safe));
    running.map(|(_, row)| (row.id, Reason::other("it finishes first"))).collect()
}
