//! The cluster as APIs see it.
//!
//! [`Swarm`] answers on every daemon: is there a cluster, make one, join one, leave it. [`ControlPlane`] answers on
//! managers only. Every read is linearizable and every write is on disk on a majority before it returns, whichever
//! manager is asked: forwarding to the leader happens behind these calls.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use skep_backend::counters::TaskCounters;
use skep_backend::events::{ChangeQuery, Event, EventFeed};
use skep_backend::swarm::{InitRequest, JoinRequest, ManagerStatus, NodeStatus, ServiceStatus, TaskView};
use skep_backend::usage::NetworkUsage;
use skep_backend::{BoxDuplex, Reference};
use skep_core::admission::services::ServiceUpdate;
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::image_transfer::OfferedImage;
use skep_proto::model::transfer::{MoveRequest, MoveRoute};
use skep_proto::model::volume::VolumeChoice;
use skep_proto::model::{
    Cluster, ClusterSpec, Config, ConfigId, ConfigSpec, ContainerId, Document, DocumentId, Network, NetworkId,
    NetworkSpec, NodeId, NodeSpec, Secret, SecretId, SecretSpec, ServiceId, ServiceSpec, TaskId, TaskState, Version,
};

use crate::protection::Protect;
use crate::state::Followed;

/// Membership of this node in a cluster.
#[async_trait]
pub trait Swarm: Send + Sync + 'static {
    /// What this node knows of its cluster. Never fails and never waits for other nodes.
    fn status(&self) -> SwarmStatus;

    /// The control plane, when this node is a manager.
    ///
    /// # Errors
    /// [`ControlError::NotInSwarm`], [`ControlError::NotManager`], [`ControlError::ManagerStopped`],
    /// [`ControlError::Locked`].
    fn control(&self) -> Result<Arc<dyn ControlPlane>, ControlError>;

    /// Creates a cluster with this node as its only manager.
    ///
    /// # Errors
    /// [`ControlError::AlreadyInSwarm`], [`ControlError::InvalidArgument`] for addresses that this node does not have.
    async fn init(&self, request: InitRequest) -> Result<NodeId, ControlError>;

    /// Joins a cluster. The token decides whether as a worker or as a manager.
    ///
    /// # Errors
    /// [`ControlError::AlreadyInSwarm`], [`ControlError::JoinRefused`].
    async fn join(&self, request: JoinRequest) -> Result<(), ControlError>;

    /// Gives a worker further addresses of its managers, and waits for its session.
    ///
    /// # Errors
    /// [`ControlError::NotInSwarm`]; [`ControlError::FailedPrecondition`] on a manager, and if no manager answers.
    async fn reconnect(&self, _managers: &[String]) -> Result<(), ControlError> {
        Err(ControlError::Unsupported("reconnecting".into()))
    }

    /// Unlocks a locked manager with the unlock key.
    ///
    /// # Errors
    /// [`ControlError::Unsupported`] where managers cannot be locked, [`ControlError::InvalidArgument`] for a wrong key.
    async fn unlock(&self, _key: &str) -> Result<(), ControlError> {
        Err(ControlError::Unsupported("unlocking a manager".into()))
    }

    /// Those of this node's volumes that services of its cluster need, whether or not they have a task here.
    ///
    /// # Errors
    /// [`ControlError::FailedPrecondition`] when the managers cannot be asked.
    async fn needed_volumes(&self, _names: Vec<String>) -> Result<Vec<String>, ControlError> {
        Ok(Vec::new())
    }

    /// Asks a manager for [`skep_core::stack_storage::other_owners`]. `None` if none answers.
    async fn other_owners(&self, _volumes: Vec<String>) -> Option<std::collections::BTreeMap<String, String>> {
        Some(std::collections::BTreeMap::new())
    }

    /// Reports to the managers that an operator has removed these volumes of this node.
    async fn volumes_removed(&self, _names: Vec<String>) {}

    /// Leaves the cluster and deletes its state: certificates, Raft log, tasks.
    ///
    /// # Errors
    /// Without `force`, a manager that the cluster cannot safely lose is refused with
    /// [`ControlError::FailedPrecondition`].
    async fn leave(&self, force: bool) -> Result<(), ControlError>;
}

/// What this node knows of its cluster (Engine API, `SwarmInfo`).
#[derive(Debug, Clone, PartialEq)]
pub struct SwarmStatus {
    pub state: LocalState,
    pub node: Option<NodeId>,
    /// The advertised address.
    pub address: Option<IpAddr>,
    /// This node is a manager and can answer requests.
    pub is_manager: bool,
    /// Why the node is not active, for the user; empty when there is no error.
    pub error: String,
    /// The known managers.
    pub managers: Vec<(NodeId, SocketAddr)>,
    /// Present on a manager that has a leader.
    pub counts: Option<ClusterCounts>,
}

/// Counts that `docker info` shows.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterCounts {
    pub cluster: Arc<Cluster>,
    pub nodes: u64,
    pub managers: u64,
}

/// State of this node's membership (Engine API, `LocalNodeState`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalState {
    Inactive,
    Pending,
    Active,
    /// The node cannot continue; [`SwarmStatus::error`] says why.
    Error,
    /// The manager waits for the unlock key.
    Locked,
}

/// A manager's state and its documents: all that an apply needs.
#[async_trait]
pub trait Documents: Send + Sync + 'static {
    /// The state as this manager has it: it may lack the latest changes that other managers acknowledged.
    fn state(&self) -> Arc<View>;
    /// A state that contains every change acknowledged before this call.
    async fn current_state(&self) -> Result<Arc<View>, ControlError>;
    /// A state that contains every change acknowledged more than `age` ago. Most calls need no other manager.
    async fn recent_state(&self, _age: Duration) -> Result<Arc<View>, ControlError> {
        self.current_state().await
    }
    fn follow(&self) -> Followed;

    /// Stores a document: version 0 creates it, any other is the one that the caller read. Returns it as stored.
    ///
    /// # Errors
    /// [`ControlError::NameConflict`] for a path that is taken, [`ControlError::OutOfSequence`],
    /// [`ControlError::FailedPrecondition`] while a manager runs a release without documents.
    async fn put_document(&self, document: Document) -> Result<Arc<Document>, ControlError>;
    /// Removes a document; version 0 removes any.
    async fn remove_document(&self, id: DocumentId, at: Version) -> Result<(), ControlError>;

    /// Executes all of the steps or none, as [`Step::Together`] does.
    ///
    /// # Errors
    /// The refusal of the first step that is not possible. After [`ControlError::OutOfSequence`], steps that are made of
    /// the current state may succeed.
    async fn transact(&self, steps: Vec<Step>) -> Result<(), ControlError>;
}

/// What managers do for clients. An update names the version that the client read.
#[async_trait]
pub trait ControlPlane: Documents {
    /// The same for changes that `author` makes: events name them.
    fn by(self: Arc<Self>, author: Arc<str>) -> Arc<dyn ControlPlane>;

    async fn cluster(&self) -> Result<Arc<Cluster>, ControlError>;
    async fn update_cluster(&self, at: Version, spec: ClusterSpec, rotate: Rotations) -> Result<(), ControlError>;

    async fn unlock_key(&self) -> Result<String, ControlError> {
        Err(ControlError::Unsupported("the unlock key".into()))
    }

    /// The cluster's whole state with every key, for `skep cluster restore`.
    async fn backup(&self) -> Result<Vec<u8>, ControlError> {
        Err(ControlError::Unsupported("a backup of the cluster".into()))
    }

    /// Ordered by id.
    async fn nodes(&self) -> Result<Vec<NodeStatus>, ControlError>;
    async fn node(&self, reference: &Reference) -> Result<NodeStatus, ControlError>;
    /// The managers as the leader sees them, or as this one does when there is no leader. Never waits for a majority.
    async fn managers(&self) -> BTreeMap<NodeId, ManagerStatus> {
        let nodes = self.nodes().await.unwrap_or_default();
        nodes.into_iter().filter_map(|status| Some((status.node.id, status.manager?))).collect()
    }
    async fn update_node(&self, id: NodeId, at: Version, spec: NodeSpec) -> Result<(), ControlError>;
    /// Removes a node that is down, or any node with `force`. Refused where the managers would lose their quorum.
    async fn remove_node(&self, reference: &Reference, force: bool) -> Result<(), ControlError>;

    /// Ordered by id.
    async fn services(&self, filter: &ObjectFilter) -> Result<Vec<ServiceStatus>, ControlError>;
    async fn service(&self, reference: &Reference) -> Result<ServiceStatus, ControlError>;
    async fn create_service(&self, spec: ServiceSpec) -> Result<ServiceId, ControlError>;
    async fn update_service(&self, reference: &Reference, update: ServiceUpdate) -> Result<(), ControlError>;
    /// Removes a service; its tasks stop afterwards.
    async fn remove_service(&self, reference: &Reference) -> Result<(), ControlError>;

    /// Spreads the tasks of a replicated service evenly over the nodes, once. Tasks move one by one, and each
    /// replacement runs before the old task stops.
    ///
    /// # Errors
    /// [`ControlError::InvalidArgument`] for a service that is not replicated.
    async fn rebalance_service(&self, _reference: &Reference) -> Result<(), ControlError> {
        Err(ControlError::Unsupported("rebalancing a service".into()))
    }

    /// Ordered by id.
    async fn tasks(&self, filter: &TaskFilter) -> Result<Vec<TaskView>, ControlError>;
    /// Yields each task of a service once, as soon as it has a container: first the present ones, then those that start
    /// later. Without vitals.
    fn started_tasks(&self, service: ServiceId) -> BoxStream<'static, TaskView>;
    async fn task(&self, reference: &Reference) -> Result<TaskView, ControlError>;
    /// Stops a task of a service, which then gets another one. Deletes the record of a task that has ended.
    async fn stop_task(&self, _id: TaskId) -> Result<(), ControlError> {
        Err(ControlError::Unsupported("stopping a task".into()))
    }
    /// Ends a member's task on a node that is not ready, on the caller's word that it no longer runs.
    async fn abandon_task(&self, _id: TaskId) -> Result<(), ControlError> {
        Err(ControlError::Unsupported("abandoning a task".into()))
    }

    /// Ordered by id.
    async fn networks(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Network>>, ControlError>;
    async fn network(&self, reference: &Reference) -> Result<Arc<Network>, ControlError>;
    async fn network_usage(&self, reference: &Reference) -> Result<NetworkUsage, ControlError>;
    /// Creates a network; returns when its subnets are allocated.
    async fn create_network(&self, spec: NetworkSpec) -> Result<NetworkId, ControlError>;
    /// Refused while the network is used.
    async fn remove_network(&self, reference: &Reference) -> Result<(), ControlError>;

    /// Ordered by id, without content.
    async fn secrets(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Secret>>, ControlError>;
    /// Without content.
    async fn secret(&self, reference: &Reference) -> Result<Arc<Secret>, ControlError>;
    async fn create_secret(&self, spec: SecretSpec) -> Result<SecretId, ControlError>;
    /// Only labels can change.
    async fn update_secret(&self, reference: &Reference, at: Version, spec: SecretSpec) -> Result<(), ControlError>;
    /// Refused while the secret is used.
    async fn remove_secret(&self, reference: &Reference) -> Result<(), ControlError>;

    /// Ordered by id.
    async fn configs(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Config>>, ControlError>;
    async fn config(&self, reference: &Reference) -> Result<Arc<Config>, ControlError>;
    async fn create_config(&self, spec: ConfigSpec) -> Result<ConfigId, ControlError>;
    /// Only labels can change.
    async fn update_config(&self, reference: &Reference, at: Version, spec: ConfigSpec) -> Result<(), ControlError>;
    /// Refused while the config is used.
    async fn remove_config(&self, reference: &Reference) -> Result<(), ControlError>;

    /// Makes a node's copy of a volume the current one.
    async fn use_volume(&self, _name: &str, _choice: VolumeChoice) -> Result<(), ControlError> {
        Err(ControlError::Unsupported("choosing the copy of a volume".into()))
    }
    /// Begins or cancels the move of a volume. The leader carries it out.
    async fn move_volume(&self, _name: &str, _request: MoveRequest) -> Result<MoveRoute, ControlError> {
        Err(ControlError::Unsupported("moving a volume".into()))
    }
    /// Deletes the records of a volume's lost copies, so that no task waits for them.
    async fn forget_volume(&self, _name: &str) -> Result<(), ControlError> {
        Err(ControlError::Unsupported("forgetting a volume".into()))
    }

    /// Backups, standbys and restores.
    ///
    /// # Errors
    /// [`ControlError::Unsupported`] where there are none.
    fn protect(&self) -> Result<&dyn Protect, ControlError> {
        Err(ControlError::Unsupported("protecting volumes".into()))
    }

    /// # Errors
    /// [`ControlError::Unsupported`] where there is no gateway.
    fn gateway(&self) -> Result<&dyn crate::gateway::Routes, ControlError> {
        Err(ControlError::Unsupported("routing".into()))
    }

    /// Finds the node of a task's container, by the container's id, a unique prefix of it, or its name. `None` when no
    /// task has such a container: then only the node that was asked can have it, as a plain container.
    async fn locate_container(&self, reference: &Reference) -> Result<Option<ContainerLocation>, ControlError>;

    /// Events of the cluster's objects.
    fn events(&self) -> EventFeed;
    /// What clients have changed in the last 90 days, as far as this manager has seen it.
    async fn changes(&self, _query: ChangeQuery) -> std::io::Result<Vec<Event>> {
        Ok(Vec::new())
    }
    /// Tasks that failed and started since this manager did.
    fn task_counters(&self) -> Arc<TaskCounters> {
        Arc::default()
    }

    /// Finds an image on the nodes; returns for each of `nodes` what it needs to fetch the image from the others.
    ///
    /// # Errors
    /// [`ControlError::NotFound`] if no node has the image.
    async fn offer_image(&self, _reference: &str, _nodes: &[NodeId]) -> Result<Vec<OfferedImage>, ControlError> {
        Err(ControlError::Unsupported("images of other nodes".into()))
    }

    /// Connects to another node's engine, which speaks the Docker Engine API there, for its own containers only.
    async fn open_engine(&self, node: NodeId) -> Result<BoxDuplex, ControlError>;
}

/// Which keys and tokens an update of the cluster rotates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rotations {
    pub worker_token: bool,
    pub manager_token: bool,
    pub unlock_key: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerLocation {
    pub container: ContainerId,
    pub node: NodeId,
}

/// Selects objects. An empty set matches everything; within a set one match is enough, except for labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObjectFilter {
    /// Prefixes.
    pub ids: BTreeSet<String>,
    /// Prefixes.
    pub names: BTreeSet<String>,
    /// `key` or `key=value`; all must match.
    pub labels: BTreeSet<String>,
    /// `replicated`, `global`, `replicated-job`, `global-job`.
    pub modes: BTreeSet<String>,
}

/// Selects tasks. An empty set matches everything; within a set one match is enough, except for labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskFilter {
    /// Prefixes.
    pub ids: BTreeSet<String>,
    /// Prefixes of task names (`web.1.…`).
    pub names: BTreeSet<String>,
    /// `key` or `key=value`; all must match.
    pub labels: BTreeSet<String>,
    /// By id, unique prefix or name.
    pub services: BTreeSet<String>,
    /// By id, unique prefix or host name.
    pub nodes: BTreeSet<String>,
    pub desired: BTreeSet<TaskState>,
    /// Only tasks that were created from their service's current spec (`_up-to-date` in the clients' filter).
    pub up_to_date: bool,
}
