//! Rebalances a service when a node that joined or came back has too few of its tasks.
//!
//! This happens only if the operator requests it, with the service's label [`REBALANCE_LABEL`]. A move is a start-first
//! replacement in the same slot: the new task runs before the old one is stopped, so that there are never fewer
//! tasks than wanted. Tasks move one at a time, to the node that the scheduler would choose, and only if that makes the
//! spread more even. So rebalancing comes to an end.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::labels::REBALANCE_LABEL;
use skep_proto::model::{Service, Timestamp};

use super::update::OccupiedSlot;
use super::{Creation, Input, Start};
use crate::placement;
use crate::reconcile::{Env, Plan};
use crate::store::{Change, Group, Reference};

/// A value of the label: rebalance whenever it is needed.
pub const AUTO: &str = "auto";
/// A value of the label: rebalance once. The label is removed when nothing is left to move.
pub const ONCE: &str = "once";
/// Shortest time between two moves, so that the tasks of a large service do not all restart at once.
const PAUSE: Duration = Duration::from_secs(1);

/// Plans the next move of a service whose tasks all run.
pub(super) fn plan(input: &Input<'_>, slots: &[OccupiedSlot<'_>], env: &mut Env<'_>, plan: &mut Plan) {
    let requested = input.service.spec.annotations.labels.get(REBALANCE_LABEL).map(String::as_str);
    if !matches!(requested, Some(AUTO | ONCE)) || slots.iter().any(|s| !s.is_settled(input.service)) {
        return;
    }
    let Some(number) = next(input, slots, env.now) else {
        if requested == Some(ONCE) {
            plan.groups.push(Group::of(Change::update(&without_label(input.service))));
        }
        return;
    };
    let pause = input.service.spec.update.as_ref().map_or(PAUSE, |update| update.delay.max(PAUSE));
    let last = slots.iter().filter_map(OccupiedSlot::newest).map(|row| row.updated_ms).max().unwrap_or_default();
    let at = Timestamp(last).after(pause);
    if at > env.now {
        plan.recheck(at);
        return;
    }
    let creation = Creation::in_slot(number, Start::Now, Vec::new());
    plan.groups.push(Group::of(input.create(creation, env)));
}

/// The slot whose task should move to the node where the scheduler would put another task.
fn next(input: &Input<'_>, slots: &[OccupiedSlot<'_>], now: Timestamp) -> Option<u32> {
    let state = input.state;
    // A move starts the new task first, but a member must never run twice.
    if placement::holder::has_members(input.service) {
        return None;
    }
    let to = placement::preferred_node(state, input.reference, input.service.spec_version, now)?;
    // A move must make these counts more even: tasks in the domain of each preference, then on the node.
    let preferences = &input.service.spec.task.placement.preferences;
    let path = |node: u32| -> Option<Vec<String>> {
        let record = state.nodes().at(node)?;
        let labels = preferences.iter().map(|preference| placement::rank::value(preference, record).to_owned());
        Some(labels.chain([node.to_string()]).collect())
    };
    let mut counts: BTreeMap<Vec<String>, usize> = BTreeMap::new();
    let mut sources: Vec<(u32, Vec<String>)> = Vec::new();
    for slot in slots {
        let path = path(slot.newest()?.node?.handle())?;
        (1..=path.len()).for_each(|depth| *counts.entry(path[..depth].to_vec()).or_default() += 1);
        sources.push((slot.number, path));
    }
    let to = path(to)?;
    let count = |path: &[String]| counts.get(path).copied().unwrap_or_default();
    let gains = |from: &[String]| {
        let fork = from.iter().zip(&to).position(|(a, b)| a != b);
        fork.is_some_and(|at| count(&to[..=at]) + 1 < count(&from[..=at]))
    };
    let fullness = |path: &[String]| (1..=path.len()).map(|depth| count(&path[..depth])).collect::<Vec<_>>();
    sources
        .iter()
        .filter(|(_, from)| gains(from))
        .max_by_key(|(slot, from)| (fullness(from), *slot))
        .map(|(slot, _)| *slot)
}

fn without_label(service: &Service) -> Service {
    let mut changed = service.clone();
    changed.spec.annotations.labels.remove(REBALANCE_LABEL);
    changed
}
