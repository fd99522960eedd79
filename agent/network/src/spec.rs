//! What a caller requests, and what it gets: sandboxes, their attachments and links, published ports, local bridges.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use skep_proto::model::container::DnsConfig;
pub use skep_proto::model::network::{IpvlanFlag, IpvlanMode, MacvlanMode, SharingMode};
use skep_proto::model::service::{PortConfig, Protocol};
use skep_proto::model::{NetworkId, TaskId};

use crate::config::twins;
use crate::mac::Mac;
use crate::netlink::Neighbour;

/// Name of the default bridge, as in Docker.
pub const DEFAULT_BRIDGE: &str = "bridge";

/// Begin of the names of links in sandboxes.
pub const LINK_PREFIX: &str = "eth";

/// Identifies a sandbox on its node: 1 to 128 letters, digits, `-` and `_`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SandboxId(String);

impl SandboxId {
    /// The id, or `None` when `text` has another form.
    pub fn new(text: impl Into<String>) -> Option<Self> {
        let text = text.into();
        let allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        (!text.is_empty() && text.len() <= 128 && text.bytes().all(allowed)).then_some(Self(text))
    }

    pub fn of_task(task: TaskId) -> Self {
        Self(task.to_string())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SandboxId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The desired state of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxSpec {
    pub id: SandboxId,
    /// Cluster networks, in the order of their links: `eth0`, `eth1`, …
    pub overlays: Vec<OverlayAttachment>,
    /// Local bridges, whose links follow. Without a task link, the first one with a gateway has the default route.
    pub bridges: Vec<BridgeAttachment>,
    /// Whether it needs a task link: the default route of tasks on overlays, through which the routing mesh also
    /// reaches them. It is the last link.
    pub mesh: bool,
    /// Ports of this node that are forwarded to the sandbox.
    pub host_ports: Vec<HostPort>,
    pub dns: Resolver,
    pub task: Option<TaskId>,
    /// For port ranges: the last port, by index in `host_ports`. `published` is the first port, and one port of the
    /// range is chosen. Stored on disk after all other fields.
    #[serde(skip)]
    pub ranges: BTreeMap<usize, u16>,
    /// Names that only this sandbox has for others. Stored on disk after `ranges`.
    #[serde(skip)]
    pub links: Vec<NameLink>,
    /// Settings of its links, where they are not the usual ones. Stored on disk after `links`.
    #[serde(skip)]
    pub link_options: Vec<LinkOptions>,
    /// Stored on disk after `link_options`.
    #[serde(skip)]
    pub extras: SandboxExtras,
    /// It has no containers, and relays connections between the node and its first overlay. Stored on disk after
    /// `extras`.
    #[serde(skip)]
    pub is_host_relay: bool,
}

/// Addresses of a sandbox on local networks that are not the usual ones.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SandboxExtras {
    /// It has no IPv6 addresses there.
    pub no_ipv6: bool,
    /// Additional link-local addresses, by network as in [`LinkOptions`].
    pub link_local: Vec<(LinkKind, IpAddr)>,
}

/// Settings of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkOptions {
    /// The network; all local ones are [`LinkKind::Bridge`] here.
    pub network: LinkKind,
    /// The link with the highest number has the default route; 0 is usual.
    pub gateway_priority: i64,
    /// Kernel parameters of the link by their paths below `/proc/sys/net`, in which `IFNAME` stands for its name.
    pub sysctls: Vec<(String, String)>,
}

/// A name that only one sandbox has for another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameLink {
    pub network: LinkKind,
    /// A name that the other sandbox has on the network.
    pub name: String,
    pub alias: String,
}

impl SandboxSpec {
    /// A sandbox with only a loopback link.
    pub fn new(id: SandboxId) -> Self {
        Self {
            id,
            overlays: Vec::new(),
            bridges: Vec::new(),
            mesh: false,
            host_ports: Vec::new(),
            dns: Resolver::default(),
            task: None,
            ranges: BTreeMap::new(),
            links: Vec::new(),
            link_options: Vec::new(),
            extras: SandboxExtras::default(),
            is_host_relay: false,
        }
    }
}

/// Attaches a sandbox to a cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayAttachment {
    pub network: NetworkId,
    /// Address on the network, with the network's prefix length.
    pub address: IpNet,
    /// Names that this node's sandboxes on the network resolve to the address. The managers send the names of tasks to
    /// all nodes; these names work even before that.
    pub names: Vec<String>,
    /// IPv6 address with the prefix length of the network's IPv6 subnet, if the network has one. Stored on disk after
    /// all other fields, so that older daemons can read the record.
    #[serde(skip)]
    pub address6: Option<Ipv6Net>,
}

impl OverlayAttachment {
    /// An attachment with the first address of each IP version, or `None` without an IPv4 address, which every network
    /// has.
    pub fn new(network: NetworkId, addresses: &[IpNet], names: Vec<String>) -> Option<Self> {
        let address = *addresses.iter().find(|address| matches!(address, IpNet::V4(_)))?;
        let address6 = addresses.iter().find_map(|address| match address {
            IpNet::V6(net) => Some(*net),
            IpNet::V4(_) => None,
        });
        Some(Self { network, address, names, address6 })
    }
}

/// Attaches a sandbox to a local bridge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeAttachment {
    /// Name of the bridge; [`DEFAULT_BRIDGE`] always exists.
    pub bridge: String,
    /// Requested address; `None` for the next free one.
    pub address: Option<Ipv4Addr>,
    /// Names that other sandboxes on the bridge resolve to it (not on the default bridge, as with Docker).
    pub names: Vec<String>,
    /// Requested IPv6 address; `None` for the next free one if the bridge has an IPv6 subnet.
    #[serde(skip)]
    pub address6: Option<Ipv6Addr>,
    /// Requested Ethernet address; `None` for one that is derived from the IPv4 address. The record of the link has it.
    #[serde(skip)]
    pub mac: Option<Mac>,
}

impl BridgeAttachment {
    /// The default bridge, with an automatically chosen address.
    pub fn default_bridge() -> Self {
        Self { bridge: DEFAULT_BRIDGE.into(), address: None, names: Vec::new(), address6: None, mac: None }
    }
}

/// A port of the node that is forwarded to a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPort {
    /// Address of the node on which it is open; `None` for all.
    pub bind: Option<IpAddr>,
    /// Port on the node; `None` in a request for any free port.
    pub published: Option<u16>,
    /// Port in the sandbox.
    pub target: u16,
    pub protocol: Protocol,
}

impl HostPort {
    /// Whether it is open on IPv6 addresses.
    pub fn is_on_ipv6(&self) -> bool {
        self.bind.is_none_or(|address| address.is_ipv6())
    }

    /// Whether the two cannot be open at the same time. An unspecified address covers all addresses of its IP version,
    /// `None` covers all addresses of both.
    pub fn clashes(&self, other: &Self) -> bool {
        let same = (self.protocol, self.published) == (other.protocol, other.published);
        let (Some(own), Some(others)) = (self.bind, other.bind) else { return same };
        let alike = own.is_ipv4() == others.is_ipv4();
        same && alike && (own.is_unspecified() || others.is_unspecified() || own == others)
    }
}

impl From<&PortConfig> for HostPort {
    fn from(port: &PortConfig) -> Self {
        Self { bind: port.address, published: port.published, target: port.target, protocol: port.protocol }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Resolver {
    /// Servers for names outside the cluster; empty for the node's servers.
    pub servers: Vec<IpAddr>,
    pub search: Vec<String>,
    /// Options in resolv.conf.
    pub options: Vec<String>,
}

impl From<&DnsConfig> for Resolver {
    fn from(dns: &DnsConfig) -> Self {
        Self { servers: dns.nameservers.clone(), search: dns.search.clone(), options: dns.options.clone() }
    }
}

/// An existing sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    pub id: SandboxId,
    /// The file that holds its namespace.
    pub netns: PathBuf,
    /// Its links, in order.
    pub links: Vec<SandboxLink>,
    /// Address on the task link, which is reported to the managers for the routing mesh.
    pub mesh: Option<IpAddr>,
    /// Its published ports, with their numbers.
    pub host_ports: Vec<HostPort>,
    pub task: Option<TaskId>,
    /// Content for `/etc/resolv.conf`.
    pub resolv_conf: String,
}

/// What a link of a sandbox is connected to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkKind {
    /// A cluster network.
    Overlay(NetworkId),
    /// The local bridge with that name.
    Bridge(String),
    /// The node itself.
    Task,
    /// The local network with that name, whose sandboxes share a link of the node.
    Shared(String),
}

impl LinkKind {
    /// The name of the local network that it is connected to.
    pub fn local_network(&self) -> Option<&str> {
        match self {
            Self::Bridge(name) | Self::Shared(name) => Some(name),
            Self::Overlay(_) | Self::Task => None,
        }
    }

    /// Whether published ports can lead through it.
    pub fn takes_ports(&self) -> bool {
        matches!(self, Self::Bridge(_) | Self::Task)
    }

    /// Whether it is a link to `network`, in which [`LinkKind::Bridge`] stands for all local networks.
    pub fn is_to(&self, network: &Self) -> bool {
        self == network || self.local_network().is_some_and(|name| network.local_network() == Some(name))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxLink {
    /// Name in the sandbox.
    pub name: String,
    pub kind: LinkKind,
    pub address: Ipv4Net,
    pub mac: Mac,
    /// 0.0.0.0 when packets to other networks leave through the link without a gateway, as in a routing table.
    pub gateway: Option<Ipv4Addr>,
    #[serde(skip)]
    pub address6: Option<Ipv6Net>,
    #[serde(skip)]
    pub gateway6: Option<Ipv6Addr>,
}

/// A local bridge to create.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BridgeSpec {
    pub name: String,
    /// `None` for an automatically chosen subnet.
    pub subnet: Option<Ipv4Net>,
    pub addressing: Addressing,
    /// Whether it has no route to other networks.
    pub internal: bool,
    /// IPv6 in addition to IPv4.
    pub ipv6: Option<BridgeSpec6>,
    pub options: BridgeOptions,
    pub extras: BridgeExtras,
}

/// Options of a local bridge other than its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BridgeOptions {
    /// Name of its link in the node's namespace; `None` for an automatic name.
    pub link: Option<String>,
    /// MTU in bytes; `None` for that of the node's default route.
    pub mtu: Option<u32>,
    /// Its containers reach each other only through published ports.
    pub isolated: bool,
    /// Packets from its containers to other networks keep their source address, because those networks have a route
    /// back.
    pub routed: bool,
}

/// The IPv6 half of a local bridge to create. With all fields `None` the subnet is a generated /64 of unique local
/// addresses (RFC 4193).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BridgeSpec6 {
    /// `None` for a generated subnet.
    pub subnet: Option<Ipv6Net>,
    /// The node's address; `None` for the first one.
    pub gateway: Option<Ipv6Addr>,
    /// Range for automatic allocation; `None` for the whole subnet.
    pub range: Option<Ipv6Net>,
}

/// Requested settings of a bridge that are stored apart, so that older daemons can read the other ones.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BridgeExtras {
    /// Addresses that no sandbox gets.
    pub reserved: Vec<IpAddr>,
    /// Begin of the names of its links in sandboxes; `None` for `eth`.
    pub link_prefix: Option<String>,
}

/// A local network without a bridge to create: its sandboxes share a link of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedSpec {
    pub name: String,
    /// `None` for an automatically chosen subnet.
    pub subnet: Option<Ipv4Net>,
    /// The gateway is the router of the network; this node does not have its address.
    pub addressing: Addressing,
    pub ipv6: Option<BridgeSpec6>,
    /// Addresses that no sandbox gets.
    pub reserved: Vec<IpAddr>,
    /// Whether its sandboxes have no default route.
    pub internal: bool,
    /// The shared link. A missing VLAN such as `eth0.50` is created; with `None`, sandboxes reach only each other.
    pub parent: Option<String>,
    pub mode: SharingMode,
}

/// Gateway and allocation range in a bridge's subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Addressing {
    /// The node's address; `None` for the first one.
    pub gateway: Option<Ipv4Addr>,
    /// Range for automatic allocation; `None` for the whole subnet.
    pub range: Option<Ipv4Net>,
}

impl SandboxLink {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        std::iter::once(IpAddr::V4(self.address.addr())).chain(self.address6.map(|net| IpAddr::V6(net.addr())))
    }

    pub(crate) fn gateways(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.gateway.map(IpAddr::V4).into_iter().chain(self.gateway6.map(IpAddr::V6))
    }

    /// Its IPv6 address with its Ethernet address.
    pub(crate) fn neighbour6(&self) -> Option<Neighbour> {
        self.address6.map(|net| Neighbour::Address(IpAddr::V6(net.addr()), self.mac))
    }

    /// Whether its IPv6 address is the twin of its IPv4 address. A twin is only used for published ports and is not
    /// announced.
    pub fn has_twin(&self) -> bool {
        self.address6.is_some_and(|net| twins().contains(&net.addr()))
    }

    /// The addresses from which the sandbox may send on this link.
    pub(crate) fn sender(&self) -> Sender {
        Sender { v4: self.address.addr(), v6: self.address6.map(|net| net.addr()), mac: self.mac }
    }

    /// Number of the link in its sandbox; the name of its port outside also contains it.
    pub fn number(&self) -> usize {
        let prefix = self.name.trim_end_matches(|c: char| c.is_ascii_digit());
        self.name[prefix.len()..].parse().unwrap_or(usize::MAX)
    }
}

/// Content of `/etc/resolv.conf` for a sandbox. Settings that were not requested are taken from `node`, the node's own
/// file, as with Docker. The search domain `.` means no search domains.
pub fn resolv_conf(dns: &Resolver, node: &str) -> String {
    let of_node = |word: &str| -> Vec<&str> {
        let mut lines = node.lines().filter_map(|line| line.trim().strip_prefix(word)?.strip_prefix([' ', '\t']));
        // The last line wins (resolv.conf(5)).
        lines.next_back().into_iter().flat_map(str::split_whitespace).collect()
    };
    let asked = |words: &'_ [String]| words.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
    let search = match dns.search.last() {
        None => of_node("search").join(" "),
        // A pod searches the domains of its cluster, then those of its node.
        Some(last) if last == "cluster.local" => {
            let own = dns.search.iter().map(String::as_str);
            own.chain(of_node("search").into_iter().filter(|domain| *domain != ".")).collect::<Vec<_>>().join(" ")
        }
        Some(_) => asked(&dns.search),
    };
    let mut options = if dns.options.is_empty() { of_node("options").join(" ") } else { asked(&dns.options) };
    // So that a resolver tries a name without dots unchanged first, as Docker's embedded server requires.
    if !options.split(' ').any(|option| option.starts_with("ndots:")) {
        options = format!("{options} ndots:0").trim_start().to_owned();
    }
    let mut text = String::from("nameserver 127.0.0.11\n");
    if !search.is_empty() && search != "." {
        text.push_str(&format!("search {search}\n"));
    }
    text.push_str(&format!("options {options}\n"));
    text
}

/// Ports on 127.0.0.11 in the sandbox to which port 53 is redirected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsPorts {
    pub udp: u16,
    pub tcp: u16,
}

/// The addresses that a sandbox may use as the source on one of its links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    pub v4: Ipv4Addr,
    pub v6: Option<Ipv6Addr>,
    /// Derived from the IPv4 address unless the client chose it, which is possible on bridges of the node only.
    pub mac: Mac,
}

impl Sender {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        std::iter::once(IpAddr::V4(self.v4)).chain(self.v6.map(IpAddr::V6))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_are_not_requested_come_from_the_node() {
        let node = "nameserver 9.9.9.9\nsearch old\nsearch a.example b.example\noptions timeout:1 rotate\n";
        let ask = |search: &[&str], options: &[&str]| {
            let owned = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect();
            let dns = Resolver { servers: Vec::new(), search: owned(search), options: owned(options) };
            resolv_conf(&dns, node)
        };
        let first = "nameserver 127.0.0.11\n";
        assert_eq!(ask(&[], &[]), format!("{first}search a.example b.example\noptions timeout:1 rotate ndots:0\n"));
        assert_eq!(ask(&["own"], &["ndots:2"]), format!("{first}search own\noptions ndots:2\n"));
        assert_eq!(ask(&["."], &["debug"]), format!("{first}options debug ndots:0\n"));
        assert_eq!(resolv_conf(&Resolver::default(), ""), format!("{first}options ndots:0\n"));
    }
}
