//! Rollouts that update whole slots, as a Docker update does. They apply to StatefulSets and DaemonSets, and to
//! Deployments without a surge or with a volume for one writer.

use skep_proto::model::kube::order::{Order, Pace};
use skep_proto::model::service::UpdateOrder;
use skep_proto::model::{ServiceMode, TaskState};

use super::is_available;
use super::progress::{self, Stage};
use crate::orchestrator::occupied::OccupiedSlot;
use crate::orchestrator::update;
use crate::orchestrator::{Input, MustMove, desire, must_move};
use crate::reconcile::{Env, Plan};
use crate::store::Group;

/// Plans the next step of a rollout. `replaced` counts the slots outside `slots`, whose tasks are being replaced.
pub fn plan(
    input: &Input<'_>,
    pace: Pace,
    slots: &[OccupiedSlot<'_>],
    replaced: usize,
    env: &mut Env<'_>,
    plan: &mut Plan,
) {
    let service = input.service;
    let order = Order::of(&input.service.spec);
    let is_global = service.spec.mode == ServiceMode::Global;
    let (wanted, unavailable) = match service.spec.mode {
        ServiceMode::Replicated { replicas } => (replicas as usize, pace.unavailable.rounded_down(replicas)),
        ServiceMode::Global | ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {
            (slots.len() + replaced, pace.unavailable.rounded_up((slots.len() + replaced) as u64))
        }
    };
    let surge = pace.surge.rounded_up(wanted as u64);
    let width = unavailable.max(surge).max(1) as usize;
    let is_up = |slot: &OccupiedSlot<'_>| is_up(input, slot);
    let serves = |slot: &OccupiedSlot<'_>| serves(input, slot);
    let spare = width.saturating_sub(wanted.saturating_sub(slots.iter().filter(|slot| serves(slot)).count()));
    if !hand_over(input, slots, spare, plan) {
        return;
    }

    let (mut outdated, others): (Vec<_>, Vec<_>) =
        slots.iter().partition(|slot| slot.is_outdated(service) && order.updates(slot.number));
    let is_behind = |slot: &OccupiedSlot<'_>| !is_up(slot) || !slot.occupant.older.is_empty();
    let pending = wanted.saturating_sub(slots.len()) + others.iter().filter(|slot| is_behind(slot)).count();
    let stage = match (outdated.len(), pending) {
        (0, 0) => Stage::Done,
        (0, _) => Stage::Waiting,
        _ => Stage::Replacing,
    };
    if !progress::record(input, pace, stage, wanted, env.now, plan) {
        return;
    }
    let down = outdated.iter().filter(|slot| !is_up(slot)).count();
    let mut count = width.saturating_sub(pending);
    if order.members.is_some() {
        outdated.reverse();
    }
    if order.members.is_some() && pace.waits_out_failures {
        count = match outdated.first() {
            Some(next) if !is_up(next) => {
                usize::from(!others.iter().any(|slot| slot.number > next.number && is_behind(slot)))
            }
            Some(_) | None => count.saturating_sub(down),
        };
    } else if is_global && surge > 0 {
        // For a DaemonSet, the surge limits the number of nodes with two pods.
        outdated.sort_by_cached_key(|slot| (serves(slot), is_up(slot)));
        let doubled = others.iter().filter(|slot| !slot.occupant.older.is_empty()).count();
        count = outdated.iter().filter(|slot| !serves(slot)).count() + width.saturating_sub(doubled);
    } else {
        if order.members.is_none() {
            outdated.sort_by_cached_key(|slot| slot.newest().map(|row| row.spec_version));
        }
        outdated.sort_by_cached_key(|slot| is_up(slot));
        // Replace unready pods even beyond the limit. An unready member keeps the members above it from starting, and
        // Kubernetes replaces all unready pods of a DaemonSet.
        if is_global || (order.members.is_some() && !others.iter().any(|slot| is_behind(slot))) {
            count = count.max(if is_global { down } else { down.min(1) });
        }
    }
    for slot in outdated.into_iter().take(count) {
        let wanted = if surge > 0 && serves(slot) { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
        // Stop the broken pod of an earlier release, to make room for the new pod.
        if is_global
            && wanted == UpdateOrder::StartFirst
            && !is_up(slot)
            && let Some(stop) = slot.newest().and_then(|row| desire(slot.occupant.newest, row, TaskState::Shutdown))
        {
            plan.groups.push(Group::of(stop));
        } else {
            update::replace(input, slot, input.order(&slot.slot, wanted), env, plan);
        }
    }
}

/// Stops the tasks whose successors may take over. At most `spare` of these stops may leave a slot unavailable, because
/// another pod may have failed while a successor pulled its image. Returns `false` if it stops a successor instead.
fn hand_over(input: &Input<'_>, slots: &[OccupiedSlot<'_>], mut spare: usize, plan: &mut Plan) -> bool {
    let stop = |(handle, row)| desire(handle, row, TaskState::Shutdown).map(Group::of);
    for slot in slots.iter().filter(|slot| !slot.occupant.older.is_empty()) {
        let Some(next) = slot.newest() else { continue };
        let earlier = || slot.slot.tasks().filter(|(_, row)| row.is_running() && row.spec_version != next.spec_version);
        let stops = update::handover(input, slot);
        let is_outdated = slot.is_outdated(input.service);
        let cost = usize::from(!stops.is_empty() && serves(input, slot) && !is_up(input, slot));
        // The API shows a member's successor in place of the member, so the successor must not be left waiting.
        if Order::of(&input.service.spec).members.is_some()
            && next.desired == TaskState::Ready
            && (cost > spare || is_outdated)
            && earlier().any(|(_, row)| must_move(input.state, row).is_none())
        {
            plan.groups.extend(stop((slot.occupant.newest, next)));
            return false;
        }
        // An unready pod of a DaemonSet is not kept beside its successor.
        if slot.number == 0
            && stops.is_empty()
            && next.desired == TaskState::Running
            && !is_outdated
            && !serves(input, slot)
        {
            plan.groups.extend(earlier().filter_map(stop));
        } else if cost <= spare {
            spare -= cost;
            plan.groups.extend(stops);
        }
    }
    true
}

/// Whether the slot's newest task is available. A DaemonSet's pod on a lost node counts as available, so that the
/// rollout does not wait for it.
fn is_up(input: &Input<'_>, slot: &OccupiedSlot<'_>) -> bool {
    let is_lost = |row| must_move(input.state, row) == Some(MustMove::Lost);
    is_available(input, slot.occupant.newest) || (slot.number == 0 && slot.newest().is_some_and(is_lost))
}

fn serves(input: &Input<'_>, slot: &OccupiedSlot<'_>) -> bool {
    is_up(input, slot) || slot.slot.tasks().any(|(handle, _)| is_available(input, handle))
}
