//! PodDisruptionBudgets during a drain: which pods have to stay on their drained node for now.
//!
//! The pods that must leave form one queue, and each budget lets as many of them go as it can spare. The order follows
//! from the state alone, so the planners of different services and of volumes agree without storing it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::{FORCE_DRAIN_LABEL, LEAVE_VOLUMES_LABEL, STACK_LABEL};
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::kube::budget::Budget;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::service::UpdateOrder;
use skep_proto::model::status::Reason;
use skep_proto::model::volume::STAY;
use skep_proto::model::{Availability, Labels, Node, NodeState, Service, ServiceMode, TaskId};

use super::{eviction, mounts};
use crate::pods;
use crate::store::{Reference, ServiceRef, State, TaskRow};

/// The tasks that stay, with the reason.
pub type Kept = BTreeMap<TaskId, Reason>;

/// Whether a budget may concern the service now. It is cheap, and false for all services that kubectl did not create.
pub fn is_draining(state: &State, reference: ServiceRef) -> bool {
    let is_drained = |row: &TaskRow| ready_node(state, row).is_some_and(is_drained_safely);
    state
        .services()
        .lookup(reference)
        .is_some_and(|service| service.spec.annotations.labels.contains_key(DOCUMENT_LABEL))
        && state.rows_of_service(reference).any(|(_, row)| row.is_running() && is_drained(row))
}

/// The tasks in the namespace of the service that a budget keeps on their drained nodes.
pub fn kept(state: &State, reference: ServiceRef) -> Kept {
    let Some(service) = state.services().lookup(reference) else { return Kept::new() };
    if !is_draining(state, reference) {
        return Kept::new();
    }
    let namespace = service.spec.annotations.labels.get(STACK_LABEL).and_then(|stack| pods::namespace(state, stack));
    let Some(namespace) = namespace.filter(|namespace| !namespace.budgets.is_empty()) else { return Kept::new() };
    let pods = pods_of(state, &namespace);
    let mut accounts: Vec<Account<'_>> = namespace.budgets.iter().map(|one| Account::of(state, one, &pods)).collect();
    let mut queue: Vec<(Turn, &Pod<'_>)> = pods.iter().filter_map(|pod| Some((pod.turn(state)?, pod))).collect();
    queue.sort_by_key(|(turn, pod)| (*turn, pod.row.created_index, pod.row.id));
    let mut kept = Kept::new();
    for (_, pod) in queue {
        let mut own: Vec<_> = accounts.iter_mut().filter(|account| account.budget.pods.matches(&pod.labels)).collect();
        match own.iter().find(|account| !account.allows(pod)) {
            Some(short) => {
                let budget = short.budget.name.clone();
                let desired = short.desired;
                let healthy = short.left;
                kept.insert(pod.row.id, Reason::DisruptionBudget { budget, desired, healthy });
            }
            None => own.iter_mut().for_each(|account| account.left -= u64::from(pod.is_healthy)),
        }
    }
    kept
}

/// A pod, represented by the best task of its slot.
struct Pod<'a> {
    service: &'a Service,
    reference: ServiceRef,
    row: &'a TaskRow,
    labels: Labels,
    is_healthy: bool,
}

/// The position of a pod in the queue. A pod whose volume may find no other node comes last, so that it does not delay
/// other pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// Stopping an unhealthy pod costs a budget nothing.
    Unhealthy,
    Copying,
    WithoutVolume,
    WithVolume,
}

struct Account<'a> {
    budget: &'a Budget,
    desired: u64,
    /// The number of healthy pods, minus the pods that were already allowed to leave.
    left: u64,
}

fn pods_of<'a>(state: &'a State, namespace: &Namespace) -> Vec<Pod<'a>> {
    let mut pods = Vec::new();
    for workload in &namespace.workloads {
        let service = state.services().named(&workload.service).filter(|service| !service.pending_delete);
        let Some((service, reference)) = service.and_then(|s| Some((s, state.services().reference(s.id)?))) else {
            continue;
        };
        // During an update a slot has two live tasks.
        let mut slots = BTreeMap::new();
        for (handle, row) in state.rows_of_service(reference) {
            let is_healthy = row.is_running()
                && ready_node(state, row).is_some_and(|node| !eviction::must_stop(state, row, node))
                && state.is_ready(handle);
            let rank = (is_healthy, row.is_running(), row.created_index);
            let best = slots.entry(row.slot_key()).or_insert((rank, row));
            if rank > best.0 {
                *best = (rank, row);
            }
        }
        pods.extend(slots.into_values().filter_map(|((is_healthy, ..), row)| {
            let spec = state.spec_of(row)?;
            let labels =
                workload.own_labels(row.id).cloned().unwrap_or_else(|| pods::labels(workload, service, spec, row.slot));
            Some(Pod { service, reference, row, labels, is_healthy })
        }));
    }
    pods
}

fn ready_node<'a>(state: &'a State, row: &TaskRow) -> Option<&'a Node> {
    state.nodes().lookup(row.node?).map(|node| &**node).filter(|node| node.state == NodeState::Ready)
}

fn is_drained_safely(node: &Node) -> bool {
    node.spec.availability == Availability::Drain && !node.spec.annotations.labels.contains_key(FORCE_DRAIN_LABEL)
}

impl Pod<'_> {
    /// Returns the pod's position in the queue. Returns `None` unless a drain would stop the pod before its replacement
    /// runs.
    fn turn(&self, state: &State) -> Option<Turn> {
        let row = self.row;
        let spec = &self.service.spec;
        let node = ready_node(state, row).filter(|node| is_drained_safely(node))?;
        if !row.is_running()
            || !matches!(spec.mode, ServiceMode::Replicated { .. })
            || eviction::must_stop(state, row, node)
        {
            return None;
        }
        let turn = if mounts::is_bound(&spec.task, self.service) {
            let stays =
                mounts::policy(self.service) == STAY || node.spec.annotations.labels.contains_key(LEAVE_VOLUMES_LABEL);
            let mut records =
                mounts::of_task(state, row).into_iter().filter_map(|one| state.volume_on(&one.name, node.id));
            match records.any(|record| record.moving.is_some()) {
                true => Turn::Copying,
                false => (!stays).then_some(Turn::WithVolume)?,
            }
        } else {
            let starts_first = spec.update.as_ref().is_some_and(|update| update.order == UpdateOrder::StartFirst)
                && !mounts::conflicts(state, self.service, &spec.task, row.slot, row);
            (!starts_first).then_some(Turn::WithoutVolume)?
        };
        Some(if self.is_healthy { turn } else { Turn::Unhealthy })
    }
}

impl<'a> Account<'a> {
    fn of(state: &State, budget: &'a Budget, pods: &[Pod<'_>]) -> Self {
        let selected: Vec<&Pod<'_>> = pods.iter().filter(|pod| budget.pods.matches(&pod.labels)).collect();
        let mut seen = BTreeSet::new();
        let wanted = |pod: &&Pod<'_>| match pod.service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            _ => state.rows_of_service(pod.reference).filter(|(_, row)| row.is_live()).count() as u64,
        };
        let expected = selected.iter().filter(|pod| seen.insert(pod.reference.handle())).map(wanted).sum();
        Self {
            budget,
            desired: budget.desired(expected),
            left: selected.iter().filter(|pod| pod.is_healthy).count() as u64,
        }
    }

    fn allows(&self, pod: &Pod<'_>) -> bool {
        if pod.is_healthy { self.left > self.desired } else { self.left >= self.desired || self.budget.frees_unhealthy }
    }
}
