//! What the dispatcher needs of the replicated store.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use skep_proto::model::feature::Feature;
use skep_proto::model::gateway::{NodeGateway, RoutedService};
use skep_proto::model::route::ServiceRoutes;
use skep_proto::model::session::{AssignedSpec, FileContent, FileId, SpecKey};
use skep_proto::model::status::Reason;
use skep_proto::model::task::NetworkAttachment;
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::{
    Cluster, Document, DocumentId, Network, NetworkId, Node, NodeDescription, NodeId, NodeState, Service, ServiceId,
    TaskId, TaskState, TaskStatus,
};

use crate::store::ProposeError;

/// What sessions read of a task. It holds no text but names and aliases, so that it is cheap to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskFacts {
    /// Position of its row in the store, by which changes name it. It is reused after the task is removed.
    pub handle: u32,
    pub id: TaskId,
    /// `None` for the attachment of a plain container.
    pub service: Option<ServiceId>,
    /// Name of the plain container; `None` for a task of a service.
    pub name: Option<String>,
    pub node: Option<NodeId>,
    /// 0 for a task of a global service.
    pub slot: u32,
    /// The service's `spec_version` that the task was created from.
    pub spec_version: u64,
    pub desired: TaskState,
    /// Observed state.
    pub state: TaskState,
    pub attachments: Vec<NetworkAttachment>,
    /// Address of its link to its node, which the routing mesh connects to.
    pub mesh: Option<IpAddr>,
    /// The first task of the pod that it continues; `None` for the first task itself.
    pub pod: Option<TaskId>,
}

/// One immutable version of the cluster. Reading it takes no lock.
pub trait ClusterView: Send + Sync {
    /// Raft index of the last applied entry.
    fn index(&self) -> u64;
    fn cluster(&self) -> Option<Arc<Cluster>>;
    /// Whether all managers do.
    fn supports(&self, feature: Feature) -> bool;
    fn node(&self, id: NodeId) -> Option<Arc<Node>>;
    fn nodes(&self) -> Vec<Arc<Node>>;
    fn node_count(&self) -> usize;
    fn service(&self, id: ServiceId) -> Option<Arc<Service>>;
    fn services(&self) -> Vec<Arc<Service>>;
    fn network(&self, id: NetworkId) -> Option<Arc<Network>>;
    /// The routing mesh, when the operator created it as a network; `None` for the default one.
    fn ingress(&self) -> Option<NetworkId>;
    /// The task whose row has that position.
    fn task_at(&self, handle: u32) -> Option<TaskFacts>;
    fn task(&self, id: TaskId) -> Option<TaskFacts>;
    /// The index of the last change of the task at that position, or a later one.
    fn task_index(&self, _handle: u32) -> u64 {
        self.index()
    }
    fn task_reason(&self, id: TaskId) -> Option<Reason>;
    /// The volumes that the node of the task at this position must not create empty.
    fn recorded_volumes(&self, _handle: u32) -> Vec<String> {
        Vec::new()
    }
    /// What a node has to do about volumes.
    fn volumes_of(&self, _node: NodeId) -> VolumeOrders {
        VolumeOrders::default()
    }
    /// `None` if the node runs no gateway.
    fn gateway_of(&self, _node: NodeId) -> Option<NodeGateway> {
        None
    }
    /// `None` for a service without routes.
    fn routed(&self, _service: &Service) -> Option<RoutedService> {
        None
    }
    fn service_routes(&self, service: &Service) -> Arc<ServiceRoutes> {
        Arc::new(ServiceRoutes::of(&service.spec.annotations.labels))
    }
    /// The records of all certificates, the closed paths, and the routes of all Ingresses.
    fn gateway_documents(&self) -> Vec<DocumentId> {
        Vec::new()
    }
    fn document(&self, _id: DocumentId) -> Option<Arc<Document>> {
        None
    }
    fn document_at(&self, _path: &str) -> Option<Arc<Document>> {
        None
    }
    /// The documents of [`skep_proto::model::kube::namespace`].
    fn namespaces(&self) -> Vec<Arc<Document>> {
        Vec::new()
    }
    /// All tasks of a node, ended ones included.
    fn tasks_on_node(&self, node: NodeId) -> Vec<TaskFacts>;
    /// All tasks of a service, ended ones included.
    fn tasks_of_service(&self, service: ServiceId) -> Vec<TaskFacts>;
    /// The attachments of plain containers.
    fn tasks_without_service(&self) -> Vec<TaskFacts>;
    /// The spec that tasks with this key were created from.
    fn spec(&self, key: SpecKey) -> Option<Arc<AssignedSpec>>;
    /// The service as it was when that spec began.
    fn service_as_of(&self, _key: SpecKey) -> Option<Arc<Service>> {
        None
    }
    /// Content of a secret or config; `None` when it was removed.
    fn file(&self, id: FileId) -> Option<FileContent>;
}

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
