//! The tables of the node's own namespace: VXLAN filter, routing mesh, published ports, masquerading.
//!
//! ```text
//! client -> A:8080   A: DNAT to a task's address on its task link, connection marked "published"
//!           A -> B   over the mesh (VXLAN), Ethernet source = A
//!           B        connection mark = A's, zone = A's (two entry nodes may forward the same client port)
//! task   -> B        packet mark = connection mark -> table 51000 -> mesh
//!           B -> A   on leaving the mesh link: Ethernet destination = node of the mark, mark cleared (the outer
//!                    packet would inherit it and be routed into the mesh again)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use skep_proto::model::kube::namespace::API_PORT;
use skep_proto::model::service::Protocol;

use super::encryption;
use super::ingress::{self, Ingress};
use super::peers::{self, MeshPeers, SetElement};
use super::senders::{self, MulticastPolicy};
use crate::config::{
    BRIDGE_GROUP, LOOPBACK_TWIN, LinkNames, MESH_GROUP, MESH_MARK, MESH_MASK, MeshReplies, PORT_GROUP, PUBLISHED_MARK,
    TASK_GROUP, Underlay, twin, twins,
};
use crate::nft::frame::PortKey;
use crate::nft::patch::TablePatch;
use crate::nft::rule::{Rule, SCTP, TCP, UDP, link_name};
use crate::nft::table::{
    Family, Field, Hook, Ip, Kind, MapTo, Set, Table, Value, address_and_port, concat, octets, service_key,
};
use crate::spec::Sender;

/// Priorities of nft's names `raw`, `mangle`, `dstnat`, `filter`, `srcnat`.
const RAW: i32 = -300;
const MANGLE: i32 = -150;
const DSTNAT: i32 = -100;
const FILTER: i32 = 0;
const SRCNAT: i32 = 100;
/// TCP's SYN flag.
pub(super) const SYN: u8 = 2;
/// The set of each task's address as both source and destination.
const SELVES: &str = "selves";

/// Input for the tables of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFacts {
    pub names: LinkNames,
    /// UDP ports of unencrypted VXLAN.
    pub vxlan_ports: BTreeSet<u16>,
    /// Range of the nodes' WireGuard addresses.
    pub tunnels: Option<Ipv4Net>,
    /// Range of the nodes' addresses on the mesh, where managers serve the Kubernetes API to tasks.
    pub api: Option<Ipv4Net>,
    /// Whether the mesh link exists.
    pub mesh: bool,
    pub mesh_replies: MeshReplies,
    /// Whether the node supports IPv6 for its sandboxes.
    pub ipv6: bool,
    /// Underlay addresses of the other nodes, by cluster index.
    pub peers: BTreeMap<u16, Underlay>,
    /// Cluster indexes of nodes whose tasks have no IPv6.
    pub ipv4_only: BTreeSet<u16>,
    pub bridges: Vec<BridgeFacts>,
    /// Sandboxes' ports on local bridges, by link name, with the addresses behind them. A port with link-local
    /// addresses has several entries.
    pub ports: Vec<(String, Sender)>,
    /// Addresses of this node's sandboxes on their task links.
    pub tasks: BTreeSet<Ipv4Addr>,
    /// Ports published on this node only, with the target's addresses and port.
    pub host_ports: BTreeMap<HostBinding, (PublishedTarget, u16)>,
    /// Ports published on every node.
    pub ingress: Ingress,
}

impl NodeFacts {
    pub fn mesh_peers(&self) -> MeshPeers<'_> {
        MeshPeers(&self.peers, &self.ipv4_only)
    }
}

/// The share of one sandbox in [`NodeFacts::ports`] and [`NodeFacts::tasks`], if it changes no rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxFacts {
    pub ports: Vec<(String, Sender)>,
    pub task: Option<Ipv4Addr>,
}

/// Where a port that is published on this node only accepts connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostBinding {
    pub protocol: Protocol,
    /// An address of the node; `None` for all.
    pub bind: Option<IpAddr>,
    pub port: u16,
}

/// The addresses of a sandbox to which published ports are translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PublishedTarget {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
}

impl PublishedTarget {
    fn of(&self, ip: Ip) -> Option<IpAddr> {
        match ip {
            Ip::V4 => self.v4.map(IpAddr::V4),
            Ip::V6 => self.v6.map(IpAddr::V6),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeFacts {
    /// Name of its link.
    pub link: String,
    pub subnet: Ipv4Net,
    pub subnet6: Option<Ipv6Net>,
    /// Whether it has no route to other networks.
    pub internal: bool,
    /// Its sandboxes reach each other only through published ports.
    pub isolated: bool,
    /// Packets to other networks keep their source address.
    pub routed: bool,
}

impl BridgeFacts {
    fn subnet(&self, ip: Ip) -> Option<IpNet> {
        match ip {
            Ip::V4 => Some(IpNet::V4(self.subnet)),
            Ip::V6 => self.subnet6.map(IpNet::V6),
        }
    }
}

/// An infrastructure address, or its twin for IPv6.
pub fn in_ip(ip: Ip, address: Ipv4Addr) -> IpAddr {
    match ip {
        Ip::V4 => IpAddr::V4(address),
        Ip::V6 => IpAddr::V6(twin(address)),
    }
}

/// Protocol number in the IP header.
pub fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => TCP,
        Protocol::Udp => UDP,
        Protocol::Sctp => SCTP,
    }
}

pub fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

pub fn node_tables(facts: &NodeFacts) -> Vec<Table> {
    let mut tables = vec![ip_table(Ip::V4, facts), bridge_table(facts)];
    if facts.ipv6 {
        tables.push(ip_table(Ip::V6, facts));
    }
    if facts.mesh && facts.mesh_replies == MeshReplies::EgressHook {
        tables.push(mesh_table(facts));
    }
    tables
}

/// The changes of [`node_tables`] when a sandbox is added (`exists`) or removed.
pub fn sandbox_patches(table: &str, sandbox: &SandboxFacts, exists: bool) -> Vec<TablePatch> {
    let value = exists.then_some(Value::None);
    let mut patches = vec![TablePatch::new(Family::Bridge, table)];
    for (link, sender) in &sandbox.ports {
        patches[0].element(senders::SET, senders::element(&link_name(link), sender), value.clone());
    }
    for ip in [Ip::V4, Ip::V6] {
        let mut patch = TablePatch::new(ip.family(), table);
        if let Some(task) = sandbox.task {
            patch.element(SELVES, to_itself(ip, task), value.clone());
        }
        patches.push(patch);
    }
    patches
}

/// The filter for local bridges: a sandbox may use only its own addresses as source. Bridges of other programs are not
/// filtered.
fn bridge_table(facts: &NodeFacts) -> Table {
    let mut table = Table::new(Family::Bridge, facts.names.table());
    let ports: Vec<_> = facts.ports.iter().map(|(link, sender)| (link_name(link), *sender)).collect();
    senders::add_sets(&mut table, PortKey::Name, &ports);
    let mut rules = vec![Rule::new().iif_group_not(PORT_GROUP).accept()];
    rules.extend(senders::rules(PortKey::Name, &ports, MulticastPolicy::Accept));
    table.base("senders-only", Kind::Filter, Hook::Prerouting, RAW, rules);
    table
}

/// Sets the Ethernet destination of packets that leave the mesh link, according to their mark.
fn mesh_table(facts: &NodeFacts) -> Table {
    let mut table = Table::new(Family::Netdev, facts.names.table());
    table.sets.insert(peers::NODES.into(), Set::map([Field::Mark], MapTo::Fields(vec![Field::Ether])));
    add_peers(&mut table, facts);
    let rules = vec![Rule::new().ether_destination_by_mark(peers::NODES), Rule::new().clear_mark()];
    table.base("to-entry-node", Kind::Filter, Hook::Egress { device: facts.names.mesh() }, FILTER, rules);
    table
}

/// The table for one IP version. Both are the same except for the addresses.
fn ip_table(ip: Ip, facts: &NodeFacts) -> Table {
    let mut table = Table::new(ip.family(), facts.names.table());
    add_sets(&mut table, ip, facts);
    let mesh = facts.names.mesh();
    let loopback = loopback(ip);

    let mut raw = encryption::incoming(ip, facts);
    // With br_netfilter, packets within a bridge come by here too, and a bridge has no route to link-local addresses.
    // `senders-only` has checked their source.
    let (own, reached) = link_local(ip);
    raw.extend(reached.into_iter().map(|to| Rule::of(ip).iif_group(BRIDGE_GROUP).source(own).destination(to).accept()));
    raw.extend([
        // The links below have route_localnet, which must not make loopback addresses reachable from outside.
        Rule::of(ip).destination(loopback).iif_not("lo").drop(),
        Rule::of(ip).iif_group(TASK_GROUP).spoofed().drop(),
        Rule::of(ip).iif_group(BRIDGE_GROUP).spoofed().drop(),
        Rule::of(ip).iif_group(MESH_GROUP).zone_by_ether_source(peers::ZONES),
    ]);
    table.base("raw", Kind::Filter, Hook::Prerouting, RAW, raw);
    table.chain(encryption::FROM_TUNNEL, encryption::from_tunnel(ip));
    table.base("sealed", Kind::Filter, Hook::Output, FILTER, encryption::outgoing(ip, facts));
    table.base(
        "mangle",
        Kind::Filter,
        Hook::Prerouting,
        MANGLE,
        vec![
            Rule::of(ip).original().iif_group(MESH_GROUP).ct_mark_by_ether_source(peers::MARKS),
            Rule::of(ip).reply().ct_mark(MESH_MARK, MESH_MASK).iif_group_not(MESH_GROUP).mark_by_ct_mark(),
        ],
    );
    let published = vec![
        Rule::of(ip).destination_is_local().dnat_by_address_and_service("host-ports-bound"),
        Rule::of(ip).destination_is_local().dnat_by_service("host-ports"),
        Rule::of(ip).destination_is_local().verdict_by_address_and_service(ingress::BOUND_PORTS),
        Rule::of(ip).destination_is_local().verdict_by_service(ingress::PORTS),
    ];
    let again = published[published.len() - 2..].to_vec();
    table.base("published", Kind::Nat, Hook::Prerouting, DSTNAT, published.clone());
    table.base("published-local", Kind::Nat, Hook::Output, DSTNAT, published);
    // The part that changes with the tasks is repeated, see `balance`.
    table.base("published-again", Kind::Nat, Hook::Prerouting, DSTNAT + 1, again.clone());
    table.base("published-local-again", Kind::Nat, Hook::Output, DSTNAT + 1, again);
    table.base(
        "segments",
        Kind::Filter,
        Hook::Forward,
        MANGLE,
        vec![Rule::of(ip).tcp_flags(SYN).oif(&mesh).clamp_mss()],
    );
    table.base("forward", Kind::Filter, Hook::Forward, FILTER, forward_rules(ip, facts, &mesh));
    if ip == Ip::V6 {
        // Drops packets to the stand-in of `::1` that are not replies. The destinations of replies were translated back
        // before.
        let rules = vec![Rule::of(ip).destination(IpNet::from(IpAddr::V6(LOOPBACK_TWIN))).drop()];
        table.base("loopback", Kind::Filter, Hook::Prerouting, FILTER, rules);
    }
    if facts.mesh_replies == MeshReplies::Routes {
        table.base(
            "unmark",
            Kind::Filter,
            Hook::Postrouting,
            MANGLE,
            vec![Rule::of(ip).oif_group(MESH_GROUP).clear_mark()],
        );
    }
    table.base("source", Kind::Nat, Hook::Postrouting, SRCNAT, source_rules(ip, facts, &mesh, loopback));
    ingress::add_to(&mut table, ip, &facts.ingress);
    table
}

/// The link-local addresses, and what they reach.
fn link_local(ip: Ip) -> (IpNet, Vec<IpNet>) {
    let v4 = IpNet::from(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16));
    let v6 = |first, length| IpNet::from(Ipv6Net::new_assert(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0), length));
    match ip {
        Ip::V4 => (v4, vec![v4]),
        Ip::V6 => (v6(0xfe80, 10), vec![v6(0xfe80, 10), v6(0xff02, 16)]),
    }
}

/// Source addresses of programs that connect to their own host.
fn loopback(ip: Ip) -> IpNet {
    match ip {
        Ip::V4 => Ipv4Net::new(Ipv4Addr::new(127, 0, 0, 0), 8).expect("8 is a prefix length").into(),
        Ip::V6 => Ipv6Net::from(Ipv6Addr::LOCALHOST).into(),
    }
}

/// Rules for forwarded packets. Other tables also apply; ours only concern our own links.
fn forward_rules(ip: Ip, facts: &NodeFacts, mesh: &str) -> Vec<Rule> {
    let mut rules = encryption::forwarded(ip, facts);
    for port in &facts.vxlan_ports {
        let vxlan = || Rule::of(ip).destination_port(UDP, *port).destination_in(peers::NODES);
        // A container must not send VXLAN to another node, which would accept it as coming from this node.
        rules.extend([vxlan().iif_group(TASK_GROUP).drop(), vxlan().iif_group(BRIDGE_GROUP).drop()]);
    }
    rules.extend([Rule::of(ip).established().accept()]);
    // Before the rules for published ports, because internal networks have none.
    for bridge in facts.bridges.iter().filter(|bridge| bridge.internal) {
        if !bridge.isolated {
            rules.push(Rule::of(ip).iif(&bridge.link).oif(&bridge.link).accept());
        }
        rules.push(Rule::of(ip).iif(&bridge.link).drop());
        rules.push(Rule::of(ip).oif(&bridge.link).drop());
    }
    if ip == Ip::V4
        && let Some(nodes) = facts.api
    {
        rules.push(Rule::of(ip).destination_port(TCP, API_PORT).oif(mesh).destination(nodes).accept());
    }
    rules.extend([
        // Sandboxes on different networks reach each other only through published ports.
        Rule::of(ip).oif_group(TASK_GROUP).was_dnat().accept(),
        Rule::of(ip).oif_group(TASK_GROUP).iif(mesh).accept(),
        Rule::of(ip).oif_group(TASK_GROUP).drop(),
        Rule::of(ip).oif(mesh).was_dnat().accept(),
        Rule::of(ip).oif(mesh).drop(),
    ]);
    for bridge in facts.bridges.iter().filter(|bridge| !bridge.internal && !bridge.isolated) {
        rules.push(Rule::of(ip).iif(&bridge.link).oif(&bridge.link).accept());
    }
    rules.push(Rule::of(ip).oif_group(BRIDGE_GROUP).was_dnat().accept());
    rules.push(Rule::of(ip).oif_group(BRIDGE_GROUP).drop());
    if ip == Ip::V6 {
        // Twin addresses on bridges only serve replies: a network without IPv6 has no route to others over IPv6.
        rules.push(Rule::of(ip).iif_group(BRIDGE_GROUP).source(twins()).reject(false));
    }
    rules
}

/// Rules that replace the source address. Clients keep their address wherever replies find their way back.
fn source_rules(ip: Ip, facts: &NodeFacts, mesh: &str, loopback: IpNet) -> Vec<Rule> {
    let of_loopback = || Rule::of(ip).was_dnat().source(loopback);
    // `netlink/loopback.rs` routes the replies.
    let stand_in = (ip == Ip::V6).then(|| of_loopback().oif_not(mesh).source_becomes(LOOPBACK_TWIN.into()));
    let mut rules: Vec<Rule> = stand_in.into_iter().collect();
    rules.extend([
        of_loopback().masquerade(),
        // A task that connects to itself: it would not accept its own address as an outside source.
        Rule::of(ip).was_dnat().source_and_destination_in(SELVES).masquerade(),
        // A node as the client: the task's node would receive packets from what it considers its own address.
        Rule::of(ip).oif(mesh).ct_mark(PUBLISHED_MARK, PUBLISHED_MARK).source_is_local().masquerade(),
        Rule::of(ip).oif(mesh).ct_mark(PUBLISHED_MARK, PUBLISHED_MARK).source_in(peers::NODES).masquerade(),
        // Addresses on bridges are not routable from other nodes.
        Rule::of(ip).oif(mesh).iif_group(BRIDGE_GROUP).masquerade(),
        Rule::of(ip).iif_group(TASK_GROUP).oif_not(mesh).oif_group_not(TASK_GROUP).masquerade(),
        // A backend outside the cluster would answer the client directly.
        Rule::of(ip)
            .was_dnat()
            .ct_mark(PUBLISHED_MARK, PUBLISHED_MARK)
            .oif_not(mesh)
            .oif_group_not(TASK_GROUP)
            .masquerade(),
    ]);
    for bridge in &facts.bridges {
        // A connection through a published port back to the same bridge: the reply would be switched directly and not
        // be recognised. The rule does not compare the incoming link, because with br_netfilter there is none after
        // routing.
        let Some(subnet) = bridge.subnet(ip) else { continue };
        rules.push(Rule::of(ip).source(subnet).oif(&bridge.link).was_dnat().masquerade());
        if !bridge.internal && !bridge.routed {
            rules.push(Rule::of(ip).iif(&bridge.link).source(subnet).oif_not(&bridge.link).oif_not(mesh).masquerade());
        }
    }
    rules
}

fn to_itself(ip: Ip, task: Ipv4Addr) -> Vec<u8> {
    let address = octets(in_ip(ip, task));
    concat(&[&address, &address])
}

fn add_sets(table: &mut Table, ip: Ip, facts: &NodeFacts) {
    let mut selves = Set::of([ip.field(), ip.field()]);
    for address in &facts.tasks {
        selves.add(to_itself(ip, *address));
    }
    let to = || MapTo::Fields(vec![ip.field(), Field::Port]);
    let mut ports = Set::map([Field::Protocol, Field::Port], to());
    let mut bound = Set::map([Field::Protocol, ip.field(), Field::Port], to());
    for (HostBinding { protocol, bind, port }, (address, target)) in &facts.host_ports {
        let Some(address) = address.of(ip) else { continue };
        let number = protocol_number(*protocol);
        let value = Value::Bytes(address_and_port(address, *target));
        match bind {
            // An unspecified address covers all addresses of its IP version, `None` covers both versions.
            Some(bind) if Ip::of(*bind) != ip => (),
            Some(bind) if !bind.is_unspecified() => {
                bound.put(concat(&[&[number], &octets(*bind), &port.to_be_bytes()]), value);
            }
            Some(_) | None => ports.put(service_key(number, *port), value),
        }
    }
    let named = [
        (peers::NODES, Set::of([ip.field()])),
        (peers::MARKS, Set::map([Field::Ether], MapTo::Fields(vec![Field::Mark]))),
        (peers::ZONES, Set::map([Field::Ether], MapTo::Fields(vec![Field::Zone]))),
        (SELVES, selves),
        ("host-ports", ports),
        ("host-ports-bound", bound),
    ];
    table.sets.extend(named.map(|(name, set)| (name.to_owned(), set)));
    add_peers(table, facts);
}

fn add_peers(table: &mut Table, facts: &NodeFacts) {
    let family = table.family;
    for SetElement { set, key, value } in facts.mesh_peers().iter().flat_map(|peer| peer.elements(family)) {
        table.sets.get_mut(set).expect("the caller has added the set").put(key, value);
    }
}
