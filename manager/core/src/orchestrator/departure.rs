//! Hands over the tasks of a node that shuts down. A task that can run elsewhere serves until its replacement does.

use std::collections::BTreeSet;

use skep_proto::model::kube::order::Order;
use skep_proto::model::{Node, NodeState, Service, ServiceMode, TaskState};

use super::in_place;
use crate::placement::{eviction, mounts};
use crate::store::{State, TaskRow};

/// Whether a task is replaced before its node stops. Other tasks follow their volumes, or are replaced afterwards.
pub(crate) fn is_handed_over(state: &State, handle: u32, row: &TaskRow) -> bool {
    let can_move = |service: &Service| {
        matches!(service.spec.mode, ServiceMode::Replicated { .. })
            && service.canary.is_none()
            && Order::of(&service.spec).members.is_none()
            && !mounts::is_bound(&service.spec.task, service)
            && !eviction::has_only_host(state, service, row)
    };
    row.node
        .and_then(|node| state.nodes().lookup(node))
        .is_some_and(|node| node.is_shutting_down() && node.state == NodeState::Ready)
        && row.is_running()
        && !row.is_step()
        && !in_place::has_no_process(state, handle)
        && row.service.and_then(|service| state.services().lookup(service)).is_some_and(|service| can_move(service))
}

/// The services whose tasks on the node are being replaced. A replacement that finds no node is not waited for.
pub fn pending(state: &State, node: &Node) -> BTreeSet<String> {
    let (Some(own), true) = (state.nodes().reference(node.id), node.is_shutting_down()) else { return BTreeSet::new() };
    let is_stuck = |handle| {
        state.task_at(handle).and_then(|task| task.status.reason).is_some_and(|reason| !reason.is_volume_in_transit())
    };
    let pending = |(handle, row): (u32, &TaskRow)| {
        let mut others =
            state.rows_in_slot(row.service?, row.slot).filter(|(_, other)| other.is_live() && other.node != Some(own));
        let is_pending = match others.next() {
            Some((next, other)) if other.state < TaskState::Running => !is_stuck(next),
            Some(_) => row.occupies_node(),
            None => is_handed_over(state, handle, row),
        };
        is_pending.then(|| Some(state.services().lookup(row.service?)?.spec.annotations.name.clone()))?
    };
    state.rows_on_node(own).filter(|(_, row)| row.slot > 0).filter_map(pending).collect()
}
