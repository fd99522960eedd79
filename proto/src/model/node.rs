//! Nodes: the hosts of the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::doctor::{Check, Outcome};
use super::task::Platform;
use super::transfer::TransferReport;
use super::volume::MAX_REPORTED;
use super::{Annotations, Labels, Meta, NodeId, TaskId, Timestamp};
use crate::labels::{ALLOW_LABEL, DOCKER_SOCKET_LABEL};

/// Port of the protocol between nodes, as in Docker.
pub const CLUSTER_PORT: u16 = 2377;
/// UDP port of VXLAN over WireGuard. It differs from the registered port (4789) because a VXLAN socket accepts
/// everything that reaches its port: encrypted and unencrypted VXLAN must not share one.
pub const ENCRYPTED_PORT: u16 = 4790;
/// TCP port on the WireGuard address where a node sends images and volumes to other nodes.
pub const PEERS_PORT: u16 = 2378;

/// [`Node::message`] of a node that has left the cluster or shut down, and so has stopped its tasks.
pub const LEFT: &str = "the node left";

/// The oldest supported version of Linux. Containers need mount_setattr(2).
pub const OLDEST_KERNEL: (u32, u32) = (5, 12);

/// The first two numbers of what `uname -r` prints.
pub fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// A privilege that a node must allow before its tasks can have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allowance {
    Privileged,
    Device,
    /// The daemon's socket, where the node has none at Docker's path.
    Socket,
}

impl Allowance {
    pub const ALL: [Self; 3] = [Self::Privileged, Self::Device, Self::Socket];

    /// The name in the label.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Device => "device",
            Self::Socket => "socket",
        }
    }
}

/// The desired state of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    /// The name is usually empty.
    pub annotations: Annotations,
    pub role: NodeRole,
    pub availability: Availability,
}

impl NodeSpec {
    /// Whether tasks on the node may have this privilege.
    pub fn allows(&self, what: Allowance) -> bool {
        let allowed = self.annotations.labels.get(ALLOW_LABEL);
        allowed.is_some_and(|words| words.split(',').any(|word| word.trim() == what.as_str()))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeRole {
    Worker,
    /// Also runs tasks.
    Manager,
}

/// Whether a node gets and keeps tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// Gets new tasks.
    Active,
    /// Keeps its tasks, but gets no new ones.
    Pause,
    /// Its tasks move to other nodes.
    Drain,
}

impl Availability {
    pub const ALL: [Self; 3] = [Self::Active, Self::Pause, Self::Drain];

    /// The name in Docker's API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Pause => "pause",
            Self::Drain => "drain",
        }
    }

    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.as_str() == word)
    }
}

/// The state of a node, as observed by the managers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// Has just joined, or is silent while the leader doubts that it is lost. It keeps its tasks and gets no new ones.
    Unknown,
    /// Lost.
    Down,
    /// Has a session.
    Ready,
    /// Has left the cluster, or was told to leave.
    Disconnected,
}

/// A node's report about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeDescription {
    /// Host name, or the value of `--node-name`.
    pub hostname: String,
    /// Operating system and architecture, in uname's form.
    pub platform: Platform,
    /// Nano-CPUs that tasks may reserve.
    pub nano_cpus: i64,
    /// Bytes of memory that tasks may reserve.
    pub memory: i64,
    /// Number of generic resources of each kind, including named ones.
    pub generic: BTreeMap<String, u64>,
    /// Version of the daemon.
    pub engine_version: String,
    /// Labels of the daemon (constraint `engine.labels.*`).
    pub engine_labels: Labels,
    /// Plug-ins as (type, name): `("Network", "overlay")`.
    pub plugins: Vec<(String, String)>,
    /// Addresses for VXLAN traffic from other nodes, one for each address family.
    pub data_path: Vec<IpAddr>,
    /// Named generic resources as (kind, name).
    pub named_generic: Vec<(String, String)>,
    /// The roots behind its certificate; `None` until it reports them.
    pub trust: Option<NodeTrust>,
    /// Its volumes that pin tasks to the node.
    pub volumes: Vec<String>,
    /// Its endpoint for encrypted networks; `None` while it cannot encrypt.
    pub wireguard: Option<WireGuard>,
    /// Whether its tasks have no IPv6 addresses, regardless of their networks. Daemons that do not report this support
    /// IPv6.
    pub ipv4_only: bool,
    /// Its other named volumes, whose content exists only on this node. Daemons before the second release do not report
    /// them.
    pub local_volumes: Vec<String>,
    /// Version of the log's format that a manager on this node supports; 0 in the first release.
    pub cluster_version: u32,
    /// Stored since cluster version 4.
    pub health: Option<NodeHealth>,
    /// Those of its volumes that contain nothing. Stored since cluster version 4.
    pub empty_volumes: Vec<String>,
    /// Its part in moves of volumes, by name. Stored since cluster version 6.
    pub transfers: Vec<TransferReport>,
    /// The epoch in which it took over each volume by a move, a failover or a restore. Stored since cluster version 7.
    pub volume_epochs: BTreeMap<String, u64>,
    /// Of its volumes that ask for backups or standbys. Stored since cluster version 13.
    pub volume_labels: Vec<super::volume::VolumeLabels>,
    /// Why its gateway does not run. Stored since cluster version 8.
    pub gateway_error: String,
    /// Stored since cluster version 16.
    pub listeners: Vec<super::listener::Listener>,
    /// Stored since cluster version 16. It stays in the record while the node is away.
    pub departure: Option<Departure>,
    /// A random number that each boot of the machine changes; 0 if unknown. Stored since cluster version 17.
    pub boot: u64,
    /// The networks and name servers of its host, which an overlay must not hide. Stored since cluster version 18.
    pub networks: Vec<ipnet::IpNet>,
}

/// A planned stop that a node has announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// Of the daemon alone. Its containers continue, and are not replaced.
    Restart,
    /// Of the machine. Its tasks are replaced, and its volumes go to their standbys.
    Shutdown,
}

/// What a node's regular checks of itself have found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeHealth {
    /// The checks that did not pass.
    pub problems: Vec<NodeProblem>,
    /// There is no room for another container, so the node gets no new tasks.
    pub disk_full: bool,
    /// The end of the node's latest certificate.
    pub certificate_expires: Timestamp,
    /// Its running tasks whose readiness probe fails. The managers record this and the next field, since cluster
    /// version 12.
    pub unready: Vec<TaskId>,
    /// The node is down, but its host answers through the tunnel: its tasks probably run, and keep their traffic.
    pub host_answers: bool,
    /// The share of its memory that containers hold, within ten points. Stored since cluster version 18.
    pub used_memory_percent: u32,
}

/// A check of `skep doctor` that did not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeProblem {
    /// Name of the check. A text, so that managers can show the checks of later releases.
    pub check: String,
    /// Otherwise it is a warning.
    pub failed: bool,
    /// What the check found when the problem began.
    pub seen: String,
    pub advice: String,
    /// The nodes at the other end, for a check between nodes. Stored since cluster version 16.
    pub peers: Vec<NodeId>,
}

impl NodeProblem {
    /// `None` for a check that passed.
    pub fn of(check: Check) -> Option<Self> {
        let Check { name, peer: _, outcome, seen, advice } = check;
        (outcome != Outcome::Ok).then(|| Self {
            check: name,
            failed: outcome == Outcome::Failed,
            seen,
            advice,
            peers: Vec::new(),
        })
    }

    /// Whether both lists name the same problems. Their figures may differ: those would change a node's record all the
    /// time.
    pub fn are_same(some: &[Self], others: &[Self]) -> bool {
        some.iter()
            .map(|one| (&one.check, one.failed, &one.peers))
            .eq(others.iter().map(|other| (&other.check, other.failed, &other.peers)))
    }
}

impl Node {
    /// Whether its machine is shutting down, or has done so in order.
    pub fn is_shutting_down(&self) -> bool {
        self.description.departure == Some(Departure::Shutdown)
    }

    /// See [`NodeHealth::host_answers`].
    pub fn host_answers(&self) -> bool {
        self.state == NodeState::Down && self.description.health.as_ref().is_some_and(|health| health.host_answers)
    }

    /// See [`NodeHealth::disk_full`].
    pub fn is_full(&self) -> bool {
        self.description.health.as_ref().is_some_and(|health| health.disk_full)
    }

    /// Whether it warns of little free space or few free inodes.
    pub fn is_low_on_disk(&self) -> bool {
        self.description.problems().iter().any(|problem| matches!(&*problem.check, "storage" | "inodes"))
    }

    /// See [`NodeHealth::unready`].
    pub fn unready(&self) -> &[TaskId] {
        self.description.health.as_ref().map_or(&[], |health| &health.unready)
    }

    /// Whether its tasks may have this privilege. A socket that exists at Docker's path is a file like any other.
    pub fn grants(&self, what: Allowance) -> bool {
        self.spec.allows(what) || (what == Allowance::Socket && !self.description.lacks_docker_socket())
    }
}

impl NodeDescription {
    /// Whether the host has no socket at Docker's path.
    pub fn lacks_docker_socket(&self) -> bool {
        self.engine_labels.get(DOCKER_SOCKET_LABEL).is_some_and(|has| has == "false")
    }

    /// Whether the node reports a volume of that name whose content only it has.
    pub fn has_volume(&self, name: &str) -> bool {
        self.volumes.iter().chain(&self.local_volumes).any(|known| known == name)
    }

    /// Whether the node certainly has no such volume. A list of the greatest length may be incomplete.
    pub fn lacks_volume(&self, name: &str) -> bool {
        self.volumes.len().max(self.local_volumes.len()) < MAX_REPORTED && !self.has_volume(name)
    }

    pub fn is_volume_empty(&self, name: &str) -> bool {
        self.empty_volumes.iter().any(|known| known == name)
    }

    pub fn transfer(&self, name: &str, epoch: u64) -> Option<&TransferReport> {
        self.transfers.iter().find(|report| report.name == name && report.epoch == epoch)
    }

    pub fn problems(&self) -> &[NodeProblem] {
        self.health.as_ref().map_or(&[], |health| &health.problems)
    }

    /// Whether a task on the node uses an address assigned to it.
    pub fn has(&self, address: &IpNet) -> bool {
        !(self.ipv4_only && matches!(address, IpNet::V6(_)))
    }
}

/// A node's WireGuard endpoint. Only the node itself can change it, in a session with its certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WireGuard {
    /// UDP port on the data path's address.
    pub port: u16,
    /// Current public key (Curve25519).
    pub key: [u8; 32],
    /// The next public key, which the node uses once the other nodes have it.
    pub next: Option<[u8; 32]>,
}

/// The roots behind a node's certificate, as digests in the format of join tokens.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeTrust {
    /// The roots that the node trusts.
    pub roots: Vec<String>,
    /// The root that signed the certificate; empty if it is not in `roots`.
    pub issuer: String,
}

/// A node in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Also the common name in its certificate.
    pub id: NodeId,
    pub meta: Meta,
    pub spec: NodeSpec,
    /// Small number, unique among the nodes and not reused soon. Zones, marks, MAC addresses and subnets derive from
    /// it.
    pub index: u16,
    pub description: NodeDescription,
    pub state: NodeState,
    /// Why it is in this state.
    pub message: String,
    /// The source address of its session.
    pub address: Option<IpAddr>,
    /// Set while it is a member of the Raft group.
    pub manager: Option<ManagerMembership>,
}

/// A manager's membership in the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagerMembership {
    /// Raft's id of the node; never reused.
    pub raft_id: u64,
    /// Its address for managers and agents.
    pub address: SocketAddr,
}
