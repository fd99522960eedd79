//! The requests and answers about a cluster that Docker's JSON is converted to and from. They are not in
//! `skep-control`, so that the conversions and the reader of manifests compile without the managers' core.

use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_proto::model::session::TaskVitals;
use skep_proto::model::{Availability, ClusterSpec, ContainerId, Network, Node, Service, Task, TaskState, Timestamp};

/// How to create a cluster. Empty addresses are detected where the choice is clear.
#[derive(Debug, Clone, PartialEq)]
pub struct InitRequest {
    /// `ADDRESS[:PORT]` or `INTERFACE[:PORT]`.
    pub listen_addr: String,
    /// Like `listen_addr`; the address that other nodes use.
    pub advertise_addr: String,
    /// Like `listen_addr`; empty for the advertised address.
    pub data_path_addr: String,
    /// UDP port of the data path; 0 for 4789.
    pub data_path_port: u16,
    /// Continue with this node's copy of the cluster's state, as the only manager.
    pub force_new_cluster: bool,
    pub spec: ClusterSpec,
    pub availability: Availability,
    /// Address pools for networks; empty for 10.0.0.0/8.
    pub address_pools: Vec<IpNet>,
    /// Prefix length of subnets from the pools; 0 for 24.
    pub subnet_size: u8,
}

#[derive(Debug, Clone, PartialEq)]
pub struct JoinRequest {
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    /// Managers to contact, `HOST[:PORT]`.
    pub remotes: Vec<String>,
    pub token: String,
    pub availability: Availability,
}

#[derive(Debug, Clone, PartialEq)]
pub struct NodeStatus {
    pub node: Arc<Node>,
    pub manager: Option<ManagerStatus>,
    pub tls: NodeTls,
}

/// The certificates behind a node's identity (Engine API, `TLSInfo`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeTls {
    /// Trusted roots, PEM.
    pub trust_root: String,
    /// The root that signed the node's certificate, PEM.
    pub issuer: String,
}

/// A manager's part in Raft (Engine API, `ManagerStatus`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagerStatus {
    pub leader: bool,
    pub reachable: bool,
    /// It lacks changes that the leader made over ten seconds ago.
    pub lags: bool,
    pub address: SocketAddr,
}

/// A service with counts of its tasks (Engine API, `ServiceStatus`).
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceStatus {
    pub service: Arc<Service>,
    /// Tasks in state running.
    pub running: u64,
    /// Tasks that the spec asks for.
    pub desired: u64,
    /// Completed tasks of a job's current iteration.
    pub completed: u64,
    /// Start of a job's current iteration; `None` for services that are not jobs, and for jobs that have not run yet.
    pub executed_at: Option<Timestamp>,
}

/// A task with what its node reported outside the store.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskView {
    pub task: Arc<Task>,
    /// Stays set after the task has ended.
    pub container: Option<ContainerId>,
    /// Empty when the node has no session.
    pub vitals: TaskVitals,
    /// The networks of its attachments.
    pub networks: Vec<Arc<Network>>,
    /// For a task of a job, the iteration it belongs to: the version of the spec it was created from.
    pub job_iteration: Option<u64>,
}

impl TaskView {
    /// The desired state as clients see it: a job's task is to complete (Engine API, `DesiredState`).
    pub fn desired(&self) -> TaskState {
        match self.task.desired {
            TaskState::Running if self.task.status.state == TaskState::Orphaned => TaskState::Shutdown,
            TaskState::Running if self.job_iteration.is_some() => TaskState::Complete,
            other => other,
        }
    }
}
