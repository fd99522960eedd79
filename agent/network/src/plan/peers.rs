//! What the node's own namespace holds for each other node: entries and routes of the mesh link, and elements of sets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use skep_proto::model::NodeId;
use skep_proto::model::view::NetworkView;

use super::encryption::Path;
use crate::config::{MESH_MARK, Underlay, node_addresses, twin, twin_net};
use crate::mac::Mac;
use crate::netlink::Neighbour;
use crate::nft::patch::TablePatch;
use crate::nft::table::{Family, Ip, Value, octets};

/// In the tables of both IP versions, the underlay addresses. In that of the mesh link, Ethernet addresses by mark.
pub const NODES: &str = "nodes";
/// Connection marks by Ethernet address.
pub const MARKS: &str = "node-marks";
/// Conntrack zones by Ethernet address.
pub const ZONES: &str = "node-zones";

/// Underlay addresses of the other nodes, by cluster index.
pub fn underlays(view: &NetworkView, node: Option<NodeId>) -> BTreeMap<u16, Underlay> {
    let others = view.peers.values().filter(|peer| Some(peer.node) != node);
    let others = others.map(|peer| (peer.index, Underlay::of(&peer.data_path)));
    others.filter(|(_, underlay)| underlay.preferred().is_some()).collect()
}

/// Cluster indexes of nodes whose tasks have no IPv6, including this node.
pub fn ipv4_only(view: &NetworkView) -> BTreeSet<u16> {
    view.peers.values().filter(|peer| peer.ipv4_only).map(|peer| peer.index).collect()
}

/// The results of [`underlays`] and [`ipv4_only`].
#[derive(Debug, Clone, Copy)]
pub struct MeshPeers<'a>(pub &'a BTreeMap<u16, Underlay>, pub &'a BTreeSet<u16>);

impl MeshPeers<'_> {
    pub fn iter(self) -> impl Iterator<Item = MeshPeer> {
        self.0.iter().map(move |(index, underlay)| MeshPeer {
            index: *index,
            underlay: *underlay,
            is_ipv4_only: self.1.contains(index),
        })
    }

    fn contains(self, peer: &MeshPeer) -> bool {
        self.0.get(&peer.index) == Some(&peer.underlay) && self.1.contains(&peer.index) == peer.is_ipv4_only
    }
}

/// An element of a set or map in one of the node's tables.
pub struct SetElement {
    pub set: &'static str,
    pub key: Vec<u8>,
    pub value: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeshPeer {
    index: u16,
    underlay: Underlay,
    is_ipv4_only: bool,
}

impl MeshPeer {
    /// Its forwarding and neighbour entries, with `ipv6` also for its twin address. A node without an address of the
    /// path's IP version is unreachable and has none.
    pub fn entries(self, path: &Path, infra: IpNet, ipv6: bool) -> Vec<Neighbour> {
        let Some(addresses) = node_addresses(infra, self.index) else { return Vec::new() };
        let plain = self.underlay.of_same_version(path.local);
        let Some(end) = (if path.is_encrypted() { Some(addresses.wireguard.into()) } else { plain }) else {
            return Vec::new();
        };
        let mac = Mac::of_node(self.index);
        let v6 = (ipv6 && !self.is_ipv4_only).then(|| Neighbour::Address(IpAddr::V6(twin(addresses.mesh)), mac));
        [Neighbour::Tunnel(mac, end), Neighbour::Address(IpAddr::V4(addresses.mesh), mac)]
            .into_iter()
            .chain(v6)
            .collect()
    }

    /// The routes to its tasks, with their gateways.
    pub fn routes(self, infra: IpNet, ipv6: bool) -> impl Iterator<Item = (IpNet, IpAddr)> {
        node_addresses(infra, self.index).into_iter().flat_map(move |node| {
            let v6 = ipv6.then(|| (IpNet::V6(twin_net(node.tasks)), IpAddr::V6(twin(node.mesh))));
            std::iter::once((IpNet::V4(node.tasks), IpAddr::V4(node.mesh))).chain(v6)
        })
    }

    /// The mark of connections that entered at it.
    pub fn mark(self) -> u32 {
        MESH_MARK | u32::from(self.index)
    }

    /// Its elements in the node's table of this family.
    pub fn elements(self, family: Family) -> Vec<SetElement> {
        let mac = Mac::of_node(self.index).0.to_vec();
        let mark = self.mark().to_ne_bytes().to_vec();
        let address = match family {
            Family::Netdev => return vec![SetElement { set: NODES, key: mark, value: Value::Bytes(mac) }],
            Family::Ipv4 => self.underlay.v4.map(IpAddr::V4),
            Family::Ipv6 => self.underlay.v6.map(IpAddr::V6),
            Family::Bridge => return Vec::new(),
        };
        // Zone 0 is the default zone.
        let zone = self.index.wrapping_add(1).to_ne_bytes().to_vec();
        let address = address.map(|address| SetElement { set: NODES, key: octets(address), value: Value::None });
        [
            SetElement { set: MARKS, key: mac.clone(), value: Value::Bytes(mark) },
            SetElement { set: ZONES, key: mac, value: Value::Bytes(zone) },
        ]
        .into_iter()
        .chain(address)
        .collect()
    }
}

/// The peers that differ between two views. One that has changed is in both lists.
#[derive(Debug, Clone, Default)]
pub struct PeerChange {
    pub gone: Vec<MeshPeer>,
    pub new: Vec<MeshPeer>,
}

impl PeerChange {
    pub fn between(before: MeshPeers<'_>, after: MeshPeers<'_>) -> Self {
        let gone: Vec<_> = before.iter().filter(|peer| !after.contains(peer)).collect();
        // Nodes behind one router share an address, so those that stay put it back.
        let addresses = |peer: &MeshPeer| [peer.underlay.v4.map(IpAddr::V4), peer.underlay.v6.map(IpAddr::V6)];
        let released: BTreeSet<_> = gone.iter().flat_map(addresses).flatten().collect();
        let shares = |peer: &MeshPeer| addresses(peer).iter().flatten().any(|address| released.contains(address));
        Self { new: after.iter().filter(|peer| !before.contains(peer) || shares(peer)).collect(), gone }
    }

    pub fn is_empty(&self) -> bool {
        self.gone.is_empty() && self.new.is_empty()
    }

    /// The changes of the node's tables, which have this name.
    pub fn patches(&self, table: &str) -> Vec<TablePatch> {
        let patch = |family| {
            let mut patch = TablePatch::new(family, table);
            for SetElement { set, key, .. } in self.gone.iter().flat_map(|peer| peer.elements(family)) {
                patch.element(set, key, None);
            }
            for SetElement { set, key, value } in self.new.iter().flat_map(|peer| peer.elements(family)) {
                patch.element(set, key, Some(value));
            }
            patch
        };
        [Ip::V4.family(), Ip::V6.family(), Family::Netdev].map(patch).into()
    }
}
