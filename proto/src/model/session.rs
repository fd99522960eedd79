//! Messages between an agent and the managers, independent of the transport.
//!
//! The agent opens a session with [`AgentMessage::Hello`]. The manager answers with [`ManagerMessage::Welcome`] and
//! then sends the node's [`Assignments`]. The agent sends statuses and heartbeats.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use super::gateway::GatewayChange;
use super::secret::SecretData;
use super::service::PortConfig;
use super::task::NetworkAttachment;
use super::traffic::Usage;
use super::transfer::VolumeOrders;
use super::view::{EndpointView, OverlayNetwork, Peer, ServiceView};
use super::{
    ConfigId, ContainerId, Labels, NetworkId, NodeDescription, NodeId, NodeRole, SecretId, ServiceId, TaskId, TaskSpec,
    TaskState, TaskStatus, Timestamp,
};

/// A message from an agent.
#[derive(Debug, Clone, PartialEq)]
pub enum AgentMessage {
    /// First message of a session.
    Hello(Hello),
    /// Sent every [`Welcome::heartbeat`].
    Heartbeat {
        /// The node's clock; 0 from releases that do not send it.
        at: Timestamp,
    },
    /// Changed states; only the latest one of each task.
    Statuses(Vec<StatusReport>),
    /// The node's description has changed.
    Describe(NodeDescription),
    /// The node leaves the cluster on request: its tasks may be replaced at once.
    Leaving,
    /// The node has configured its network according to the first `sets` assignment messages of this session, or later
    /// ones.
    Applied {
        /// Number of messages since the start of the session.
        sets: u64,
        /// Withdrawn tasks on which its gateway still has requests. The message is repeated when they change.
        busy: Vec<TaskId>,
    },
    /// Only from nodes that were sent [`AssignmentChange::Gateway`].
    Usage(Usage),
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Hello {
    pub description: NodeDescription,
    /// The highest assignment index that the agent has stored. A manager with a lower index must not serve this agent.
    pub last_index: u64,
    /// Random for each run of a daemon, so that a node that reconnects differs from a copy of it; 0 from releases that do
    /// not send it.
    pub instance: u64,
    /// The endpoints that the agent has from an earlier session.
    pub positions: Vec<Position>,
}

/// A version of a service's endpoints and of their nodes. Every manager computes the same digest for the same content, so
/// a session can resume with any of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub service: ServiceId,
    /// 0 when the node no longer gets the service's endpoints.
    pub digest: u64,
}

/// A task's observed state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusReport {
    pub task: TaskId,
    /// Replicated through Raft.
    pub status: TaskStatus,
    /// Kept only by the manager with the session.
    pub vitals: TaskVitals,
    /// The task's address on its node for the routing mesh.
    pub mesh: Option<IpAddr>,
    /// The task runs, but a readiness probe fails, so it should get no new connections. Kept only by the manager with
    /// the session.
    pub unready: bool,
}

/// The volatile part of a task's observed state, which is not replicated through Raft.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskVitals {
    /// Pid of the first container's init, in the node's pid namespace; 0 for none.
    pub pid: u32,
    /// The first container.
    pub container: Option<ContainerId>,
    /// Output of the last health check, at most 4 KiB.
    pub health: String,
}

/// A message from a manager.
#[derive(Debug, Clone, PartialEq)]
pub enum ManagerMessage {
    Welcome(Welcome),
    Assignments(Assignments),
    /// The managers of the cluster, for reconnecting. Sent after the welcome and after every change.
    Managers(Vec<ManagerPeer>),
    OpenStream(OpenStream),
    /// The node's role or a root has changed: request a new certificate.
    RenewCertificate {
        /// Role in the new certificate.
        role: NodeRole,
    },
    /// Connect to another manager, because this one is no longer the leader or is stopping.
    Redirect {
        /// `None` if the new leader is unknown.
        to: Option<SocketAddr>,
    },
    /// The other nodes have the public key that this node announced as its next one, so the node may use it.
    KeyKnown {
        key: [u8; 32],
    },
    /// Instead of a welcome: this host is a copy of another node, and must not act as that node.
    Refused {
        /// For the operator.
        reason: String,
    },
    /// Instead of a welcome: the node gets no session, and continues with the assignments that it has.
    Dismissed {
        /// For the operator.
        reason: String,
    },
}

/// The answer to [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Welcome {
    /// Id of the session. A newer session of the same node ends this one.
    pub session: u64,
    /// Interval at which the manager expects heartbeats.
    pub heartbeat: Duration,
    /// The node's [`index`](super::Node::index).
    pub index: u16,
    /// UDP port of VXLAN.
    pub data_path_port: u16,
    /// Whether the operator removed the ingress network without creating another one.
    pub mesh_removed: bool,
    /// The cluster's [`infra`](super::Cluster::infra).
    pub infra: Option<IpNet>,
}

/// A manager's address for agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerPeer {
    pub node: NodeId,
    pub address: SocketAddr,
}

/// Changes to a node's assignments, or the complete set.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Assignments {
    /// The sender's applied Raft index. An agent never accepts a lower one than it has seen.
    pub index: u64,
    /// Whether this is the complete set, so that the node removes everything else.
    pub complete: bool,
    pub changes: Vec<AssignmentChange>,
    /// After the changes, the node may drop the specs that none of its tasks refers to: they would be sent again.
    pub prune_specs: bool,
    /// The positions that the node has after the changes, where they are new.
    pub positions: Vec<Position>,
    /// In a complete set: the positions of the hello that are current. The set omits the endpoints of these services and
    /// their nodes, and the node keeps them.
    pub kept: Vec<Position>,
}

/// A change to a node's assignments.
#[derive(Debug, Clone, PartialEq)]
pub enum AssignmentChange {
    /// A spec to which assigned tasks refer; sent before them, once per session unless it was pruned.
    PutSpec(Arc<AssignedSpec>),
    /// A new or changed task.
    PutTask(AssignedTask),
    /// A task that the node deletes after stopping it.
    RemoveTask(TaskId),
    /// A node of the cluster.
    PutPeer(Peer),
    /// A node that has left.
    RemovePeer(NodeId),
    /// A network that tasks of this node use.
    PutNetwork(OverlayNetwork),
    /// A network that they no longer use.
    RemoveNetwork(NetworkId),
    /// A service that this node must resolve or publish.
    PutService(ServiceView),
    /// A service that it no longer needs.
    RemoveService(ServiceId),
    /// A task that gets traffic.
    PutEndpoint(EndpointView),
    /// A task that no longer gets traffic.
    RemoveEndpoint(TaskId),
    /// A secret or config that live tasks of this node use. It is not stored on disk.
    PutFile(AssignedFile),
    /// A secret or config that they no longer use.
    RemoveFile(FileId),
    /// All that the node has to do about volumes. It is not stored on disk, and only sent since cluster version 6.
    SetVolumes(Box<VolumeOrders>),
    /// Only sent since cluster version 8.
    Gateway(GatewayChange),
    /// Only sent since cluster version 9, like the next one.
    PutNamespace(Arc<super::kube::namespace::Namespace>),
    RemoveNamespace(String),
}

/// The id of a secret or config.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileId {
    Secret(SecretId),
    Config(ConfigId),
    /// A ConfigMap or Secret of Kubernetes ([`super::kube::data`]). It is sent again when it changes, like the next one.
    Data([u8; 16]),
    /// What a task needs for the tokens of its service account.
    Identity(TaskId),
}

/// A secret or config for a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedFile {
    pub id: FileId,
    /// `None` if it was removed, but tasks still refer to it.
    pub content: Option<FileContent>,
}

/// The content of a secret or config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileContent {
    pub data: SecretData,
    /// Whether the data is a template of the `golang` driver, which the node expands for each task.
    pub template: bool,
}

/// Identifies a task spec by the service and its `spec_version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpecKey {
    pub service: ServiceId,
    pub version: u64,
}

/// A task spec, with the data of its service that tasks need.
#[derive(Debug, Clone, PartialEq)]
pub struct AssignedSpec {
    pub key: SpecKey,
    pub service_name: String,
    pub service_labels: Labels,
    pub task: TaskSpec,
    /// The service's resolved ports.
    pub ports: Vec<PortConfig>,
}

/// A task assigned to a node.
#[derive(Debug, Clone, PartialEq)]
pub struct AssignedTask {
    pub id: TaskId,
    pub spec: SpecKey,
    /// Slot of a replicated service; 0 for a global one.
    pub slot: u32,
    /// The desired state: ready, running, shutdown or remove.
    pub desired: TaskState,
    /// The state known to the managers; the agent reports a later one again.
    pub observed: TaskState,
    pub attachments: Vec<NetworkAttachment>,
    /// The first task of the pod that it continues; `None` for the first task itself.
    pub pod: Option<TaskId>,
    /// Its volumes whose data this node has by the cluster's records. The node must not create them empty. Since
    /// cluster version 16, an absolute path among them is a project directory that must exist.
    pub recorded_volumes: Vec<String>,
    /// From the present routes of its service: until it runs, or for each start if it restarts in place.
    pub awaited: Option<super::awaited_ports::AwaitedPorts>,
    /// Its service has one replica and Compose's life cycle: inside the task, the service's names are its own address.
    pub owns_names: bool,
    /// Until it runs: see [`Stack::distrusts_images`](super::stack::Stack::distrusts_images).
    pub distrusts_images: bool,
}

/// Asks the agent to connect to a manager and serve its engine API on that connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenStream {
    pub manager: SocketAddr,
    /// Random value that authorises the new stream, once and only for this node.
    pub nonce: [u8; 16],
}
