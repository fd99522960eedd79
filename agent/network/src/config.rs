//! Configuration of the network layer, and what is derived from it: link names, link groups, addresses by cluster
//! index.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use skep_proto::model::NodeId;
pub use skep_proto::model::node::{ENCRYPTED_PORT, PEERS_PORT};
pub use skep_proto::model::view::INFRA;

use crate::error::NetworkError;
use crate::spec::{Addressing, BridgeOptions, BridgeSpec6};

/// Settings of a node's network.
#[derive(Debug, Clone)]
pub struct Config {
    /// Folder for namespaces and records: `…/network`.
    pub state_dir: PathBuf,
    /// Folder for the socket of `skep net`.
    pub run_dir: PathBuf,
    /// Default UDP port of unencrypted VXLAN.
    pub vxlan_port: u16,
    /// UDP port of WireGuard (default 51820).
    pub wireguard_port: u16,
    /// Prefix of the names of links and tables in the node's namespace, 1 to 6 characters. Two daemons in one namespace
    /// need different prefixes.
    pub prefix: String,
    /// Subnet of the default bridge; `None` for its former subnet or a free one (by default 172.17.0.0/16, as with
    /// Docker).
    pub bridge_subnet: Option<IpNet>,
    pub bridge: DefaultBridge,
    /// Where the subnets of local networks come from; empty for Docker's ranges.
    pub pools: Vec<AddressPool>,
    /// Infrastructure range, with the addresses of the mesh, of task links and of WireGuard; `None` for the cluster's
    /// range or a free one (by default [`INFRA`]).
    pub infra: Option<IpNet>,
    /// Program that serves DNS when called as `PROGRAM net --dir … --run-dir …`.
    pub netd_exe: PathBuf,
    pub mesh_replies: MeshReplies,
}

/// How replies on the mesh find the node at which their connection entered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeshReplies {
    /// One lookup at the egress of the mesh link. Needs Linux 5.16.
    EgressHook,
    /// A routing rule and a table for each peer. The kernel compares the rules one by one.
    Routes,
}

impl MeshReplies {
    pub fn for_this_kernel() -> Self {
        let version = skep_proto::model::node::kernel_version(&rustix::system::uname().release().to_string_lossy());
        if version.is_some_and(|version| version < (5, 16)) { Self::Routes } else { Self::EgressHook }
    }
}

/// Settings of the default bridge beside its subnet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DefaultBridge {
    pub options: BridgeOptions,
    /// Inside the configured subnet.
    pub addressing: Addressing,
    /// `None` for IPv4 only.
    pub ipv6: Option<BridgeSpec6>,
}

/// A range that is divided into subnets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressPool {
    pub base: Ipv4Net,
    /// Prefix length of each subnet, not below that of the range.
    pub size: u8,
}

/// Identity and underlay addresses of this node. They change when the node enters or leaves a cluster, while its
/// network continues to work.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeIdentity {
    /// `None` outside a cluster, and after a start until that is known.
    pub node: Option<NodeId>,
    /// Addresses for overlay traffic, one per IP version.
    pub data_path: Vec<IpAddr>,
}

impl NodeIdentity {
    pub fn underlay(&self) -> Underlay {
        Underlay::of(&self.data_path)
    }

    /// Checks everything that can be checked without the kernel.
    pub fn validate(&self) -> Result<(), NetworkError> {
        let what = "the data path has no address";
        self.underlay().preferred().map(drop).ok_or_else(|| NetworkError::Config { what: what.into() })
    }
}

/// Link group of the node's ends of task links.
pub const TASK_GROUP: u32 = 0x534b_0001;
/// Link group of local bridges.
pub const BRIDGE_GROUP: u32 = 0x534b_0002;
/// Link group of sandboxes' ports on local bridges.
pub const PORT_GROUP: u32 = 0x534b_0003;
/// Link group of the mesh link. Rules that every packet passes compare this number, because comparing link names takes
/// the kernel some ten times as long.
pub const MESH_GROUP: u32 = 0x534b_0004;
/// Connection mark of a connection that arrived over the mesh; the entry node's index is added to it.
pub const MESH_MARK: u32 = 0x5100_0000;
/// The part of a mark that identifies it as ours.
pub const MESH_MASK: u32 = 0xff00_0000;
/// Connection mark on the entry node of a connection to a published port.
pub const PUBLISHED_MARK: u32 = 0x0001_0000;
/// Routing table for replies on the mesh.
pub const MESH_TABLE: u32 = 51000;
/// Priority of the routing rule for that table: after the table of local addresses (0), before the main one (32766).
pub const MESH_RULE: u32 = 5100;
/// Prefix of IPv6 twins. Each IPv4 address on the mesh, on task links, and of published ports on bridges without IPv6
/// has a twin with this prefix and the same last four bytes. A fixed unique local prefix (RFC 4193): like
/// 100.64.0.0/10, it is never routed outside of nodes.
pub const TWINS: Ipv6Addr = Ipv6Addr::new(0xfd73, 0x6b65, 0x7000, 0, 0, 0, 0, 0);
/// Replaces `::1` as the source address when a program on the node connects to a container's published port through
/// `::1`. It is the twin of 127.0.0.1, and no host has it as an address. On the mesh the node's own address is used
/// instead.
pub const LOOPBACK_TWIN: Ipv6Addr = Ipv6Addr::new(0xfd73, 0x6b65, 0x7000, 0, 0, 0, 0x7f00, 1);
/// Smallest MTU of a link that carries IPv6, in bytes (RFC 8200 section 5).
pub const IPV6_MIN_MTU: u32 = 1280;
/// Bytes by which an IPv6 header is longer than an IPv4 header.
pub const IPV6_HEADER_MORE: u32 = 20;
/// Overhead of VXLAN over IPv4 in bytes: IP 20, UDP 8, VXLAN 8, inner Ethernet 14 (RFC 7348 section 5).
pub const VXLAN_OVERHEAD: u32 = 50;
/// Default UDP port of WireGuard.
pub const WIREGUARD_PORT: u16 = 51820;
/// Overhead of WireGuard over IPv4 in bytes: IP 20, UDP 8, header 16, tag 16 (WireGuard paper, section 5.4.6).
pub const WIREGUARD_OVERHEAD: u32 = 60;
/// Number of addresses at the start of the infrastructure range that are mesh addresses of nodes.
const MESH_ADDRESSES: u32 = 16384;
/// Number of addresses at its end that are WireGuard addresses of nodes.
const WIREGUARD_ADDRESSES: u32 = 16384;
/// Prefix length of a node's share for task links.
const TASK_PREFIX: u8 = 22;

impl Config {
    /// Checks everything that can be checked without the kernel.
    ///
    /// # Errors
    /// [`NetworkError::Config`] for the first invalid setting.
    pub fn validate(&self) -> Result<(), NetworkError> {
        let bad = |what: String| Err(NetworkError::Config { what });
        if self.prefix.is_empty() || self.prefix.len() > 6 || !self.prefix.bytes().all(|b| b.is_ascii_alphanumeric()) {
            return bad(format!("link prefix {:?} is not 1 to 6 letters and digits", self.prefix));
        }
        if matches!(self.vxlan_port, 0 | ENCRYPTED_PORT) {
            return bad(format!(
                "the VXLAN port is {}: it must not be 0 or {ENCRYPTED_PORT}, the port of encrypted networks",
                self.vxlan_port
            ));
        }
        if self.wireguard_port == 0 || self.wireguard_port == self.vxlan_port || self.wireguard_port == ENCRYPTED_PORT {
            return bad(format!("the WireGuard port is {}: it must not be 0 or a port of VXLAN", self.wireguard_port));
        }
        for (range, what, longest) in
            [(self.bridge_subnet, "the bridge subnet", 29), (self.infra, "the infrastructure range", 16)]
        {
            match range {
                Some(IpNet::V6(range)) => return bad(format!("{what} {range} is not IPv4")),
                Some(range) if range.prefix_len() > longest => {
                    return bad(format!("{what} {range} is smaller than /{longest}"));
                }
                Some(IpNet::V4(_)) | None => {}
            }
        }
        match (self.bridge_subnet, self.infra) {
            (Some(bridge), Some(infra)) if overlap(&bridge, &infra) => {
                bad(format!("the bridge subnet {bridge} and the infrastructure range {infra} overlap"))
            }
            _ => Ok(()),
        }
    }

    pub fn names(&self) -> LinkNames {
        LinkNames { prefix: self.prefix.clone() }
    }

    /// Folder of the node's WireGuard keys.
    pub fn key_dir(&self) -> PathBuf {
        self.state_dir.join("keys")
    }

    /// Folder of the sandboxes' namespaces and records.
    pub fn sandbox_dir(&self) -> PathBuf {
        self.state_dir.join("sandboxes")
    }

    /// Folder of the overlays' switch namespaces.
    pub fn switch_dir(&self) -> PathBuf {
        self.state_dir.join("switches")
    }
}

pub fn twin(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(TWINS.to_bits() | u128::from(address.to_bits()))
}

/// The range of all IPv6 twins.
pub fn twins() -> Ipv6Net {
    Ipv6Net::new(TWINS, 96).expect("96 is a prefix length")
}

pub fn twin_net(net: Ipv4Net) -> Ipv6Net {
    Ipv6Net::new(twin(net.network()), 96 + net.prefix_len()).expect("96 and at most 32 more")
}

/// A node's addresses on the underlay, at most one per IP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Underlay {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
}

impl Underlay {
    /// The first address of each IP version in a list.
    pub fn of(addresses: &[IpAddr]) -> Self {
        let v6 = addresses.iter().find_map(|address| match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some(*address),
        });
        Self { v4: first_v4(addresses), v6 }
    }

    /// The IPv4 address, or else the IPv6 address.
    pub fn preferred(&self) -> Option<IpAddr> {
        self.v4.map(IpAddr::V4).or(self.v6.map(IpAddr::V6))
    }

    /// The address with the same IP version as `other`.
    pub fn of_same_version(&self, other: IpAddr) -> Option<IpAddr> {
        match other {
            IpAddr::V4(_) => self.v4.map(IpAddr::V4),
            IpAddr::V6(_) => self.v6.map(IpAddr::V6),
        }
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.v4.map(IpAddr::V4).into_iter().chain(self.v6.map(IpAddr::V6))
    }

    /// Whether `peer` has an address of this node's preferred IP version. An unencrypted VXLAN link uses only that
    /// version.
    pub fn reaches_unencrypted(&self, peer: &Self) -> bool {
        match self.preferred() {
            Some(IpAddr::V4(_)) => peer.v4.is_some(),
            Some(IpAddr::V6(_)) => peer.v6.is_some(),
            None => false,
        }
    }

    /// The address at which `self` reaches `peer`: over IPv4 if both have it, else over IPv6 if both have that.
    pub fn reaches(&self, peer: &Self) -> Option<IpAddr> {
        if self.v4.is_some()
            && let Some(v4) = peer.v4
        {
            return Some(IpAddr::V4(v4));
        }
        if self.v6.is_some() { peer.v6.map(IpAddr::V6) } else { None }
    }
}

/// The first IPv4 address in a list.
pub fn first_v4(addresses: &[IpAddr]) -> Option<Ipv4Addr> {
    addresses.iter().find_map(|address| match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    })
}

/// Names of links and tables in the node's namespace. A link name has at most 15 characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkNames {
    prefix: String,
}

impl LinkNames {
    /// Names that start with `prefix`.
    pub fn new(prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into() }
    }

    /// Pattern for all links with the prefix, in the notation of iptables and firewalld.
    pub fn all(&self) -> String {
        format!("{}-+", self.prefix)
    }

    /// Name of the tables in the node's namespace.
    pub fn table(&self) -> String {
        format!("skep-{}", self.prefix)
    }

    /// The VXLAN link of the routing mesh.
    pub fn mesh(&self) -> String {
        format!("{}-mesh", self.prefix)
    }

    /// The WireGuard link.
    pub fn wireguard(&self) -> String {
        format!("{}-wg", self.prefix)
    }

    pub fn default_bridge(&self) -> String {
        format!("{}-br0", self.prefix)
    }

    /// A local bridge; 0 is the default one.
    pub fn bridge(&self, number: u32) -> String {
        format!("{}-br{number}", self.prefix)
    }

    /// The link that sandboxes of a local network share if it has no other.
    pub fn dummy(&self, number: u32) -> String {
        format!("{}-dm{number}", self.prefix)
    }

    /// The node's end of a sandbox's task link.
    pub fn task_link(&self, slot: u32) -> String {
        format!("{}-t{slot}", self.prefix)
    }

    /// A sandbox's port on a local bridge.
    pub fn bridge_port(&self, slot: u32, number: usize) -> String {
        format!("{}-p{slot}.{number}", self.prefix)
    }

    /// A VXLAN link until it is moved into its switch's namespace.
    pub fn temporary_vxlan(&self, vni: u32) -> String {
        format!("{}-v{vni:x}", self.prefix)
    }

    pub fn is_temporary_vxlan(&self, name: &str) -> bool {
        let digits = name.strip_prefix(&self.prefix).and_then(|rest| rest.strip_prefix("-v"));
        digits
            .and_then(|digits| u32::from_str_radix(digits, 16).ok())
            .is_some_and(|vni| self.temporary_vxlan(vni) == name)
    }

    /// Whether a link in the node's namespace belongs to a sandbox.
    pub fn is_sandbox_link(&self, name: &str) -> bool {
        name.strip_prefix(&self.prefix).is_some_and(|rest| {
            let digits = rest.strip_prefix("-t").or_else(|| rest.strip_prefix("-p"));
            digits.is_some_and(|d| !d.is_empty() && d.bytes().all(|b| b.is_ascii_digit() || b == b'.'))
        })
    }
}

/// The infrastructure addresses of a node, which follow from its cluster index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeAddresses {
    pub mesh: Ipv4Addr,
    /// Its share for task links; the first address is the gateway.
    pub tasks: Ipv4Net,
    pub wireguard: Ipv4Addr,
}

impl NodeAddresses {
    /// The gateway of the node's task links.
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.tasks.network()) + 1)
    }
}

/// The addresses of the node with that index. The range `infra` starts with 16384 mesh addresses, followed by one /22
/// per node; the last 16384 addresses are for WireGuard. `None` when the range is too small for the index;
/// 100.64.0.0/10 is enough for 4064 nodes.
pub fn node_addresses(infra: IpNet, index: u16) -> Option<NodeAddresses> {
    let IpNet::V4(infra) = infra else { return None };
    let start = u32::from(infra.network());
    let end = u32::from(infra.broadcast()).checked_sub(WIREGUARD_ADDRESSES)?;
    let share = 1u32 << (32 - TASK_PREFIX);
    let tasks = start.checked_add(MESH_ADDRESSES)?.checked_add(u32::from(index) * share)?;
    if tasks.checked_add(share - 1)? > end || u32::from(index) >= MESH_ADDRESSES.min(WIREGUARD_ADDRESSES) - 1 {
        return None;
    }
    let tasks = Ipv4Net::new(Ipv4Addr::from(tasks), TASK_PREFIX).expect("22 is a prefix length");
    let wireguard = Ipv4Addr::from(end + 1 + u32::from(index));
    Some(NodeAddresses { mesh: Ipv4Addr::from(start + u32::from(index)), tasks, wireguard })
}

/// The range of all mesh addresses.
pub fn mesh_range(infra: IpNet) -> Option<Ipv4Net> {
    let IpNet::V4(infra) = infra else { return None };
    Ipv4Net::new(infra.network(), 18).ok()
}

/// The range of all WireGuard addresses: the last 16384 of the infrastructure range.
pub fn wireguard_range(infra: IpNet) -> Option<Ipv4Net> {
    let IpNet::V4(infra) = infra else { return None };
    let start = u32::from(infra.broadcast()).checked_sub(WIREGUARD_ADDRESSES - 1)?;
    Ipv4Net::new(Ipv4Addr::from(start), 18).ok()
}

/// Whether two ranges have addresses in common.
pub fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

/// Placeholder for the next hop of replies on the mesh: the last mesh address, which no node can have.
pub fn mesh_next_hop(infra: IpNet) -> Option<Ipv4Addr> {
    mesh_range(infra).map(|range| range.broadcast())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const INFRA: &str = "100.64.0.0/10";

    #[test]
    fn task_link_shares_follow_the_mesh_addresses() {
        let first = node_addresses(INFRA.parse().unwrap(), 0).unwrap();
        assert_eq!((first.mesh.to_string(), first.tasks.to_string()), ("100.64.0.0".into(), "100.64.64.0/22".into()));
        let next = node_addresses(INFRA.parse().unwrap(), 1).unwrap();
        assert_eq!((next.mesh.to_string(), next.tasks.to_string()), ("100.64.0.1".into(), "100.64.68.0/22".into()));
        assert_eq!(next.gateway().to_string(), "100.64.68.1");
    }

    #[test]
    fn the_default_range_is_enough_for_4064_nodes() {
        let last = node_addresses(INFRA.parse().unwrap(), 4063).unwrap();
        assert_eq!(
            (last.tasks.to_string(), last.wireguard.to_string()),
            ("100.127.188.0/22".into(), "100.127.207.223".into())
        );
        assert_eq!(node_addresses(INFRA.parse().unwrap(), 4064), None);
        // In a range of any size the three parts do not overlap.
        assert!(node_addresses("10.0.0.0/8".parse().unwrap(), 16351).is_some());
        assert_eq!(node_addresses("10.0.0.0/8".parse().unwrap(), 16352), None);
        assert!(node_addresses("10.0.0.0/16".parse().unwrap(), 31).is_some());
        assert_eq!(node_addresses("10.0.0.0/16".parse().unwrap(), 32), None);
    }

    proptest! {
            #[test]
            fn no_two_nodes_share_an_address(a in 0u16..4064, b in 0u16..4064) {
                prop_assume!(a != b);
                let infra: IpNet = INFRA.parse().unwrap();
                let x = node_addresses(infra, a).unwrap();
    let y = node_addresses(infra, b).unwrap();
                prop_assert!(x.mesh != y.mesh);
                prop_assert!(!x.tasks.contains(&y.tasks));
                prop_assert!(!x.tasks.contains(&y.mesh));
                prop_assert!(infra.contains(&IpNet::V4(x.tasks)));
                prop_assert!(x.mesh != mesh_next_hop(infra).unwrap());
                prop_assert!(x.wireguard != y.wireguard);
                let tunnels = wireguard_range(infra).unwrap();
                prop_assert!(tunnels.contains(&x.wireguard) && infra.contains(&IpNet::V4(tunnels)));
                prop_assert!(!tunnels.contains(&x.mesh) && !tunnels.contains(&x.tasks.network()));
                prop_assert!(!tunnels.contains(&x.tasks.broadcast()) && !mesh_range(infra).unwrap().contains(&x.wireguard));
            }

            #[test]
            fn link_names_fit(slot: u16, number in 0usize..10, vni in 0u32..0x0100_0000) {
                let names = LinkNames::new("abcdef");
                for name in [names.mesh(), names.bridge(slot.into()), names.task_link(slot.into()),
                    names.bridge_port(slot.into(), number), names.temporary_vxlan(vni), names.wireguard()] {
                    prop_assert!(name.len() <= 15, "{}", name);
                }
            }
        }
}
