//! A node's view of the cluster's network, which the managers send. It is sufficient for the node to continue without
//! managers.
//!
//! Each value has a key, by which the managers add and remove values. The agent stores the maps, and the network layer
//! compares them with the kernel's state. Changes need not be applied in order: the latest view always replaces earlier
//! ones.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::{IpNet, Ipv4Net};

use super::kube::namespace::Namespace;
use super::network::{INGRESS_VNI, Subnet};
use super::node::WireGuard;
use super::pod::PortRedirect;
use super::service::{EndpointMode, PortConfig, VirtualIp};
use super::{NetworkId, NodeId, ServiceId, TaskId};

/// Default infrastructure range: shared address space (RFC 6598), which is not routed on the internet.
pub const INFRA: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);
/// Up to this number of nodes, each is a peer of every other. In a larger cluster a node has only the peers that it needs.
pub const FULL_MESH: usize = 128;

/// Everything that a node knows about the cluster's network. Copies share equal parts, so the cost of copying and
/// comparing views depends on the size of the change and not on that of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkView {
    /// Range of the nodes' own addresses; `None` for the default one, or the one in the node's configuration.
    pub infra: Option<IpNet>,
    /// This node and its peers: see [`FULL_MESH`].
    pub peers: OrdMap<NodeId, Peer>,
    /// Networks of this node's tasks and plain containers, and the ingress network if the operator created one.
    pub networks: OrdMap<NetworkId, OverlayNetwork>,
    /// Services on those networks, and all services with ports in ingress mode.
    pub services: OrdMap<ServiceId, ServiceView>,
    /// Tasks with an address on those networks, and tasks of services with ingress ports.
    pub endpoints: OrdMap<TaskId, EndpointView>,
    /// The namespaces of Kubernetes by name: all if this node has pods, and otherwise those with frontends.
    pub namespaces: OrdMap<String, Arc<Namespace>>,
}

impl NetworkView {
    /// The ingress network, if the operator created one.
    pub fn ingress(&self) -> Option<&OverlayNetwork> {
        self.networks.values().find(|network| network.vni == INGRESS_VNI)
    }
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub node: NodeId,
    /// The node's [`index`](super::Node::index).
    pub index: u16,
    /// Addresses for its VXLAN traffic, one for each address family.
    pub data_path: Vec<IpAddr>,
    /// Its endpoint for encrypted networks; `None` while it cannot encrypt.
    pub wireguard: Option<WireGuard>,
    /// Whether its tasks have no IPv6 addresses, regardless of those assigned to them.
    pub ipv4_only: bool,
    /// Whether it is a manager that is up and serves the Kubernetes API to pods.
    pub serves_api: bool,
    /// See [`NodeDescription::boot`](super::NodeDescription::boot).
    pub boot: u64,
}

/// The settings of a network that nodes need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverlayNetwork {
    pub id: NetworkId,
    pub name: String,
    /// VXLAN network identifier.
    pub vni: u32,
    /// One for each address family.
    pub subnets: Vec<Subnet>,
    /// Whether it has no connection to the outside.
    pub internal: bool,
    /// Whether traffic between nodes is encrypted.
    pub encrypted: bool,
    /// MTU from `com.docker.network.driver.mtu`; `None` to derive it from the underlay.
    pub mtu: Option<u32>,
    /// UDP port of unencrypted VXLAN traffic; 0 for the default (4789, RFC 7348 section 5).
    pub port: u16,
}

/// The settings of a service that nodes need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceView {
    pub id: ServiceId,
    /// The DNS name.
    pub name: String,
    pub mode: EndpointMode,
    pub virtual_ips: Vec<VirtualIp>,
    /// Additional DNS names by network.
    pub aliases: BTreeMap<NetworkId, Vec<String>>,
    /// Published ports with their numbers.
    pub ports: Vec<PortConfig>,
    /// Ports of the virtual addresses that are forwarded to other ports of the tasks.
    pub redirects: Vec<PortRedirect>,
}

/// The data of a task that other nodes need. Present only while the task gets traffic or drains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointView {
    pub task: TaskId,
    pub service: Option<ServiceId>,
    pub node: NodeId,
    /// Container name (`web.1.…`), which is also a DNS name on its networks.
    pub name: String,
    pub addresses: Vec<EndpointAddress>,
    /// The address on its node for the routing mesh, if it has ingress ports or a route. Reported by its agent at the start.
    pub mesh: Option<IpAddr>,
    /// Whether it gets new connections. While the task drains this is false: it is in no DNS answer, virtual address or
    /// routing mesh, but its addresses remain reachable.
    pub serving: bool,
    /// It is not serving, but gets the canary's share of the gateway's requests.
    pub is_canary: bool,
    /// It is not ready, but gets the connections to its virtual address and published ports while no task is serving.
    pub is_starting: bool,
    /// That of its task; 0 from a manager before cluster version 16.
    pub spec_version: u64,
}

impl EndpointView {
    /// `None` unless it is a task of a replicated service.
    pub fn slot(&self) -> Option<u32> {
        self.name.rsplit('.').nth(1)?.parse().ok()
    }
}

/// An address of a task on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointAddress {
    pub network: NetworkId,
    /// Address with the network's prefix length.
    pub address: IpNet,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
    /// DNS names of this task alone, which are valid whether it is serving or not.
    pub names: Vec<String>,
}
