//! Networks of the cluster.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

use super::container::Driver;
use super::{Annotations, Meta, NetworkId};

/// VXLAN network identifier of the ingress network. The allocator assigns identifiers from 4096.
pub const INGRESS_VNI: u32 = 16;
/// Identifiers have 24 bits (RFC 7348, section 5).
pub const LAST_VNI: u32 = (1 << 24) - 1;
/// The driver option with the VXLAN network identifier.
pub const VNI_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// The desired state of a network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkSpec {
    pub annotations: Annotations,
    /// Only `overlay` exists for networks of the cluster.
    pub driver: Driver,
    /// Whether it has IPv6 besides IPv4.
    pub ipv6: bool,
    /// Whether it has no connection to the outside.
    pub internal: bool,
    /// The ingress network, created by the operator in place of the initial one.
    pub ingress: bool,
    /// Whether plain containers may join.
    pub attachable: bool,
    /// Requested subnets; empty for one from the pool.
    pub ipam: Vec<IpamConfig>,
    /// Options of the IPAM driver, only for inspection.
    pub ipam_options: BTreeMap<String, String>,
}

impl NetworkSpec {
    /// The identifier that its options ask for, if a network can have it. Docker lists one for each subnet; here the
    /// first is that of the whole network.
    pub fn asked_vni(&self) -> Option<u32> {
        let first = self.driver.options.get(VNI_OPTION)?.split(',').next()?;
        first.trim().parse().ok().filter(|vni| (INGRESS_VNI + 1..=LAST_VNI).contains(vni))
    }
}

/// A requested subnet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IpamConfig {
    /// `None` for one from the pool.
    pub subnet: Option<IpNet>,
    /// The part of the subnet from which addresses are assigned.
    pub range: Option<IpNet>,
    pub gateway: Option<IpAddr>,
    /// Addresses that are not assigned, by name.
    pub reserved: BTreeMap<String, IpAddr>,
}

/// A network in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// VXLAN network identifier (RFC 7348, 24 bits); `None` until the allocator assigns one.
    pub vni: Option<u32>,
    /// One for each address family; empty until the allocator assigns them.
    pub subnets: Vec<Subnet>,
    /// Whether its removal was requested.
    pub pending_delete: bool,
}

/// A subnet in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subnet {
    pub subnet: IpNet,
    /// The part of the subnet from which addresses are assigned; `None` for all of it.
    pub range: Option<IpNet>,
    pub gateway: IpAddr,
}

/// How containers of a local network share a link of their node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharingMode {
    /// Each has its own Ethernet address.
    Macvlan(MacvlanMode),
    /// All have that of the link.
    Ipvlan(IpvlanMode, IpvlanFlag),
}

/// How frames between the containers of one link are delivered (`ip-link(8)`, macvlan).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum MacvlanMode {
    /// Directly.
    #[default]
    Bridge,
    /// Not at all.
    Private,
    /// By a switch outside, which sends them back.
    Vepa,
    /// There is only one container.
    Passthru,
}

/// The kernel's documentation, `networking/ipvlan`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum IpvlanMode {
    #[default]
    L2,
    /// Packets are routed by the node, without its firewall.
    L3,
    /// Packets are routed by the node, and pass its firewall.
    L3s,
}

/// How packets between the containers of one ipvlan link are delivered, as [`MacvlanMode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum IpvlanFlag {
    #[default]
    Bridge,
    Private,
    Vepa,
}
