//! Attachments of plain containers to networks of the cluster, as a node requests them from the managers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use async_trait::async_trait;
use ipnet::IpNet;
use skep_proto::model::{ContainerId, Network, NetworkId};

/// The calls to the managers that plain containers need.
#[async_trait]
pub trait ClusterNetworks: Send + Sync + 'static {
    /// A network by id, name or unique prefix of an id; `None` when there is none, or no cluster.
    async fn network(&self, reference: &str) -> Result<Option<Network>, ClusterError>;

    /// Whether the operator has removed the routing mesh, by the latest message of the managers.
    fn is_mesh_removed(&self) -> bool;

    /// Attaches a container to a network and returns its addresses. Repeating it returns the same ones.
    async fn attach(&self, request: &AttachmentRequest) -> Result<Vec<IpNet>, ClusterError>;

    /// Ends all attachments of a container, or the one to a network.
    async fn detach(&self, container: ContainerId, network: Option<NetworkId>) -> Result<(), ClusterError>;

    /// Sends all attachments of the node's containers, with their addresses and the ids of networks.
    async fn sync_attachments(&self, attachments: &[AttachmentRequest]) -> Result<(), ClusterError>;
}

/// A container to be attached to a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachmentRequest {
    /// The network's id or name.
    pub network: String,
    pub container: ContainerId,
    pub name: String,
    pub aliases: Vec<String>,
    /// The requested IPv4 address; `None` for any.
    pub address: Option<Ipv4Addr>,
    /// The requested IPv6 address; `None` for any.
    pub address6: Option<Ipv6Addr>,
}

impl AttachmentRequest {
    /// Requests the first address of each family.
    #[must_use]
    pub fn at(self, addresses: &[IpAddr]) -> Self {
        let v4 = |address: &IpAddr| if let IpAddr::V4(v4) = address { Some(*v4) } else { None };
        let v6 = |address: &IpAddr| if let IpAddr::V6(v6) = address { Some(*v6) } else { None };
        Self { address: addresses.iter().find_map(v4), address6: addresses.iter().find_map(v6), ..self }
    }
}

/// Why the managers did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// They refused: gRPC's name of the status code, and their text.
    #[error("rpc error: code = {code} desc = {text}")]
    Refused {
        /// `PermissionDenied`, `NotFound`, …
        code: String,
        text: String,
    },
    /// None answered in time.
    #[error("no manager of the cluster answers: {0}")]
    Unreachable(String),
}

/// Whether a prefix of a network's id is short enough to be another network's name, like `db`. `docker network ls` shows
/// twelve characters.
pub fn may_be_name(prefix: &str) -> bool {
    prefix.len() < 12
}
