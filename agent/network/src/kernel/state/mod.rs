//! Bookkeeping of the node: addresses, slots and ports. Kept in memory, and per sandbox on disk.

mod link_local;
mod links;
pub(super) mod pool;
mod ports;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use skep_proto::model::service::Protocol;
use skep_proto::model::view::NetworkView;
use skep_proto::model::{NetworkId, NodeId};

use self::pool::Pool;
use crate::config::{
    Config, LinkNames, NodeAddresses, NodeIdentity, Underlay, node_addresses, twin, twin_net, wireguard_range,
};
use crate::error::NetworkError;
use crate::kernel::node::shared::SharedNetwork;
use crate::netd::SandboxDns;
use crate::netlink::Neighbour;
use crate::plan::change::{Backends, ViewChange};
use crate::plan::encryption::MeshTransport;
use crate::plan::ingress::Ingress;
use crate::plan::names::{LocalName, Sources};
use crate::plan::node::{BridgeFacts, HostBinding, NodeFacts, PublishedTarget, SandboxFacts};
use crate::plan::peers::{self, MeshPeers, PeerChange};
use crate::plan::pods::{self, Pods};
use crate::plan::reachability::{LocalNode, Reachability};
use crate::plan::vip::Vips;
use crate::spec::{
    Addressing, BridgeExtras, BridgeOptions, DEFAULT_BRIDGE, HostPort, LinkKind, LinkOptions, Sandbox, SandboxId,
    SandboxLink, SandboxSpec, Sender, resolv_conf,
};

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Range for automatically chosen ports (dynamic ports, RFC 6335 section 6).
const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 49152..=65535;

/// A sandbox with its allocated addresses and ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub spec: SandboxSpec,
    /// Number in the names of its links in the node's namespace.
    pub slot: u32,
    pub links: Vec<SandboxLink>,
    /// Its published ports, with their numbers.
    pub host_ports: Vec<HostPort>,
}

/// A local bridge, as stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bridge {
    pub name: String,
    /// Number in the name of its link; 0 is the default bridge.
    pub number: u32,
    /// The first address is the gateway, unless `addressing` sets another.
    pub subnet: Ipv4Net,
    /// Whether it has no route to other networks.
    pub internal: bool,
    /// Gateway and allocation range. Stored in a separate record, so that older daemons can read this one.
    #[serde(skip)]
    pub addressing: Addressing,
    /// IPv6 in addition to IPv4. Also in a separate record.
    #[serde(skip)]
    pub ipv6: Option<Bridge6>,
    /// Other requested options. Also in a separate record.
    #[serde(skip)]
    pub options: BridgeOptions,
    /// Likewise.
    #[serde(skip)]
    pub extras: BridgeExtras,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bridge6 {
    pub subnet: Ipv6Net,
    pub gateway: Ipv6Addr,
    /// Range for automatic allocation; `None` for the whole subnet.
    pub range: Option<Ipv6Net>,
}

impl Bridge {
    pub fn subnets(&self) -> impl Iterator<Item = IpNet> + use<> {
        std::iter::once(IpNet::V4(self.subnet)).chain(self.ipv6.map(|ipv6| IpNet::V6(ipv6.subnet)))
    }

    /// Name of its link in the node's namespace.
    pub fn link(&self, names: &LinkNames) -> String {
        self.options.link.clone().unwrap_or_else(|| names.bridge(self.number))
    }

    pub fn gateway(&self) -> Ipv4Addr {
        self.addressing.gateway.unwrap_or_else(|| Ipv4Addr::from(u32::from(self.subnet.network()) + 1))
    }

    /// The IPv6 twin of its IPv4 subnet.
    fn twin(&self) -> Bridge6 {
        Bridge6 { subnet: twin_net(self.subnet), gateway: twin(self.gateway()), range: None }
    }

    pub(super) fn pool(&self) -> Pool<Ipv4Addr> {
        Pool::v4(self.subnet, self.gateway(), self.addressing.range.unwrap_or(self.subnet))
    }
}

impl Bridge6 {
    pub(super) fn pool(&self) -> Pool<Ipv6Addr> {
        Pool::v6(self.subnet, self.gateway, self.range.unwrap_or(self.subnet))
    }
}

/// State of the cluster that the node's tables need before the first view arrives after a start. Stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LastKnownCluster {
    /// This node's cluster index.
    pub index: Option<u16>,
    /// Underlay addresses for which the links between nodes were created.
    pub underlay: Underlay,
    /// Underlay addresses of the other nodes, by cluster index.
    pub peers: BTreeMap<u16, Underlay>,
    /// Nodes whose tasks have no IPv6.
    pub ipv4_only: BTreeSet<u16>,
    pub ingress: Ingress,
    pub mesh: MeshTransport,
}

impl LastKnownCluster {
    /// Takes the peers of a view, and returns the difference.
    pub fn set_peers(&mut self, view: &NetworkView, own: Option<NodeId>) -> PeerChange {
        let underlays = peers::underlays(view, own);
        let ipv4_only = peers::ipv4_only(view);
        let change = PeerChange::between(MeshPeers(&self.peers, &self.ipv4_only), MeshPeers(&underlays, &ipv4_only));
        self.peers = underlays;
        self.ipv4_only = ipv4_only;
        change
    }
}

#[derive(Debug, Default)]
pub struct State {
    pub identity: NodeIdentity,
    /// The latest view, filtered for this node.
    pub view: Arc<NetworkView>,
    /// While a view is being applied: the previous view without removed tasks. DNS serves it until the new view is
    /// applied, so that new names resolve only once their addresses are reachable.
    pub withdrawn_view: Option<(Arc<NetworkView>, Backends)>,
    /// Filters views for this node.
    pub reachability: Reachability,
    /// Tasks by service in `view`.
    pub backends: Backends,
    /// Virtual addresses, with their tasks in the order in which all sandboxes number them.
    pub vips: Vips,
    /// The pods in `view`.
    pub pods: Pods,
    pub last_known: LastKnownCluster,
    /// All sandboxes, including those that are being created.
    pub records: BTreeMap<SandboxId, Record>,
    /// UDP ports of unencrypted VXLAN, other than the default one.
    pub vxlan_ports: BTreeSet<u16>,
    /// Why the node has no WireGuard link although it needs one.
    pub tunnel_failure: Option<String>,
    /// The WireGuard link has no peers, whatever the view says.
    pub is_tunnel_suspended: bool,
    pub bridges: BTreeMap<String, Bridge>,
    /// Local networks whose sandboxes share a link of the node.
    pub shared: BTreeMap<String, SharedNetwork>,
    /// Next address to try, by range, for pools that reuse addresses as late as possible.
    pub(super) cursors: BTreeMap<IpNet, u128>,
    /// Addresses that containers request, which others get last.
    pub kept: BTreeSet<IpAddr>,
    /// Whether the node supports IPv6 for its sandboxes.
    pub ipv6: bool,
    /// Range of the infrastructure addresses.
    pub infra: IpNet,
}

impl Record {
    pub fn task_address(&self) -> Option<Ipv4Addr> {
        self.links.iter().find(|link| link.kind == LinkKind::Task).map(|link| link.address.addr())
    }

    /// The link of the default route. For a task this is the task link, through which the routing mesh reaches it. For
    /// a plain container it is the first link with a gateway: joining another network must not interrupt existing
    /// connections.
    pub fn default_link(&self) -> Option<&SandboxLink> {
        let task = self.links.iter().find(|link| link.kind == LinkKind::Task && self.spec.task.is_some());
        task.or_else(|| self.preferred(self.links.iter().filter(|link| link.gateway.is_some())))
    }

    fn options(&self, link: &SandboxLink) -> Option<&LinkOptions> {
        self.spec.link_options.iter().find(|options| link.kind.is_to(&options.network))
    }

    /// The first of the links with the highest priority.
    fn preferred<'a>(&self, links: impl Iterator<Item = &'a SandboxLink>) -> Option<&'a SandboxLink> {
        links.min_by_key(|link| Reverse(self.options(link).map_or(0, |options| options.gateway_priority)))
    }

    /// Kernel parameters of a link, by their paths below `/proc/sys/net`.
    pub fn sysctls(&self, link: &SandboxLink) -> Vec<(String, String)> {
        let asked = self.options(link).into_iter().flat_map(|options| &options.sysctls);
        asked.map(|(path, value)| (path.replace("IFNAME", &link.name), value.clone())).collect()
    }

    /// The link of the IPv6 default route: as [`Self::default_link`], among links with an IPv6 gateway. The twin
    /// address on a bridge only serves replies, so that link comes last.
    pub fn default_link6(&self) -> Option<&SandboxLink> {
        let all = self.links.iter().filter(|link| link.gateway6.is_some());
        let task = all.clone().find(|link| link.kind == LinkKind::Task && self.spec.task.is_some());
        let answers_alone = |link: &SandboxLink| link.kind != LinkKind::Task && link.has_twin();
        task.or_else(|| self.preferred(all.clone().filter(|link| !answers_alone(link)))).or_else(|| self.preferred(all))
    }

    /// Addresses to which the node's published ports are translated.
    fn published_target(&self) -> Option<PublishedTarget> {
        // An internal network has no gateway, and publishes nothing.
        let takes_ports = |link: &&SandboxLink| link.kind.takes_ports() && link.gateway.is_some();
        let other = || self.links.iter().find(takes_ports);
        let link = self.default_link().filter(takes_ports).or_else(other)?;
        let v6 = self.default_link6().filter(takes_ports).or(Some(link)).and_then(|link| link.address6);
        Some(PublishedTarget { v4: Some(link.address.addr()), v6: v6.map(|net| net.addr()) })
    }

    /// The link on which IPv6 clients of published TCP ports may arrive.
    pub fn published_link6(&self) -> Option<&SandboxLink> {
        let address = self.published_target()?.v6?;
        let link = self.links.iter().find(|link| link.address6.is_some_and(|own| own.addr() == address))?;
        (link.kind == LinkKind::Task || self.host_ports.iter().any(|port| port.protocol == Protocol::Tcp))
            .then_some(link)
    }

    /// Its ports on local bridges, by link name.
    fn ports(&self, names: &LinkNames) -> impl Iterator<Item = (String, Sender)> {
        let links = self.links.iter().filter(|link| matches!(link.kind, LinkKind::Bridge(_)));
        links.flat_map(|link| {
            let port = names.bridge_port(self.slot, link.number());
            self.senders(link).map(move |sender| (port.clone(), sender))
        })
    }

    /// Its share in the node's tables; `None` if it publishes ports or has IPv6 on a bridge.
    pub fn facts(&self, names: &LinkNames) -> Option<SandboxFacts> {
        let ports: Vec<_> = self.ports(names).collect();
        let is_plain = self.host_ports.is_empty() && ports.iter().all(|(_, sender)| sender.v6.is_none());
        is_plain.then(|| SandboxFacts { ports, task: self.task_address() })
    }

    /// Cluster networks that it is attached to.
    pub fn networks(&self) -> BTreeSet<NetworkId> {
        self.spec.overlays.iter().map(|overlay| overlay.network).collect()
    }

    /// The public description.
    pub fn sandbox(&self, config: &Config) -> Sandbox {
        self.sandbox_with(config, &node_resolv_conf())
    }

    /// Like [`Self::sandbox`], for a caller that has read [`node_resolv_conf`].
    pub fn sandbox_with(&self, config: &Config, node_resolv_conf: &str) -> Sandbox {
        Sandbox {
            id: self.spec.id.clone(),
            netns: netns_path(config, &self.spec.id),
            links: self.links.clone(),
            mesh: self.task_address().map(IpAddr::V4),
            host_ports: self.published_target().map(|_| self.host_ports.clone()).unwrap_or_default(),
            task: self.spec.task,
            resolv_conf: resolv_conf(&self.spec.dns, node_resolv_conf),
        }
    }

    /// The settings for the name server.
    pub fn dns(&self, config: &Config) -> SandboxDns {
        let overlays = self.spec.overlays.iter().map(|o| crate::dns::zone::ZoneKey::Overlay(o.network));
        let bridges = self.spec.bridges.iter().filter(|b| b.bridge != DEFAULT_BRIDGE);
        let bridges = bridges.map(|b| crate::dns::zone::ZoneKey::Bridge(b.bridge.clone()));
        let links = (!self.spec.links.is_empty()).then(|| crate::dns::zone::ZoneKey::Links(self.spec.id.clone()));
        let links = links.into_iter();
        SandboxDns {
            id: self.spec.id.clone(),
            netns: netns_path(config, &self.spec.id),
            // A sandbox's own names for others precede those of its networks.
            zones: links.chain(overlays).chain(bridges).collect(),
            // A sandbox without a default route must not reach external name servers either, because names can carry
            // data out (CVE-2024-29018). Only the name server's own address in this list means that there are no
            // external servers.
            servers: match self.default_link() {
                Some(_) => self.spec.dns.servers.clone(),
                None => vec![IpAddr::V4(crate::dns::server::ADDRESS)],
            },
        }
    }
}

/// The node's resolv.conf(5); empty if it has none.
pub fn node_resolv_conf() -> String {
    std::fs::read_to_string(RESOLV_CONF).unwrap_or_default()
}

/// The file that holds a sandbox's namespace.
pub fn netns_path(config: &Config, id: &SandboxId) -> std::path::PathBuf {
    config.sandbox_dir().join(format!("{id}.net"))
}

impl State {
    /// This node's infrastructure addresses.
    ///
    /// # Errors
    /// [`NetworkError::NoIndex`] before the first view, [`NetworkError::RangeTooSmall`].
    pub fn addresses(&self) -> Result<NodeAddresses, NetworkError> {
        let index = self.last_known.index.ok_or(NetworkError::NoIndex)?;
        node_addresses(self.infra, index).ok_or(NetworkError::RangeTooSmall { range: self.infra, index })
    }

    /// Whether the sandbox gets a task link: because it is requested, or as the default route for a network that is not
    /// internal.
    pub(super) fn needs_task_link(&self, spec: &SandboxSpec) -> bool {
        let open = |network| self.view.networks.get(network).is_none_or(|n| !n.internal);
        spec.mesh || spec.overlays.iter().any(|overlay| open(&overlay.network))
    }

    /// Checks whether the view has everything that the sandbox needs.
    pub fn ready_for(&self, spec: &SandboxSpec) -> Result<(), NetworkError> {
        for overlay in &spec.overlays {
            if !self.view.networks.contains_key(&overlay.network) {
                return Err(NetworkError::UnknownNetwork { network: overlay.network });
            }
            // A view that has the pod also has its policies, which must hold from its first packet.
            let lacks_task = spec.task.is_some_and(|task| !self.view.endpoints.contains_key(&task));
            if lacks_task && pods::is_for_pods(&self.view, overlay.network) {
                return Err(NetworkError::UnknownNetwork { network: overlay.network });
            }
        }
        let is_encrypted = |network| self.view.networks.get(network).is_some_and(|n| n.encrypted);
        if self.needs_task_link(spec) || spec.overlays.iter().any(|overlay| is_encrypted(&overlay.network)) {
            self.addresses()?;
        }
        Ok(())
    }

    /// Allocates addresses and ports to a sandbox and stores its record in memory. `is_free` returns whether no program
    /// on the node uses a port.
    ///
    /// # Errors
    /// When a requested address or port is not available, or none is left.
    pub fn reserve(&mut self, spec: SandboxSpec, is_free: impl Fn(&HostPort) -> bool) -> Result<Record, NetworkError> {
        let links = self.plan_links(&spec, &[])?;
        if !spec.host_ports.is_empty() && links.iter().all(|link| matches!(link.kind, LinkKind::Overlay(_))) {
            return Err(NetworkError::NoWayOut { id: spec.id.to_string() });
        }
        // As with Docker, published ports have no effect where only links are shared: the sandbox is reached directly.
        let host_ports = match links.iter().any(|link| link.kind.takes_ports()) {
            true => self.reserve_ports(&spec, is_free)?,
            false => Vec::new(),
        };
        let used: BTreeSet<u32> = self.records.values().map(|record| record.slot).collect();
        let slot = (0..).find(|slot| !used.contains(slot)).expect("fewer sandboxes than numbers");
        let record = Record { spec, slot, links, host_ports };
        self.records.insert(record.spec.id.clone(), record.clone());
        Ok(record)
    }

    /// A bridge as its link is configured. A bridge without IPv6 has the IPv6 twin of its subnet while a sandbox on it
    /// has a twin address.
    pub fn with_twin(&self, bridge: &Bridge) -> Bridge {
        let is_there = |link: &SandboxLink| matches!(&link.kind, LinkKind::Bridge(name) if *name == bridge.name);
        let mut links = self.records.values().flat_map(|record| &record.links);
        let twin = bridge.ipv6.is_none() && links.any(|link| is_there(link) && link.has_twin());
        Bridge { ipv6: if twin { Some(bridge.twin()) } else { bridge.ipv6 }, ..bridge.clone() }
    }

    /// The input for the node's tables.
    pub fn facts(&self, config: &Config) -> NodeFacts {
        let names = config.names();
        let bridges = self.bridges.values().map(|bridge| self.with_twin(bridge)).map(|bridge| BridgeFacts {
            link: bridge.link(&names),
            subnet: bridge.subnet,
            // Link-local addresses never leave the bridge, and other links of the host have the same ones.
            subnet6: bridge.ipv6.map(|ipv6| ipv6.subnet).filter(|subnet| !subnet.addr().is_unicast_link_local()),
            internal: bridge.internal,
            isolated: bridge.options.isolated,
            routed: bridge.options.routed,
        });
        let mut host_ports = BTreeMap::new();
        for record in self.records.values() {
            let Some(target) = record.published_target() else { continue };
            for port in &record.host_ports {
                if let Some(published) = port.published {
                    let binding = HostBinding { protocol: port.protocol, bind: port.bind, port: published };
                    host_ports.insert(binding, (target, port.target));
                }
            }
        }
        let mesh = &self.last_known.mesh;
        let mesh_port = (!mesh.encrypted).then_some(mesh.port);
        NodeFacts {
            bridges: bridges.collect(),
            ports: self.records.values().flat_map(|record| record.ports(&names)).collect(),
            names,
            vxlan_ports: self.vxlan_ports.iter().copied().chain([config.vxlan_port]).chain(mesh_port).collect(),
            api: crate::config::mesh_range(self.infra),
            tunnels: wireguard_range(self.infra),
            mesh: self.last_known.index.is_some(),
            mesh_replies: config.mesh_replies,
            ipv6: self.ipv6,
            peers: self.last_known.peers.clone(),
            ipv4_only: self.last_known.ipv4_only.clone(),
            tasks: self.records.values().filter_map(Record::task_address).collect(),
            host_ports,
            ingress: self.last_known.ingress.clone(),
        }
    }

    pub fn local_node(&self) -> LocalNode {
        LocalNode { node: self.identity.node, underlay: self.identity.underlay(), ipv6: self.ipv6 }
    }

    /// Whether every sandbox has its assigned IPv6 addresses. A sandbox that was created while the node had no IPv6
    /// never gets them.
    pub fn speaks_ipv6(&self) -> bool {
        let given = |record: &Record, network| {
            record.spec.overlays.iter().any(|o| o.network == network && o.address6.is_some())
        };
        let lacks = |record: &Record| {
            record.links.iter().any(|link| match link.kind {
                LinkKind::Overlay(network) => link.address6.is_none() && given(record, network),
                LinkKind::Task | LinkKind::Bridge(_) | LinkKind::Shared(_) => false,
            })
        };
        self.ipv6 && !self.records.values().any(lacks)
    }

    /// Sandboxes with an IPv6 address on a bridge.
    pub fn neighbours_on(&self, bridge: &str) -> Vec<Neighbour> {
        let links = self.records.values().flat_map(|record| &record.links);
        let there = links.filter(|link| matches!(&link.kind, LinkKind::Bridge(name) if name == bridge));
        there.filter_map(SandboxLink::neighbour6).collect()
    }

    /// Whether a view has arrived. Not yet true after a start of a node in a cluster.
    pub fn has_view(&self) -> bool {
        self.last_known.index.is_none() || !self.view.peers.is_empty()
    }

    /// Has DNS serve the current view without the tasks that `change` removes, until [`State::withdrawn_view`] is
    /// reset. Before the first view there is nothing to withdraw: the zones of an earlier process stay in use.
    pub fn withdraw(&mut self, change: &ViewChange<'_>) {
        if self.view.peers.is_empty() {
            return;
        }
        let left = change.withdrawn(&self.view);
        let mut backends = self.backends.clone();
        backends.update(&ViewChange::between(&self.view, &left));
        self.withdrawn_view = Some((Arc::new(left), backends));
    }

    /// The input for the DNS zones.
    pub fn name_sources(&self) -> Sources {
        let bridges = self.bridges.keys().filter(|name| *name != DEFAULT_BRIDGE).chain(self.shared.keys());
        let (view, backends) =
            self.withdrawn_view.clone().unwrap_or_else(|| (self.view.clone(), self.backends.clone()));
        let mut local = self.local_names();
        self.add_links(&view, &mut local);
        let links = self.records.values().filter(|record| !record.spec.links.is_empty());
        let links = links.map(|record| record.spec.id.clone()).collect();
        Sources { view, backends, bridges: bridges.cloned().collect(), local, links }
    }

    /// Requested names of this node's sandboxes.
    fn local_names(&self) -> BTreeMap<SandboxId, Vec<LocalName>> {
        use crate::dns::zone::ZoneKey;
        let mut sandboxes = BTreeMap::new();
        for record in self.records.values() {
            let mut all = Vec::new();
            // A service's task has only its first name here. The managers announce its other names, which resolve only
            // while the task serves.
            let of_task = record.spec.task.and_then(|task| self.view.endpoints.get(&task));
            let count = if of_task.is_some_and(|endpoint| endpoint.service.is_some()) { 1 } else { usize::MAX };
            for overlay in &record.spec.overlays {
                let zone = ZoneKey::Overlay(overlay.network);
                let names = overlay.names.iter().take(count).cloned().collect();
                // The link may lack the assigned IPv6 address.
                let link = record.links.iter().find(|link| link.kind == LinkKind::Overlay(overlay.network));
                let v6 = link.and_then(|link| link.address6).map(|net| IpAddr::V6(net.addr()));
                let addresses = std::iter::once(overlay.address.addr()).chain(v6).collect();
                all.push(LocalName { zone, names, addresses });
            }
            for attachment in record.spec.bridges.iter().filter(|b| b.bridge != DEFAULT_BRIDGE) {
                let is_there = |link: &&SandboxLink| link.kind.local_network() == Some(&attachment.bridge);
                if let Some(link) = record.links.iter().find(is_there) {
                    let zone = ZoneKey::Bridge(attachment.bridge.clone());
                    let is_announced = |address: &IpAddr| address.is_ipv4() || !link.has_twin();
                    let addresses = link.addresses().filter(is_announced).collect();
                    all.push(LocalName { zone, names: attachment.names.clone(), addresses });
                }
            }
            if !all.is_empty() {
                sandboxes.insert(record.spec.id.clone(), all);
            }
        }
        sandboxes
    }
}

pub(super) fn net(address: Ipv4Addr, prefix_len: u8) -> Ipv4Net {
    Ipv4Net::new(address, prefix_len).expect("the length is another subnet's or 32")
}

#[cfg(test)]
pub(super) mod tests;
