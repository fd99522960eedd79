//! Global services: a task on each node that takes tasks and satisfies the constraints.

use skep_proto::model::kube::order::Pace;
use skep_proto::model::{Availability, NodeState};

use super::occupied::OccupiedSlot;
use super::slot::{Occupied, Slot, Verdict};
use super::update::{self, OtherSlots};
use super::{Creation, Input, MustMove, Start, must_move, remove, revision, takes_tasks};
use crate::placement::columns::Cache;
use crate::placement::filter::suits;
use crate::reconcile::{Env, Plan};
use crate::store::{Change, Group, Reference};

/// Plans a global service.
pub(super) fn plan(input: &Input<'_>, env: &mut Env<'_>) -> Plan {
    let mut slots = Slot::all(input.state, input.reference);
    let mut plan = Plan::default();
    let mut occupied = Vec::new();
    let mut replaced = 0;
    let mut cache = Cache::default();
    for (node, record) in input.state.nodes().iter() {
        let slot = slots.remove(&node.handle()).unwrap_or_default();
        input.start_ready(&slot, env, &mut plan);
        let is_wanted = takes_tasks(record) && suits(record, &input.service.spec.task);
        let is_paused = record.state == NodeState::Ready && record.spec.availability == Availability::Pause;
        let current = input.service.spec_version;
        let mut replace = |version, start, restarts, env: &mut Env<'_>| {
            let creation = input.create_after(&slot, version, Creation::on_node(node, start, restarts), env);
            plan.groups.push(slot.replace(creation));
            replaced += 1;
        };
        match judge(input, &slot, env) {
            // As in Swarm, an update passes a paused node over, and reaches it when it is active again.
            Verdict::Occupied(occupant) if is_paused && let Some(passed) = pass_over(input, &slot, &occupant) => {
                plan.groups.extend(passed.into_iter().map(Group::of));
            }
            Verdict::Occupied(occupant) => occupied.push(OccupiedSlot::new(input, 0, occupant, slot, &mut cache)),
            Verdict::Empty if is_wanted => replace(current, Start::Now, Vec::new(), env),
            Verdict::Replace { at, restarts } if is_wanted => {
                replace(revision::of_replacement(input, &slot, 0), Start::not_before(at, env.now), restarts, env);
            }
            Verdict::Finished | Verdict::Wait { .. } if is_wanted && slot.is_outdated(input.service) => {
                replace(current, Start::Now, Vec::new(), env);
            }
            Verdict::Wait { until } if is_wanted => {
                replaced += 1;
                plan.recheck(until);
            }
            Verdict::Replace { .. } | Verdict::Wait { .. } => plan.groups.extend(slot.stop().map(Group::of)),
            Verdict::Empty | Verdict::Finished => {}
        }
    }
    // The nodes of the remaining slots were removed.
    plan.groups.extend(slots.values().flat_map(Slot::stop).map(Group::of));
    update::plan(input, &occupied, OtherSlots { replaced, waiting: 0 }, env, &mut plan);
    plan
}

/// Removes a new task that the slot's node would have to take. `None` if the update of the slot needs no such task. A
/// DaemonSet has a pace of its own.
fn pass_over(input: &Input<'_>, slot: &Slot<'_>, occupant: &Occupied) -> Option<Vec<Change>> {
    if Pace::of(input.service).is_some() {
        return None;
    }
    let (handle, newest) = slot.newest_live()?;
    if !newest.occupies_node() {
        return Some(remove(handle, newest).into_iter().collect());
    }
    (occupant.spec_version != input.service.spec_version && occupant.older.is_empty()).then(Vec::new)
}

/// Unlike other services, a global service keeps the task on a lost node, because it may still run there.
fn judge(input: &Input<'_>, slot: &Slot<'_>, env: &Env<'_>) -> Verdict {
    match slot.newest_live() {
        Some((newest, row)) if must_move(input.state, row) == Some(MustMove::Lost) => Verdict::Occupied(Occupied {
            newest,
            spec_version: input.service.spec_version,
            // The task counts as running, so that an update does not wait for it.
            is_running: true,
            older: Vec::new(),
        }),
        _ => slot.judge(input.state, env.now),
    }
}
