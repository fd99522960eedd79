//! What nodes are sent: the [`ClusterView`] that sessions read, and what they [`derive`](mod@derive) from it.
//!
//! The dispatcher takes a view of one version of the state, and derives a node's tasks, endpoints, services, networks
//! and peers from it. Comparing these with what the node already has, and sending them, is the dispatcher's work.
//!
//! Guarantees:
//! - A view never changes, so everything that is derived from it is consistent.
//! - A task is assigned only to its own node, and only from the state assigned on. It stays assigned after its exit, so
//!   the node keeps its container until the task is removed.

pub mod derive;
mod view;

use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::model::gateway::{NodeGateway, RoutedService};
use skep_proto::model::session::{AssignedSpec, FileContent, FileId, SpecKey};
use skep_proto::model::status::Reason;
use skep_proto::model::task::NetworkAttachment;
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::{
    Cluster, Document, DocumentId, Network, NetworkId, Node, NodeId, Service, ServiceId, TaskId, TaskState,
};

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
    fn node(&self, id: NodeId) -> Option<Arc<Node>>;
    fn nodes(&self) -> Vec<Arc<Node>>;
    fn node_count(&self) -> usize;
    /// Whether the managers were restored from a backup, and wait for its nodes.
    fn awaits_nodes(&self) -> bool;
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
    /// Whether the service's stack [distrusts images](skep_proto::model::stack::Stack::distrusts_images).
    fn distrusts_images(&self, _service: ServiceId) -> bool {
        false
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
    /// All tasks of a node, including terminated ones.
    fn tasks_on_node(&self, node: NodeId) -> Vec<TaskFacts>;
    /// All tasks of a service, including terminated ones.
    fn tasks_of_service(&self, service: ServiceId) -> Vec<TaskFacts>;
    /// The attachments of plain containers.
    fn tasks_without_service(&self) -> Vec<TaskFacts>;
    /// The spec that tasks with this key were created from.
    fn spec(&self, key: SpecKey) -> Option<Arc<AssignedSpec>>;
    /// The service as it was when that spec came into force.
    fn service_as_of(&self, _key: SpecKey) -> Option<Arc<Service>> {
        None
    }
    /// Content of a secret or config; `None` when it was removed.
    fn file(&self, id: FileId) -> Option<FileContent>;
}
