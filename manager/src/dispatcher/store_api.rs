//! What the dispatcher needs of the replicated store.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
pub use skep_core::assignments::{ClusterView, TaskFacts};
use skep_proto::model::{
    DocumentId, NetworkId, Node, NodeDescription, NodeId, NodeState, ServiceId, TaskId, TaskStatus,
};

use crate::store::ProposeError;

/// A changed task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TouchedTask {
    /// Position of its row.
    pub handle: u32,
    /// Its service; also set when the task was removed.
    pub service: Option<ServiceId>,
    /// Its node before the change.
    pub old_node: Option<NodeId>,
    /// Its node after the change.
    pub new_node: Option<NodeId>,
}

/// Keys whose value changed. The values are read from a view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Touched {
    pub tasks: Vec<TouchedTask>,
    pub services: Vec<ServiceId>,
    pub networks: Vec<NetworkId>,
    pub nodes: Vec<NodeId>,
    /// The cluster's own record.
    pub cluster: bool,
    /// The record of a volume that nodes may be sent.
    pub volumes: bool,
    /// A document that nodes may be sent for their pods.
    pub pod_documents: bool,
    /// Records of certificates, routes of Ingresses, closed paths, and documents that were removed.
    pub gateway_documents: Vec<DocumentId>,
}

/// Changes since the last ones that were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changes {
    Some(Touched),
    /// The reader is too far behind: everything may have changed.
    All,
}

/// A reported status that is to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusUpdate {
    pub task: TaskId,
    /// The node that reported it; the store checks again that the task is assigned to it.
    pub node: NodeId,
    pub status: TaskStatus,
    /// Address of the task's link to its node, which the routing mesh connects to. `None` keeps the recorded one.
    pub mesh: Option<IpAddr>,
}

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
    pub fn applied_to(&self, node: &Node) -> Node {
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

/// The store, as the dispatcher uses it.
#[async_trait]
pub trait ClusterStore: Send + Sync + 'static {
    /// The latest version.
    fn view(&self) -> Arc<dyn ClusterView>;

    /// The latest version, and a watch that reports every change after it.
    fn watch(&self) -> (Arc<dyn ClusterView>, Box<dyn ClusterWatch>);

    /// Commits statuses. A status that is outdated, or whose task was removed or is assigned to another node, is
    /// dropped without an error.
    ///
    /// # Errors
    /// When nothing could be committed.
    async fn record_statuses(&self, batch: Vec<StatusUpdate>) -> Result<(), ProposeError>;

    /// Commits a change of a node's record. A removed node is not an error.
    ///
    /// # Errors
    /// When it could not be committed.
    async fn change_node(&self, change: NodeChange) -> Result<(), ProposeError>;
}

#[async_trait]
pub trait ClusterWatch: Send {
    /// Waits for a newer version, and returns it with exactly its changes. `None` when the store is gone.
    ///
    /// # Cancel safety
    /// Must be safe.
    async fn next(&mut self) -> Option<(Arc<dyn ClusterView>, Changes)>;
}
