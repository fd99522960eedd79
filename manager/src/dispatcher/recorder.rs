//! Proposes what the dispatcher writes: statuses of tasks, and records of nodes.

use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Node, NodeDescription, NodeId, NodeState};

use super::status::StatusUpdate;
use crate::store::{self, Change, Group, Outcome, Propose, ProposeError, Refusal, State, Store};

/// Bytes of text in one proposal of statuses at most: half of an entry, to leave room for the encoding.
const BATCH_BYTES: usize = store::MAX_ENTRY_BYTES / 2;
/// Attempts to change a node's record while others change it too.
const TRIES: usize = 5;

/// New values for a node's record. `None` leaves a field as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeChange {
    pub node: NodeId,
    pub state: NodeState,
    /// Why the node is in that state, for people; empty when it is ready.
    pub message: String,
    pub description: Option<NodeDescription>,
    /// Address that its session comes from.
    pub address: Option<IpAddr>,
}

impl NodeChange {
    fn applied_to(&self, node: &Node) -> Node {
        let mut changed = node.clone();
        // A doubt can be written after the verdict. The node has no deadline then, and would stay unknown.
        if (node.state, self.state) == (NodeState::Down, NodeState::Unknown) {
            return changed;
        }
        changed.state = self.state;
        changed.message.clone_from(&self.message);
        if let Some(description) = &self.description {
            changed.description = description.clone();
        }
        changed.address = self.address.or(changed.address);
        changed
    }
}

#[derive(Clone)]
pub struct Recorder {
    store: Arc<Store>,
    proposer: Arc<dyn Propose>,
}

impl Recorder {
    pub fn new(store: Arc<Store>, proposer: Arc<dyn Propose>) -> Self {
        Self { store, proposer }
    }

    /// Commits statuses. A status that is outdated, or whose task was removed or is assigned to another node, is
    /// dropped without an error.
    ///
    /// # Errors
    /// When nothing could be committed.
    pub async fn record_statuses(&self, batch: Vec<StatusUpdate>) -> Result<(), ProposeError> {
        let state = self.store.view();
        for changes in into_changes(&state, &batch) {
            match self.proposer.propose(Group::from(changes)).await {
                Ok(Outcome::Applied { .. }) => {}
                // A refused status is a defect of the program: another attempt would be refused too.
                Ok(Outcome::Refused(refusal)) => tracing::error!(%refusal, "statuses were refused"),
                Err(ProposeError::Refused(reason)) => tracing::error!(reason, "statuses were refused"),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Commits a change of a node's record. A removed node is not an error.
    ///
    /// # Errors
    /// When it could not be committed.
    pub async fn change_node(&self, change: NodeChange) -> Result<(), ProposeError> {
        for _ in 0..TRIES {
            let state = self.store.view();
            let Some(node) = state.nodes().get(change.node).cloned() else { return Ok(()) };
            let mut changed = change.applied_to(&node);
            if state.cluster_version().is_some_and(|version| version < CLUSTER_VERSION) {
                drop_what_is_new(&mut changed.description);
            }
            if changed == *node {
                return Ok(());
            }
            match self.proposer.propose(Group::of(Change::update(&changed))).await? {
                Outcome::Applied { .. } | Outcome::Refused(Refusal::NotFound { .. }) => return Ok(()),
                Outcome::Refused(Refusal::OutOfSequence { .. }) => {}
                Outcome::Refused(refusal) => return Err(ProposeError::Refused(refusal.to_string())),
            }
        }
        Err(ProposeError::Refused("the node's record changes too often".into()))
    }
}

/// Removes what a manager of the previous cluster version would drop. This is all that the present version has added.
fn drop_what_is_new(description: &mut NodeDescription) {
    for report in &mut description.transfers {
        report.check = None;
    }
    description.networks.clear();
    if let Some(health) = &mut description.health {
        health.used_memory_percent = 0;
    }
}

/// Statuses as changes of the log, in groups that fit an entry. Statuses of tasks that were removed or are assigned to
/// another node are left out.
fn into_changes(state: &State, batch: &[StatusUpdate]) -> Vec<Vec<Change>> {
    let mut groups: Vec<Vec<Change>> = Vec::new();
    let mut bytes = usize::MAX;
    for update in batch {
        let Some(task) = state.reference(update.task) else { continue };
        let Some(row) = state.row(task) else { continue };
        let node = row.node.and_then(|node| state.nodes().lookup(node)).map(|node| node.id);
        if node != Some(update.node) {
            continue;
        }
        let change = state.report_status(task, &update.status);
        let text = 64 + change.as_ref().map_or(0, Change::encoded_len);
        let len = groups.last().map_or(usize::MAX, Vec::len);
        if bytes.saturating_add(text) > BATCH_BYTES || len >= store::MAX_ENTRY_CHANGES - 1 {
            groups.push(Vec::new());
            bytes = 0;
        }
        bytes += text;
        let group = groups.last_mut().expect("one was pushed for the first update");
        group.extend(change);
        // The node's former manager may be late, and its store behind: so an address is never taken away.
        if update.mesh.is_some() && update.mesh != row.mesh.map(Into::into) && update.status.state >= row.state {
            group.push(Change::Mesh { task, address: update.mesh });
        }
    }
    groups.retain(|group| !group.is_empty());
    groups
}
