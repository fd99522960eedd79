use std::collections::BTreeMap;
use std::sync::Arc;

use skep_backend::swarm::{ManagerStatus, NodeStatus, NodeTls};
use skep_core::volumes::{choice, moves};
use skep_proto::ControlError;
use skep_proto::labels::{FORCE_DRAIN_LABEL, LEAVE_VOLUMES_LABEL};
use skep_proto::model::{Availability, Node, NodeId, NodeRole, NodeSpec, NodeState, Version};

use super::{Control, reachability, refusal};
use crate::ca::trust;
use crate::membership::admission;
use crate::store::{Change, Group, Refusal, State};

impl Control {
    pub(super) async fn nodes(&self) -> Result<Vec<NodeStatus>, ControlError> {
        let state = self.read().await?;
        let sorted: BTreeMap<NodeId, &Arc<Node>> = state.nodes().values().map(|n| (n.id, n)).collect();
        self.readings.nodes.note(sorted.values().copied());
        let statuses = self.parts.membership.statuses().await;
        Ok(sorted
            .into_values()
            .map(|n| NodeStatus { node: n.clone(), manager: statuses.get(&n.id).copied(), tls: tls(&state, n) })
            .collect())
    }

    pub(super) async fn node(&self, reference: &str) -> Result<NodeStatus, ControlError> {
        let state = self.read().await?;
        let node = find(&state, reference)?;
        self.readings.nodes.note([&node]);
        let statuses: BTreeMap<NodeId, ManagerStatus> = self.parts.membership.statuses().await;
        let manager = statuses.get(&node.id).copied();
        let tls = tls(&state, &node);
        Ok(NodeStatus { manager, tls, node: reachability::with_reachability(&node, &state) })
    }

    pub(super) async fn update_node(&self, id: NodeId, at: Version, spec: NodeSpec) -> Result<(), ControlError> {
        let state = self.read().await?;
        let found = state.nodes().get(id).ok_or_else(|| not_found(&id.to_string()))?;
        if found.spec.role == NodeRole::Manager && spec.role == NodeRole::Worker {
            let managers = state.nodes().values().filter(|n| n.spec.role == NodeRole::Manager).count();
            if managers <= 1 {
                return Err(refusal::to_control_error(Refusal::LastManager));
            }
            self.parts.membership.check_demotion(id).await?;
        }
        // The leader checks again when the node asks for its Raft id, also one that has not described itself yet.
        if found.spec.role == NodeRole::Worker && spec.role == NodeRole::Manager && admission::is_described(found) {
            admission::check(&state, found).map_err(|refusal| ControlError::FailedPrecondition(refusal.to_string()))?;
        }
        self.change_latest(|state| {
            let found = state.nodes().get(id).ok_or_else(|| not_found(&id.to_string()))?;
            if !self.readings.nodes.is_in_force(found, at) {
                return Err(ControlError::OutOfSequence);
            }
            let mut node = (**found).clone();
            node.spec.clone_from(&spec);
            if found.spec.availability == Availability::Drain && spec.availability != Availability::Drain {
                node.spec.annotations.labels.remove(LEAVE_VOLUMES_LABEL);
                node.spec.annotations.labels.remove(FORCE_DRAIN_LABEL);
            }
            Ok(Some(Change::update(&node)))
        })
        .await?;
        // A client that waits for a drain must not look before the moves of the node's volumes have begun.
        self.wait_while(|state| state.volumes().values().any(|v| v.owner == id && moves::is_due(state, v))).await;
        Ok(())
    }

    pub(super) async fn remove_node(&self, reference: &str, force: bool) -> Result<(), ControlError> {
        let state = self.read().await?;
        let node = find(&state, reference)?;
        if node.spec.role == NodeRole::Manager && node.manager.is_some() {
            // Even with `force` (swarmkit, `RemoveNode`): the Raft group would still count it as a member.
            return Err(ControlError::FailedPrecondition(format!(
                "node {} is a cluster manager and is a member of the raft cluster. It must be demoted to worker \
                 before removal",
                node.id
            )));
        }
        check_removal(&node, force)?;
        if node.manager.is_some() {
            // It is being demoted. Refused if the other managers would lose their quorum.
            self.parts.membership.remove_manager(node.id).await?;
            return self
                .change_latest_together(|state| Ok(state.nodes().get(node.id).map(|node| removal(state, node))))
                .await;
        }
        self.change_latest_together(|state| {
            let node = state.nodes().get(node.id).ok_or_else(|| not_found(reference))?;
            check_removal(node, force)?;
            Ok(Some(removal(state, node)))
        })
        .await
    }
}

/// Deletes a node's record. Tasks continue to wait for its volumes.
fn removal(state: &State, node: &Node) -> Group {
    let mut changes = choice::before_removal(state, node, &mut rand::rng());
    changes.push(Change::delete(node));
    changes.into()
}

fn tls(state: &State, node: &Node) -> NodeTls {
    state.cluster().map(|cluster| trust::of_node(cluster, node)).unwrap_or_default()
}

/// A node that may have tasks is removed only with `force`.
fn check_removal(node: &Node, force: bool) -> Result<(), ControlError> {
    if !force && node.state != NodeState::Down && node.state != NodeState::Disconnected {
        return Err(ControlError::FailedPrecondition(format!("node {} is not down and can't be removed", node.id)));
    }
    Ok(())
}

fn not_found(reference: &str) -> ControlError {
    ControlError::NotFound { kind: "node", reference: reference.to_owned() }
}

/// Like [`find`]; of a host that left and joined again, the node that it is now.
pub(super) fn find_present(state: &State, reference: &str) -> Result<Arc<Node>, ControlError> {
    let mut ready =
        state.nodes().values().filter(|n| n.state == NodeState::Ready && n.description.hostname == reference);
    match (ready.next(), ready.next()) {
        (Some(only), None) => Ok(Arc::clone(only)),
        _ => find(state, reference),
    }
}

/// Finds a node by id, by a host name that only one node has, or by a unique prefix of an id.
fn find(state: &State, reference: &str) -> Result<Arc<Node>, ControlError> {
    if reference.is_empty() {
        return Err(not_found(reference));
    }
    let one_of = |found: Vec<&Arc<Node>>| match found.as_slice() {
        [] => None,
        [one] => Some(Ok(Arc::clone(one))),
        several => {
            Some(Err(ControlError::Ambiguous { kind: "node", reference: reference.to_owned(), matches: several.len() }))
        }
    };
    let exact = reference.parse().ok().and_then(|id| state.nodes().get(id)).cloned();
    exact
        .map(Ok)
        .or_else(|| one_of(state.nodes().values().filter(|n| n.description.hostname == reference).collect()))
        .or_else(|| one_of(state.nodes().by_prefix(reference).collect()))
        .unwrap_or_else(|| Err(not_found(reference)))
}
