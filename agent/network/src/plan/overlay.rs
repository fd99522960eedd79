//! One overlay network on this node: forwarding entries to other nodes, and the filter for this node's ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_proto::model::view::{EndpointView, NetworkView, Peer};
use skep_proto::model::{NetworkId, NodeId};

use super::change::ViewChange;
use super::senders::{self, MulticastPolicy};
use crate::mac::Mac;
use crate::netlink::Neighbour;
use crate::nft::frame::PortKey;
use crate::nft::rule::Rule;
use crate::nft::table::{Family, Hook, Kind, Table};
use crate::spec::Sender;

/// Name of the VXLAN link in a switch namespace.
pub const VXLAN: &str = "vx0";
/// Name of the bridge in a switch namespace.
pub const BRIDGE: &str = "br0";
/// Name of our table in switch namespaces and sandboxes.
pub const TABLE: &str = "skep";

/// Entries for addresses of a network on other nodes: the VXLAN destination, the bridge port, and the answer to ARP
/// requests or neighbour solicitations. Addresses that are attached on this node are excluded, even if the view still
/// shows them elsewhere. `end` returns the address of a node's end of the network's path.
pub fn remote_entries(
    view: &NetworkView,
    network: NetworkId,
    node: Option<NodeId>,
    local: &BTreeSet<IpAddr>,
    ipv6: bool,
    end: impl Fn(&Peer) -> Option<IpAddr>,
) -> BTreeSet<Neighbour> {
    let local_switch = LocalSwitch { network, node, local, ipv6 };
    view.endpoints.values().flat_map(|endpoint| entries_of(endpoint, view, &local_switch, &end)).collect()
}

/// The switch for which entries are planned.
#[derive(Debug, Clone, Copy)]
pub struct LocalSwitch<'a> {
    pub network: NetworkId,
    /// This node.
    pub node: Option<NodeId>,
    /// Addresses that are attached on this node.
    pub local: &'a BTreeSet<IpAddr>,
    /// Whether it carries IPv6.
    pub ipv6: bool,
}

pub struct NeighbourChanges {
    pub gone: BTreeSet<Neighbour>,
    pub new: BTreeSet<Neighbour>,
}

/// Entries to remove and to add for the changed tasks. The addresses attached on this node must be unchanged.
pub fn changed_entries(
    change: &ViewChange<'_>,
    before: &NetworkView,
    after: &NetworkView,
    local_switch: &LocalSwitch<'_>,
    end: impl Fn(&Peer) -> Option<IpAddr>,
) -> NeighbourChanges {
    let of = |view, endpoints: Vec<&EndpointView>| -> BTreeSet<Neighbour> {
        endpoints.into_iter().flat_map(|endpoint| entries_of(endpoint, view, local_switch, &end)).collect()
    };
    let old = of(before, change.endpoints.iter().filter_map(|(old, _)| *old).collect());
    let new = of(after, change.endpoints.iter().filter_map(|(_, new)| *new).collect());
    // An address may have moved to another node.
    NeighbourChanges { gone: old.difference(&new).copied().collect(), new }
}

fn entries_of(
    endpoint: &EndpointView,
    view: &NetworkView,
    local_switch: &LocalSwitch<'_>,
    end: impl Fn(&Peer) -> Option<IpAddr>,
) -> Vec<Neighbour> {
    let there = || endpoint.addresses.iter().filter(|a| a.network == local_switch.network).map(|a| a.address.addr());
    // The Ethernet address is derived from the IPv4 address, also for entries of IPv6 addresses.
    let elsewhere =
        Some(endpoint.node) != local_switch.node && there().all(|address| !local_switch.local.contains(&address));
    if !elsewhere {
        return Vec::new();
    }
    let Some(mac) = there().find_map(mac_of) else { return Vec::new() };
    let Some(node) = view.peers.get(&endpoint.node).and_then(end) else { return Vec::new() };
    let addresses =
        there().filter(|a| local_switch.ipv6 || a.is_ipv4()).map(|address| Neighbour::Address(address, mac));
    [Neighbour::Tunnel(mac, node), Neighbour::Port(mac)].into_iter().chain(addresses).collect()
}

fn mac_of(address: IpAddr) -> Option<Mac> {
    match address {
        IpAddr::V4(address) => Some(Mac::of(address)),
        IpAddr::V6(_) => None,
    }
}

/// A port in the switch namespace: its link index, and the addresses behind it.
pub type Port = (u32, Sender);

/// The filter of a switch namespace: a port may use only the addresses attached to it as source. Frames from other
/// nodes were checked there.
pub fn switch_table(ports: &[Port]) -> Table {
    let mut table = Table::new(Family::Bridge, TABLE);
    let ports: Vec<_> = ports.iter().map(|(index, sender)| (index.to_ne_bytes().to_vec(), *sender)).collect();
    senders::add_sets(&mut table, PortKey::Index, &ports);
    let mut rules = vec![Rule::new().iif(VXLAN).accept()];
    rules.extend(senders::rules(PortKey::Index, &ports, MulticastPolicy::Drop));
    // Before everything else in the bridge (ebtables' brouting chain also has priority -300).
    table.base("senders-only", Kind::Filter, Hook::Prerouting, -300, rules);
    table
}
