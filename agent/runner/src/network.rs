//! The border to the network layer: sandboxes, which are the network namespaces of containers, and bridges.

use std::net::IpAddr;
use std::path::PathBuf;

use async_trait::async_trait;
use ipnet::IpNet;
use skep_proto::model::NetworkId;
use skep_proto::model::container::DnsConfig;
use skep_proto::model::doctor::{Check, Known, Question};
use skep_proto::model::engine::PortBinding;
use skep_proto::model::network::{SharingMode, Subnet};

use super::Owner;

/// A sandbox to be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxRequest {
    pub owner: Owner,
    /// Networks of the cluster that it joins, in the order of its links.
    pub overlays: Vec<OverlayJoin>,
    /// Bridges that it joins; their links follow.
    pub bridges: Vec<BridgeJoin>,
    /// It has a task link: the way out of sandboxes on overlays, and where the routing mesh reaches a task.
    pub task_link: bool,
    /// Ports of the node that lead into it. Without a `host_port` the network layer chooses one.
    pub ports: Vec<PortBinding>,
    /// Resolver settings; empty ones are the node's.
    pub dns: DnsConfig,
    /// Names that only this sandbox has for others.
    pub links: Vec<NameLink>,
    /// Settings of its links, where they are not the usual ones.
    pub link_options: Vec<LinkOptions>,
    /// Link-local addresses in addition to those of its networks.
    pub link_local: Vec<(LinkedNetwork, IpAddr)>,
    /// Its links to bridges get no IPv6 addresses.
    pub no_ipv6: bool,
    /// It has no containers, and relays connections between the node and its only overlay.
    pub is_host_relay: bool,
}

impl SandboxRequest {
    /// A sandbox with only a loopback device.
    pub fn new(owner: Owner) -> Self {
        Self {
            owner,
            overlays: Vec::new(),
            bridges: Vec::new(),
            task_link: false,
            ports: Vec::new(),
            dns: DnsConfig::default(),
            links: Vec::new(),
            link_options: Vec::new(),
            link_local: Vec::new(),
            no_ipv6: false,
            is_host_relay: false,
        }
    }

    /// Adds bridges to a task's own networks, which keep the default route.
    pub fn join(&mut self, bridges: Vec<BridgeJoin>) {
        self.link_options.extend(bridges.iter().map(|join| LinkOptions {
            network: LinkedNetwork::Bridge(join.bridge.clone()),
            gateway_priority: -1,
            sysctls: Vec::new(),
        }));
        self.bridges.extend(bridges);
    }
}

/// Settings of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkOptions {
    pub network: LinkedNetwork,
    /// The link with the highest number has the default route.
    pub gateway_priority: i64,
    /// Kernel parameters by their paths below `/proc/sys/net`, in which `IFNAME` stands for the link.
    pub sysctls: Vec<(String, String)>,
}

/// A name that only one sandbox has for another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameLink {
    pub network: LinkedNetwork,
    /// A name of the other one on the network.
    pub name: String,
    pub alias: String,
}

/// The network of a [`NameLink`] or of [`LinkOptions`]. A bridge stands for every network of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkedNetwork {
    Bridge(String),
    Cluster(NetworkId),
}

/// A network of the cluster to be joined. The managers have assigned the addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverlayJoin {
    pub network: NetworkId,
    /// With the network's prefix length; one of them is an IPv4 address.
    pub addresses: Vec<IpNet>,
    /// Names that other sandboxes of this node resolve to it.
    pub names: Vec<String>,
}

/// A bridge to be joined.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BridgeJoin {
    /// The bridge's name; `bridge` is the default one, which always exists.
    pub bridge: String,
    /// Requested addresses; without one the next free address is used.
    pub addresses: Vec<IpAddr>,
    /// Names that other sandboxes on the bridge resolve to it. Empty on the default bridge, as with Docker.
    pub names: Vec<String>,
    /// Requested Ethernet address; the network layer chooses one otherwise.
    pub mac: Option<[u8; 6]>,
}

impl BridgeJoin {
    /// Those that a client has added to an applied container.
    pub fn of_identity(config: &skep_proto::model::engine::ContainerConfig) -> Vec<Self> {
        let Some(identity) = &config.identity else { return Vec::new() };
        let joined = identity.joined.iter().map(|endpoint| Self {
            bridge: endpoint.network.clone(),
            addresses: endpoint.addresses.clone(),
            names: [&identity.name, &config.id.short()].into_iter().chain(&endpoint.aliases).cloned().collect(),
            mac: endpoint.mac,
        });
        joined.collect()
    }
}

/// A sandbox that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    pub owner: Owner,
    /// The file that keeps its network namespace.
    pub netns: PathBuf,
    /// In the order of their devices.
    pub links: Vec<Link>,
    /// Open ports, each with its number on the node.
    pub ports: Vec<PortBinding>,
    /// Content of `/etc/resolv.conf`.
    pub resolv_conf: String,
}

impl Sandbox {
    /// The addresses that the host name stands for in `/etc/hosts`. The address on the task link is one of them for
    /// tasks only: a task that only the routing mesh reaches has no other.
    pub fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let is_task = matches!(self.owner, Owner::Task(_));
        let links = self.links.iter().filter(move |link| is_task || link.to != LinkTo::Node);
        links.flat_map(|link| link.addresses.iter().map(IpNet::addr))
    }

    /// The address on the task link, where the routing mesh reaches a task.
    pub fn mesh_address(&self) -> Option<IpAddr> {
        let link = self.links.iter().find(|link| link.to == LinkTo::Node)?;
        link.addresses.first().map(IpNet::addr)
    }
}

/// A link of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub to: LinkTo,
    /// With the network's prefix length.
    pub addresses: Vec<IpNet>,
    /// One per family at most.
    pub gateways: Vec<IpAddr>,
    pub mac: [u8; 6],
    /// Published ports also reach it over IPv6, by an address that is not shown, because its network has no IPv6.
    pub has_hidden_ipv6: bool,
}

/// The other end of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkTo {
    /// The bridge of that name.
    Bridge(String),
    /// A network of the cluster.
    Cluster { id: NetworkId, name: String },
    /// The node itself: this is the task link, which is not shown to clients.
    Node,
}

/// A bridge to be made.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BridgeRequest {
    pub name: String,
    /// Requested subnets, one per family at most; the others are chosen.
    pub subnets: Vec<Subnet>,
    /// Without a way out.
    pub internal: bool,
    /// IPv6 beside IPv4.
    pub ipv6: bool,
    pub options: BridgeOptions,
    /// Addresses that no container gets by itself.
    pub reserved: Vec<IpAddr>,
    /// Without a bridge: its containers share a link of the node.
    pub sharing: Option<Sharing>,
}

/// The link of the node that the containers of a network share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sharing {
    /// `None` for one that leads nowhere. A missing VLAN such as `eth0.50` is made.
    pub parent: Option<String>,
    pub mode: SharingMode,
}

/// What the driver options of a bridge ask for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BridgeOptions {
    /// Name of the bridge device on the node.
    pub link: Option<String>,
    /// MTU in bytes.
    pub mtu: Option<u32>,
    /// Its containers reach each other only by published ports.
    pub isolated: bool,
    /// Packets that leave the node keep the addresses of the containers.
    pub routed: bool,
    /// The node's address for published ports that name none.
    pub host_ip: Option<IpAddr>,
    /// Begin of the names of its links in containers; `None` for `eth`.
    pub link_prefix: Option<String>,
}

/// A bridge that exists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Bridge {
    pub name: String,
    /// Its link on the node; empty for a network on the node's own link.
    pub link: String,
    /// IPv4 first, with the node's address as the gateway.
    pub subnets: Vec<Subnet>,
}

/// What the network layer refuses or fails to do.
#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    /// A port or an address is taken (`Bind for 0.0.0.0:8080 failed: port is already allocated`).
    #[error("{0}")]
    Taken(String),
    /// The request contradicts itself or the node's settings: an address outside its subnet, subnets that overlap.
    #[error("{0}")]
    Invalid(String),
    #[error("network {0} not found")]
    NoSuchBridge(String),
    /// Sandboxes are on the bridge.
    #[error("{0}")]
    InUse(String),
    /// It may succeed later: the managers have not described a network yet, or the kernel refused a step.
    #[error(transparent)]
    Unavailable(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

impl SandboxError {
    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Unavailable(_) => true,
            Self::Taken(_) | Self::Invalid(_) | Self::NoSuchBridge(_) | Self::InUse(_) | Self::Failed(_) => false,
        }
    }
}

/// The network layer of this node. Every call can be repeated.
#[async_trait]
pub trait NetworkLayer: Send + Sync + 'static {
    /// Makes a sandbox, or returns the one that its owner has.
    ///
    /// # Cancel safety
    /// A dropped call may have made it; [`Self::delete_sandbox`] deletes it.
    async fn create_sandbox(&self, request: SandboxRequest) -> Result<Sandbox, SandboxError>;

    /// Changes the networks of an existing sandbox, or its names on them. Links that stay are not touched.
    ///
    /// # Cancel safety
    /// A dropped call continues.
    async fn reshape_sandbox(&self, request: SandboxRequest) -> Result<Sandbox, SandboxError>;

    /// Replaces the bridges that were [added](SandboxRequest::join) to the sandbox of a task.
    ///
    /// # Cancel safety
    /// A dropped call continues.
    async fn rejoin(&self, owner: Owner, bridges: Vec<BridgeJoin>) -> Result<Sandbox, SandboxError>;

    /// Deletes a sandbox if it exists. Its ports and addresses are free when this returns.
    async fn delete_sandbox(&self, owner: Owner) -> Result<(), SandboxError>;

    async fn sandbox(&self, owner: Owner) -> Option<Sandbox>;

    /// All sandboxes of tasks and containers. Called for each list of containers, so that it reads memory only.
    async fn sandboxes(&self) -> Vec<Sandbox>;

    /// Addresses that containers request. Others get them only when their network has no other left.
    fn keep_addresses(&self, _addresses: Vec<IpAddr>) {}

    /// Creates a bridge, or returns the one of that name with its options changed.
    async fn create_bridge(&self, request: BridgeRequest) -> Result<Bridge, SandboxError>;

    /// Removes a bridge if it exists.
    ///
    /// # Errors
    /// [`SandboxError::InUse`] while sandboxes are on it.
    async fn remove_bridge(&self, name: &str) -> Result<(), SandboxError>;

    /// All bridges, with the default one.
    fn bridges(&self) -> Vec<Bridge>;

    /// Networks of the cluster that this node uses.
    fn overlays(&self) -> Vec<NetworkId> {
        Vec::new()
    }

    /// Whether a network of the cluster has no way out. Waits for the managers' view of it, which is applied beside the
    /// start of the first task that uses it.
    ///
    /// # Errors
    /// When the network is still unknown after a while.
    async fn is_internal(&self, _network: NetworkId) -> Result<bool, SandboxError> {
        Ok(false)
    }

    /// Subnets of the routing mesh.
    fn mesh_subnets(&self) -> Vec<IpNet> {
        Vec::new()
    }

    /// How traffic between nodes is protected.
    async fn encryption(&self) -> Encryption {
        Encryption::default()
    }

    /// The checks of `skep doctor` on the node's network.
    async fn examine(&self, _question: &Question) -> Examined {
        Examined::default()
    }
}

/// The findings on the node's network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Examined {
    /// This node's id, in a cluster.
    pub node: Option<String>,
    /// The most important first.
    pub checks: Vec<Check>,
    /// The node's view of the cluster.
    pub known: Option<Known>,
}

/// How traffic between nodes is protected.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Encryption {
    /// What encrypts, in one word; `None` when nothing does.
    pub path: Option<String>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}
