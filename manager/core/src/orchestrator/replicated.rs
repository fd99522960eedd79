//! Replicated services: a number of slots, each with a task.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::TaskState;
use skep_proto::model::kube::order::{Order, Pace};
use skep_proto::model::service::UpdateOrder;
use skep_proto::model::volume::VolumeUser;

use super::irreplaceable::{Hold, Holds};
use super::occupied::OccupiedSlot;
use super::restart::Decision;
use super::slot::{self, Slot, Verdict};
use super::update::{self, OtherSlots};
use super::{Creation, Input, MustMove, Start, desire, in_place, job, members, must_move, paced, remove};
use crate::placement::columns::Cache;
use crate::placement::eviction::{self, Drain};
use crate::placement::rank::{self, Replica};
use crate::placement::{budget, holder, mounts};
use crate::reconcile::{Env, Plan};
use crate::store::{Change, Group, TaskRow};

/// Plans a replicated service.
pub(super) fn plan(input: &Input<'_>, replicas: u64, env: &mut Env<'_>) -> Plan {
    let mut plan = Plan::default();
    let mut judged: BTreeMap<u32, (Verdict, Slot<'_>)> = BTreeMap::new();
    let mut kept = budget::kept(input.state, input.reference);
    kept.extend(in_place::kept(input));
    kept.extend(job::kept_migration(input));
    let mut holds = Holds::new(input, &kept);
    let mut held = BTreeMap::new();
    let members = Order::of(&input.service.spec).members;
    let surges = paced::surges(input);
    let mut vacated = BTreeMap::new();
    // A member never runs twice.
    let mut still_running = BTreeSet::new();
    for (number, slot) in Slot::all(input.state, input.reference) {
        let may_run = |row: &TaskRow| {
            !row.is_dead() && (holder::is_member(input.state, row) || !holder::is_lost(input.state, row))
        };
        if members.is_some() && slot.tasks().any(|(_, row)| may_run(row)) {
            still_running.insert(number);
        }
        let verdict = slot.judge_keeping(input.state, env.now, &kept);
        if !surges {
            held.insert(number, start_or_hold(input, &mut holds, number, &slot, env, &mut plan));
        }
        if verdict == Verdict::Empty {
            vacated.insert(number, slot);
        } else {
            judged.insert(number, (verdict, slot));
        }
    }

    let wanted = usize::try_from(replicas).unwrap_or(usize::MAX);
    let highest = u32::try_from(replicas).unwrap_or(u32::MAX);
    let surplus = match members {
        Some(members) => members::surplus(input, members, &judged, highest),
        None => {
            let count = judged.len().saturating_sub(wanted);
            let now =
                removal_order_with_data(input, &judged, count).unwrap_or_else(|| removal_order(input, &judged, count));
            members::Surplus { now, later: Vec::new() }
        }
    };
    judged.retain(|number, _| !surplus.later.contains(number));
    for number in surplus.now {
        if let Some((_, slot)) = judged.remove(&number) {
            let changes: Vec<Change> = slot.tasks().filter_map(|(handle, row)| remove(handle, row)).collect();
            plan.groups.push(changes.into());
        }
    }
    let missing = match members {
        Some(members) => members::missing(input, members, &judged, highest),
        None => (1..).filter(|number| !judged.contains_key(number)).take(wanted.saturating_sub(judged.len())).collect(),
    };
    for number in missing {
        let start = if still_running.contains(&number) { Start::AfterOthers } else { Start::Now };
        let slot = vacated.remove(&number).unwrap_or_default();
        let creation = Creation::in_slot(number, start, Vec::new());
        plan.groups.push(Group::of(input.create_serving(&slot, creation, env)));
    }

    if surges {
        paced::surge::plan(input, judged.into_values().map(|(_, slot)| slot), &kept, env, &mut plan);
        return plan;
    }
    let mut tended = Tended::default();
    for (number, (verdict, slot)) in judged {
        let hold = held.remove(&number).unwrap_or(Hold::None);
        let waits = still_running.contains(&number);
        tended.add(input, JudgedSlot { number, slot, verdict, hold, waits }, env, &mut plan);
    }
    update::plan(input, &tended.occupied, tended.others, env, &mut plan);
    plan
}

/// Starts the prepared tasks of a slot, unless its running task is held.
pub(super) fn start_or_hold(
    input: &Input<'_>,
    holds: &mut Holds<'_>,
    number: u32,
    slot: &Slot<'_>,
    env: &Env<'_>,
    plan: &mut Plan,
) -> Hold {
    let hold = holds.judge(slot, number, env.now);
    if hold == Hold::None {
        input.start_ready(slot, env, plan);
    }
    hold
}

/// A slot that stays, and what was decided about it.
pub(super) struct JudgedSlot<'a> {
    pub number: u32,
    pub slot: Slot<'a>,
    pub verdict: Verdict,
    pub hold: Hold,
    /// A replacement starts only after the old task has exited.
    pub waits: bool,
}

/// The slots that stay.
#[derive(Default)]
pub(super) struct Tended<'a> {
    pub occupied: Vec<OccupiedSlot<'a>>,
    pub others: OtherSlots,
    pub cache: Cache,
    /// See [`paced::surges`].
    pub surges: bool,
}

impl<'a> Tended<'a> {
    /// Replaces the slot's task if necessary.
    pub fn add(&mut self, input: &Input<'_>, judged: JudgedSlot<'a>, env: &mut Env<'_>, plan: &mut Plan) {
        let JudgedSlot { number, slot, verdict, hold, waits } = judged;
        let order = Order::of(&input.service.spec);
        // The new spec may succeed where the old one failed. During a surge, the rollout itself decides when the slot
        // gets the new spec.
        let may_move = order.updates(number) && !self.surges;
        match verdict {
            _ if hold != Hold::None => {
                let waits = hold.only_waits(input.state, &slot);
                hold.plan(input, &slot, number, env, plan);
                if waits {
                    self.others.waiting += 1;
                    return;
                }
            }
            Verdict::Replace { .. } if moves_start_first(input, &slot) => {
                start_elsewhere(input, number, &slot, env, plan)
            }
            Verdict::Replace { at, restarts } => {
                let start = if waits { Start::AfterOthers } else { Start::not_before(at, env.now) };
                let creation = Creation::in_slot(number, start, restarts);
                plan.groups.push(slot.replace(input.create_serving(&slot, creation, env)));
            }
            Verdict::Occupied(occupant) => {
                return self.occupied.push(OccupiedSlot::new(input, number, occupant, slot, &mut self.cache));
            }
            Verdict::Finished | Verdict::Wait { .. } if may_move && slot.is_outdated(input.service) => {
                let creation = Creation::in_slot(number, Start::Now, Vec::new());
                return plan.groups.push(slot.replace(input.create(creation, env)));
            }
            Verdict::Wait { until } => plan.recheck(until),
            Verdict::Finished | Verdict::Empty => return,
        }
        self.others.replaced += 1;
    }
}

/// Whether a task that must leave its node keeps running until its replacement runs: if updates start first, moves do
/// too.
pub(super) fn moves_start_first(input: &Input<'_>, slot: &Slot<'_>) -> bool {
    input.service.spec.update.as_ref().is_some_and(|update| input.order(slot, update.order) == UpdateOrder::StartFirst)
        && slot.tasks().any(|(_, row)| {
            row.is_running()
                && must_move(input.state, row) == Some(MustMove::Unwanted)
                && eviction::drain_of(input.state, row) != Some(Drain::Forced)
        })
}

/// Creates the replacement of a task that must leave its node and runs until then. If a replacement has failed already,
/// the restart policy decides on the next one.
fn start_elsewhere(input: &Input<'_>, number: u32, slot: &Slot<'_>, env: &mut Env<'_>, plan: &mut Plan) {
    let failed = slot.newest().filter(|(_, row)| row.is_dead() && row.desired <= TaskState::Running);
    let (start, restarts) = match failed.map(|(handle, row)| slot::decide(input.state, handle, row, env.now)) {
        None => (Start::Now, Vec::new()),
        Some(Decision::Leave) => return,
        Some(Decision::Wait { until }) => return plan.recheck(until),
        Some(Decision::Replace { at, restarts }) => (Start::not_before(Some(at), env.now), restarts),
    };
    let creation = input.create_serving(slot, Creation::in_slot(number, start, restarts), env);
    // An earlier replacement has exited, or must leave its node too.
    let others = slot.tasks().filter(|(_, row)| !row.is_running());
    let stops = others.filter_map(|(handle, row)| desire(handle, row, TaskState::Shutdown));
    plan.groups.push(stops.chain([creation]).collect::<Vec<_>>().into());
}

/// Returns the first `count` slots to remove if the slots have different copies of their volumes, and otherwise `None`.
/// Slots without data come first, then the highest numbers, which are the newest. Whether a task is running does not
/// count, because it says nothing about the task's data.
fn removal_order_with_data(
    input: &Input<'_>,
    judged: &BTreeMap<u32, (Verdict, Slot<'_>)>,
    count: usize,
) -> Option<Vec<u32>> {
    let state = input.state;
    let service = input.service;
    if count == 0 || !mounts::needs_any(service) {
        return None;
    }
    let copies = |slot: u32| {
        let user = VolumeUser { service: service.spec.annotations.name.clone(), slot };
        let volumes = mounts::of_slot(&service.spec.task, service, slot);
        let records = volumes.iter().flat_map(|volume| state.volumes_named(&volume.name));
        records.filter(|record| record.users.contains(&user)).map(|record| record.id).collect::<Vec<_>>()
    };
    let mut slots: Vec<_> = judged.keys().map(|number| (copies(*number), *number)).collect();
    let differ = slots.iter().any(|(copies, _)| *copies != slots[0].0);
    slots.sort_by_key(|(copies, number)| (!copies.is_empty(), Reverse(*number)));
    differ.then(|| slots.into_iter().take(count).map(|(_, number)| number).collect())
}

fn removal_order(input: &Input<'_>, judged: &BTreeMap<u32, (Verdict, Slot<'_>)>, count: usize) -> Vec<u32> {
    if count == 0 {
        return Vec::new();
    }
    let mut replicas = Vec::new();
    for (number, (verdict, slot)) in judged {
        let is_running = match Pace::of(input.service) {
            Some(_) => slot.tasks().any(|(handle, _)| paced::is_available(input, handle)),
            None => matches!(verdict, Verdict::Occupied(occupant) if occupant.is_running),
        };
        let node = slot.tasks().filter(|(_, row)| row.is_live()).filter_map(|(_, row)| row.node).next_back();
        let node = node.and_then(|node| input.state.nodes().lookup(node)).map(|node| &**node);
        replicas.push(Replica { slot: *number, is_running, node });
    }
    let mut order = rank::removal_order(&replicas, &input.service.spec.task.placement.preferences);
    order.truncate(count);
    order
}
