//! The node's own namespace: the mesh link, and the nf_tables tables.

pub(super) mod bridges;
pub(super) mod encryption;
pub(super) mod ranges;
pub(super) mod shared;
pub(super) mod sysctl;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use skep_proto::model::network::INGRESS_VNI;

use super::state::Bridge;
use crate::config::{
    BRIDGE_GROUP, Config, IPV6_MIN_MTU, LinkNames, MESH_GROUP, MESH_MARK, MESH_MASK, MESH_RULE, MESH_TABLE,
    MeshReplies, mesh_next_hop, mesh_range, node_addresses, twin, twin_net, wireguard_range,
};
use crate::error::{NetworkError, Step};
use crate::mac::Mac;
use crate::netlink::{MarkRule, Neighbour, Requests, Route, Rtnl, Via, Vxlan};
use crate::nft::Tables;
use crate::nft::patch::TablePatch;
use crate::nft::table::{Family, Ip};
use crate::plan::encryption::Path;
use crate::plan::ingress::{self, Changed};
use crate::plan::node::{NodeFacts, node_tables};
use crate::plan::peers::{MeshPeer, PeerChange};
use crate::sys::netns::Netns;

/// The main routing table (`RT_TABLE_MAIN`).
pub const MAIN_TABLE: u32 = 254;
/// MTU in bytes if the link of the data path cannot be found.
const ETHERNET_MTU: u32 = 1500;

/// What this process created in the node's namespace.
#[derive(Debug, Default)]
pub struct Node {
    tables: Tables,
    /// What the loaded tables were computed from, unless they were patched since.
    facts: Option<NodeFacts>,
    mesh: Option<MeshLink>,
    distrusted: bool,
}

/// Parameters of this node's mesh link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeshConfig {
    /// The node's cluster index, which determines the link's addresses.
    pub index: u16,
    /// VXLAN path to the other nodes.
    pub path: Path,
    /// Whether the node supports IPv6 for its sandboxes.
    pub ipv6: bool,
    /// Range of the infrastructure addresses.
    pub infra: IpNet,
    pub replies: MeshReplies,
}

impl MeshConfig {
    /// Whether the mesh link carries IPv6. The kernel disables IPv6 on a link with a smaller MTU.
    fn carries_ipv6(&self) -> bool {
        self.ipv6 && self.path.mtu >= IPV6_MIN_MTU
    }
}

/// Routes replies on the mesh back to their entry node.
const REPLIES: MarkRule = MarkRule { priority: MESH_RULE, mark: MESH_MARK, mask: MESH_MASK, table: MESH_TABLE };

/// A route to the /22 of another node's tasks in the main table, or the way of replies to that node in the table whose
/// number is its mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MeshRoute {
    to: IpNet,
    gateway: IpAddr,
    table: u32,
}

/// What the mesh link needs to reach some peers.
struct MeshPlan {
    entries: BTreeSet<Neighbour>,
    routes: BTreeSet<MeshRoute>,
}

#[derive(Debug)]
struct MeshLink {
    link: u32,
    entries: BTreeSet<Neighbour>,
    routes: BTreeSet<MeshRoute>,
    config: MeshConfig,
}

impl Node {
    /// Takes over the tables of an earlier process. If the host no longer has IPv6, the IPv6 table is deleted.
    pub fn taking_over(config: &Config) -> Self {
        Self { tables: Tables::taking_over(Family::Ipv6, &config.names().table()), ..Self::default() }
    }

    /// Creates or updates the mesh link and the tables. `mesh_config` is `None` until the node has a cluster index.
    pub fn sync(
        &mut self,
        config: &Config,
        netns: &Netns,
        mesh_config: Option<MeshConfig>,
        facts: &NodeFacts,
    ) -> Result<(), NetworkError> {
        let name = config.names().mesh();
        let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
        let found = rtnl.link(&name).step("read a link")?;
        let usable = found.as_ref().filter(|link| {
            mesh_config.is_some_and(|mesh_config| {
                let speaks = (mesh_config.path.local, mesh_config.path.port);
                link.mac == Some(Mac::of_node(mesh_config.index)) && link.vxlan == Some(speaks)
            })
        });
        let distrusted = std::mem::take(&mut self.distrusted);
        let ipv6 = mesh_config.is_some_and(|mesh_config| mesh_config.carries_ipv6());
        let known = self.mesh.take().filter(|mesh| {
            !distrusted && mesh.config.carries_ipv6() == ipv6 && Some(mesh.link) == usable.map(|link| link.index)
        });
        if usable.is_none() {
            // The filter is loaded before the link exists, so that the link's port never receives unfiltered packets.
            self.set_tables(netns, NodeFacts { mesh: false, ..facts.clone() })?;
            let mut requests = removal_of_reply_rules(config, &mut rtnl)?;
            rtnl.send(requests.delete_link(&name)).step("delete the mesh link")?;
        }
        let Some(mesh_config) = mesh_config else { return Ok(()) };
        if let Some(link) = usable.filter(|link| link.mtu != mesh_config.path.mtu) {
            rtnl.send(Requests::new().set_mtu(link.index, mesh_config.path.mtu))
                .step("set the size of the mesh link's packets")?;
        }
        let mut mesh = match (known, usable) {
            (Some(mesh), _) => mesh,
            (None, Some(link)) => MeshLink::recover(config, netns, &mut rtnl, mesh_config, link.index)?,
            (None, None) => MeshLink::create(config, netns, &mut rtnl, mesh_config)?,
        };
        if let Some(range) = facts.tunnels {
            // While the WireGuard link is missing, packets to it must not take another route, even if other programs
            // flush our rules.
            rtnl.send(Requests::new().replace_route(range, Via::Nowhere, MAIN_TABLE))
                .step("block routes around the WireGuard link")?;
        }
        self.set_tables(netns, facts.clone())?;
        mesh.config = mesh_config;
        mesh.sync(&mut rtnl, facts)?;
        self.mesh = Some(mesh);
        Ok(())
    }

    pub fn is_last_change_ours(&mut self, netns: &Netns) -> bool {
        self.tables.is_last_change_ours(netns)
    }

    /// Marks the mesh link as possibly changed by another program: the next [`Self::sync`] reads its state from the
    /// kernel.
    pub fn distrust(&mut self) {
        self.distrusted = true;
    }

    pub fn load_rules(&mut self, netns: &Netns, facts: NodeFacts) -> Result<(), NetworkError> {
        self.set_tables(netns, NodeFacts { mesh: self.mesh.is_some(), ..facts })
    }

    fn set_tables(&mut self, netns: &Netns, facts: NodeFacts) -> Result<(), NetworkError> {
        if self.facts.take().as_ref() != Some(&facts) || !self.tables.is_last_change_ours(netns) {
            self.tables.set(netns, node_tables(&facts)).step("load the node's rules")?;
        }
        self.facts = Some(facts);
        Ok(())
    }

    /// Applies changes of published ports to the rules. Returns false, without any change, when the tables must be
    /// loaded in full.
    pub fn update_rules(&mut self, names: &LinkNames, netns: &Netns, changed: &Changed) -> Result<bool, NetworkError> {
        let patches = [Ip::V4, Ip::V6].map(|ip| ingress::patch(&names.table(), ip, changed));
        self.patch(netns, patches.into())
    }

    /// Adds and removes peers. Returns false when [`Self::sync`] must do that.
    pub fn update_peers(&mut self, names: &LinkNames, netns: &Netns, peers: &PeerChange) -> Result<bool, NetworkError> {
        if self.distrusted || self.mesh.is_none() || !self.patch(netns, peers.patches(&names.table()))? {
            return Ok(false);
        }
        let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
        // After a failure its state is read from the kernel.
        let Some(mut mesh) = self.mesh.take() else { return Ok(false) };
        let [gone, new] = [&peers.gone, &peers.new].map(|peers| mesh.plan(peers.iter().copied()));
        mesh.replace(&mut rtnl, gone, new)?;
        self.mesh = Some(mesh);
        Ok(true)
    }

    /// Applies the patches, those for IPv6 and the mesh link if they have tables. Returns false as
    /// [`Self::update_rules`] does.
    pub fn patch(&mut self, netns: &Netns, mut patches: Vec<TablePatch>) -> Result<bool, NetworkError> {
        patches.retain(|patch| {
            !matches!(patch.family, Family::Ipv6 | Family::Netdev) || self.tables.has(patch.family, &patch.name)
        });
        self.facts = None;
        self.tables.patch(netns, &patches).step("change the node's rules")
    }

    /// Differences between `facts`, the loaded tables and the kernel. Changes nothing.
    pub fn differences(&self, netns: &Netns, facts: &NodeFacts) -> Result<Vec<String>, NetworkError> {
        let facts = NodeFacts { mesh: self.mesh.is_some(), ..facts.clone() };
        let mut found = self.tables.differences(netns).step("read the node's rules")?;
        if !self.tables.is_loaded(&node_tables(&facts)) {
            found.push("the node's rules do not match the latest view".into());
        }
        Ok(found)
    }

    pub fn clear(&mut self, config: &Config, infra: IpNet, netns: &Netns) -> Result<(), NetworkError> {
        let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
        let mut requests = removal_of_reply_rules(config, &mut rtnl)?;
        requests.delete_link(&config.names().mesh());
        if let Some(range) = wireguard_range(infra) {
            requests.delete_route(range, Via::Nowhere, MAIN_TABLE);
        }
        requests.delete_mark_rule(Ip::V4, REPLIES).delete_mark_rule(Ip::V6, REPLIES);
        rtnl.send(&requests).step("delete the mesh link")?;
        self.mesh = None;
        self.facts = None;
        self.tables.set(netns, Vec::new()).step("delete the node's rules")
    }
}

impl MeshLink {
    fn create(config: &Config, netns: &Netns, rtnl: &mut Rtnl, mesh_config: MeshConfig) -> Result<Self, NetworkError> {
        let MeshConfig { index, path: Path { local, port, mtu }, .. } = mesh_config;
        let name = config.names().mesh();
        let mac = Some(Mac::of_node(index));
        let vxlan = Vxlan { name: &name, vni: INGRESS_VNI, local, port, mtu, proxy: false, mac };
        rtnl.send(Requests::new().add_vxlan(&vxlan)).step("make the mesh link")?;
        sysctl::write(netns, &sysctl::of_link(&name, &sysctl::MESH_LINK)).step("set up the mesh link")?;
        let link = index_of(rtnl, &name)?;
        Self::set_up(config, netns, rtnl, mesh_config, link)?;
        Ok(Self { link, entries: BTreeSet::new(), routes: BTreeSet::new(), config: mesh_config })
    }

    /// Adds address, routes and the rule for replies to the mesh link. Has no effect where they exist.
    fn set_up(
        config: &Config,
        netns: &Netns,
        rtnl: &mut Rtnl,
        mesh_config: MeshConfig,
        link: u32,
    ) -> Result<(), NetworkError> {
        let too_small = || NetworkError::RangeTooSmall { range: mesh_config.infra, index: mesh_config.index };
        let addresses = node_addresses(mesh_config.infra, mesh_config.index).ok_or_else(too_small)?;
        let range = mesh_range(mesh_config.infra).ok_or_else(too_small)?;
        let next_hop = mesh_next_hop(mesh_config.infra).ok_or_else(too_small)?;
        let mut requests = Requests::new();
        // Setting a link's group is reported as a change even if the group stays the same, which would trigger the
        // watch again.
        let there = rtnl.link(&config.names().mesh()).step("read a link")?;
        if !there.is_some_and(|there| there.up && there.group == MESH_GROUP) {
            requests.set_group(link, MESH_GROUP).set_up(link);
        }
        requests
            .add_address(link, addresses.mesh, 32)
            .replace_route(range, Via::Link(link), MAIN_TABLE)
            .replace_neighbour(link, Neighbour::Address(next_hop.into(), Mac::NEXT_HOP))
            .replace_route(Ipv4Net::default(), Via::Gateway(next_hop.into(), link), MESH_TABLE)
            .add_mark_rule(Ip::V4, REPLIES);
        if mesh_config.carries_ipv6() {
            let next_hop = IpAddr::V6(twin(next_hop));
            sysctl::write(netns, &sysctl::with_ipv6(&config.names().mesh())).step("set up IPv6 of the mesh link")?;
            requests
                .add_address(link, twin(addresses.mesh), 128)
                .replace_neighbour(link, Neighbour::Address(next_hop, Mac::NEXT_HOP))
                .add_mark_rule(Ip::V6, REPLIES);
            let wanted = [
                Route { to: IpNet::V6(twin_net(range)), via: Via::Link(link), table: MAIN_TABLE },
                Route { to: IpNet::V6(Ipv6Net::default()), via: Via::Gateway(next_hop, link), table: MESH_TABLE },
            ];
            // Existing IPv6 routes are skipped: the kernel reports a route that is replaced by itself as a change.
            let there = rtnl.routes().step("read routes")?;
            for Route { to, via, table } in wanted.into_iter().filter(|route| !there.contains(route)) {
                requests.replace_route(to, via, table);
            }
        }
        rtnl.send(&requests).step("set up the mesh link")?;
        if mesh_config.carries_ipv6() {
            redirect_to_loopback(rtnl, link, None, twin(addresses.mesh));
        }
        Ok(())
    }

    fn recover(
        config: &Config,
        netns: &Netns,
        rtnl: &mut Rtnl,
        mesh_config: MeshConfig,
        link: u32,
    ) -> Result<Self, NetworkError> {
        Self::set_up(config, netns, rtnl, mesh_config, link)?;
        let found = rtnl.neighbours(link).step("read neighbours")?;
        let entries =
            found.into_iter().filter(|entry| !matches!(entry, Neighbour::Address(_, mac) if *mac == Mac::NEXT_HOP));
        let routes = rtnl.routes().step("read routes")?.into_iter().filter_map(|Route { to, via, table }| match via {
            Via::Gateway(gateway, by) if by == link && (table == MAIN_TABLE || reply_rule(table).is_some()) => {
                Some(MeshRoute { to, gateway, table })
            }
            _ => None,
        });
        Ok(Self { link, entries: entries.collect(), routes: routes.collect(), config: mesh_config })
    }

    fn sync(&mut self, rtnl: &mut Rtnl, facts: &NodeFacts) -> Result<(), NetworkError> {
        let held = MeshPlan { entries: std::mem::take(&mut self.entries), routes: std::mem::take(&mut self.routes) };
        self.replace(rtnl, held, self.plan(facts.mesh_peers().iter()))
    }

    fn plan(&self, peers: impl Iterator<Item = MeshPeer>) -> MeshPlan {
        let MeshConfig { path, infra, .. } = self.config;
        let ipv6 = self.config.carries_ipv6();
        let mut entries = BTreeSet::new();
        let mut routes = BTreeSet::new();
        for peer in peers {
            entries.extend(peer.entries(&path, infra, ipv6));
            for (share, gateway) in peer.routes(infra, ipv6) {
                routes.insert(MeshRoute { to: share, gateway, table: MAIN_TABLE });
                if self.config.replies == MeshReplies::Routes {
                    routes.insert(MeshRoute { to: IpNet::new_assert(gateway, 0).trunc(), gateway, table: peer.mark() });
                }
            }
        }
        MeshPlan { entries, routes }
    }

    /// Replaces some of the link's entries and routes by others.
    fn replace(&mut self, rtnl: &mut Rtnl, old: MeshPlan, new: MeshPlan) -> Result<(), NetworkError> {
        let mut requests = Requests::new();
        for route @ MeshRoute { to, gateway, table } in old.routes.difference(&new.routes) {
            self.routes.remove(route);
            requests.delete_route(*to, Via::Gateway(*gateway, self.link), *table);
            if let Some(rule) = reply_rule(*table) {
                requests.delete_mark_rule(Ip::of(*gateway), rule);
            }
        }
        for entry in old.entries.difference(&new.entries) {
            self.entries.remove(entry);
            requests.delete_neighbour(self.link, *entry);
        }
        for entry in new.entries.difference(&old.entries) {
            requests.replace_neighbour(self.link, *entry);
        }
        for MeshRoute { to, gateway, table } in new.routes.difference(&old.routes) {
            requests.replace_route(*to, Via::Gateway(*gateway, self.link), *table);
        }
        // Also for known routes, because systemd-networkd removes rules.
        for MeshRoute { gateway, table, .. } in &new.routes {
            if let Some(rule) = reply_rule(*table) {
                requests.add_mark_rule(Ip::of(*gateway), rule);
            }
        }
        self.entries.extend(new.entries);
        self.routes.extend(new.routes);
        rtnl.send(&requests).step("change the entries of the mesh link")
    }
}

/// The rule that leads to a table of [`MeshReplies::Routes`]; `None` for another table.
fn reply_rule(table: u32) -> Option<MarkRule> {
    (table & MESH_MASK == MESH_MARK).then_some(MarkRule { priority: MESH_RULE - 1, mark: table, mask: u32::MAX, table })
}

/// Routes end with their link, but rules do not.
fn removal_of_reply_rules(config: &Config, rtnl: &mut Rtnl) -> Result<Requests, NetworkError> {
    let mut requests = Requests::new();
    if config.mesh_replies == MeshReplies::Routes {
        for Route { to, table, .. } in rtnl.routes().step("read routes")? {
            if let Some(rule) = reply_rule(table) {
                requests.delete_mark_rule(Ip::of_net(&to), rule);
            }
        }
    }
    Ok(requests)
}

/// Redirects replies to programs that connected to `::1` from the link on which they arrive to the loopback link. A
/// kernel without traffic control cannot do that. Published ports are then not open on `::1`, but the link still works.
pub fn redirect_to_loopback(rtnl: &mut Rtnl, index: u32, from: Option<Ipv6Addr>, to: Ipv6Addr) {
    if let Err(error) = rtnl.send(Requests::new().redirect_to_loopback(index, from, to)) {
        tracing::warn!(%error, "published ports are not open on ::1: cls_u32, act_mirred or sch_ingress is missing");
    }
}

/// Index of an existing link.
///
/// # Errors
/// [`NetworkError::Kernel`] when there is none.
pub fn index_of(rtnl: &Rtnl, name: &str) -> Result<u32, NetworkError> {
    let index = rtnl.index_of(name).step("read a link")?;
    let missing = || std::io::Error::new(std::io::ErrorKind::NotFound, format!("link {name} is gone"));
    index.ok_or_else(|| NetworkError::Kernel { step: "find a link", source: missing() })
}

/// MTU in bytes of the link with the data path's address `local`.
pub fn underlay_mtu(local: Option<IpAddr>, rtnl: &mut Rtnl) -> Result<u32, NetworkError> {
    let addresses = rtnl.addresses().step("read addresses")?;
    let Some((index, _)) = addresses.into_iter().find(|(_, net)| Some(net.addr()) == local) else {
        return Ok(ETHERNET_MTU);
    };
    let link = rtnl.link_at(index).step("read a link")?;
    // A loopback link has an MTU of 65536, which no path to another node carries.
    Ok(link.map_or(ETHERNET_MTU, |link| link.mtu.min(9000)))
}

/// Creates the link of a local bridge if it does not exist. `mtu`, in bytes, applies if the bridge does not set its
/// own; `attached` are the sandboxes with an IPv6 address on the bridge.
pub fn ensure_bridge(
    config: &Config,
    netns: &Netns,
    bridge: &Bridge,
    mtu: u32,
    attached: &[Neighbour],
) -> Result<(), NetworkError> {
    let name = bridge.link(&config.names());
    let mtu = bridge.options.mtu.unwrap_or(mtu);
    let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
    let there = rtnl.link(&name).step("read a link")?;
    let ipv6 = if bridge.ipv6.is_some() && sysctl::has_ipv6(netns) { bridge.ipv6 } else { None };
    let mut parameters = Vec::new();
    if there.is_none() {
        rtnl.send(Requests::new().add_bridge(&name, Some(Mac::of(bridge.gateway())), mtu, BRIDGE_GROUP))
            .step("make a bridge")?;
        parameters = sysctl::of_link(&name, &sysctl::BRIDGE);
    }
    match ipv6 {
        Some(_) => parameters.extend(sysctl::with_ipv6(&name)),
        None => parameters.push((format!("ipv6/conf/{name}/disable_ipv6"), "1")),
    }
    sysctl::write(netns, &parameters).step("set up a bridge")?;
    let link = index_of(&rtnl, &name)?;
    let mut requests = Requests::new();
    requests.add_address(link, bridge.gateway(), bridge.subnet.prefix_len());
    if let Some(ipv6) = ipv6 {
        requests.add_address(link, ipv6.gateway, ipv6.subnet.prefix_len());
        // The bridge has no link-local address, and without one the kernel does not resolve neighbours for packets that
        // it forwards.
        for neighbour in attached {
            requests.replace_neighbour(link, *neighbour);
        }
    }
    if there.is_some_and(|there| !there.up) {
        requests.set_up(link);
    }
    rtnl.send(&requests).step("give a bridge its address")
}

pub fn delete_bridge(config: &Config, netns: &Netns, bridge: &Bridge) -> Result<(), NetworkError> {
    let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
    rtnl.send(Requests::new().delete_link(&bridge.link(&config.names()))).step("delete a bridge")
}
