//! How clients find a node that serves routes: by DNS records that the leader keeps, or at a floating address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::document::{Kind, Stored};
use super::{Availability, Node, NodeState, Timestamp};

/// A node may have the floating address for this long after it has asked for it. That outlasts an election, and a
/// restart of the daemon.
pub const LEASE: Duration = Duration::from_secs(10);
/// The time between two requests of a node.
pub const LEASE_RENEWAL: Duration = Duration::from_secs(2);
/// From a grant until another node may get the address. The kernel removes an expired one over a second late.
pub const LEASE_WAIT: Duration = Duration::from_secs(13);

/// For the address records of routes' hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct RecordSettings {
    pub ttl_seconds: u32,
    /// A node without a public address is published with its private one.
    pub private_addresses: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct FloatingAddress {
    pub address: IpAddr,
    /// The absolute path of a program that a node runs when it gets the address; empty for none.
    #[serde(default)]
    pub command: String,
}

/// What the leader has found about the nodes, which it names by their ids. Stored since cluster version 16.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WayIn {
    #[serde(flatten)]
    pub gateways: Gateways,
    /// The last node that was granted the floating address.
    pub holder: Option<String>,
    /// The leader's term at that grant.
    pub term: u64,
    /// Why a node cannot have the floating address, or why its command has failed.
    pub floating_problems: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gateways {
    pub answering: BTreeSet<String>,
    /// With the error of the probe.
    pub silent: BTreeMap<String, String>,
    /// Nodes that have no address for DNS, although no label leaves them out.
    pub unaddressed: BTreeSet<String>,
    /// What the records should have. While it is empty they stay as they are.
    pub addresses: BTreeSet<IpAddr>,
}

/// The address records of one host. Stored since cluster version 16.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecords {
    /// As last written.
    pub addresses: BTreeSet<IpAddr>,
    pub ttl_seconds: u32,
    /// An admin allows the next write to replace foreign records. It counts once, so that two clusters do not take a
    /// name from each other forever.
    pub adopts: bool,
    pub unrouted_since: Option<Timestamp>,
    pub obstacle: Option<Obstacle>,
}

/// Why the records of a host are not kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// It has addresses, and no mark of a cluster.
    Unmarked,
    /// It has the mark of the cluster with this id.
    OtherCluster(String),
    /// It is a CNAME for this name.
    Alias(String),
    Provider {
        error: String,
        since: Timestamp,
    },
}

impl Node {
    /// Whether clients may be sent to this node, provided that it runs a gateway which answers.
    pub fn can_be_way_in(&self) -> bool {
        self.spec.availability != Availability::Drain
            && self.state != NodeState::Disconnected
            && !self.is_shutting_down()
            && self.description.gateway_error.is_empty()
    }
}

impl Default for RecordSettings {
    fn default() -> Self {
        Self { ttl_seconds: 15, private_addresses: false }
    }
}

impl WayIn {
    pub fn path() -> String {
        Self::KIND.path("", "nodes")
    }
}

impl Stored for WayIn {
    const KIND: Kind = Kind::WayIn;
}

impl Stored for HostRecords {
    const KIND: Kind = Kind::HostRecords;
}
