//! The interface to the WireGuard device in `skep net`, which continues to run when the daemon restarts.
//!
//! Private keys do not cross it: both processes read them from the node's key folder, by public key.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The interval of persistent keepalives. Routers forget a quiet UDP flow after 30 s or more.
pub const KEEPALIVE: Duration = Duration::from_secs(25);

/// A WireGuard public key (Curve25519).
pub type Key = [u8; 32];

/// The desired state of the node's WireGuard link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    pub link: String,
    /// Listening address. If the host does not have the address, the link listens on all addresses.
    pub listen: SocketAddr,
    /// MTU of the link in bytes.
    pub mtu: u32,
    /// The node's address on the link.
    pub address: Ipv4Addr,
    /// Addresses of all nodes, which are routed to this link.
    pub range: Ipv4Net,
    /// Folder of the node's keys.
    pub keys: PathBuf,
    /// Public key of the key in use.
    pub key: Key,
    /// The other nodes. No two have the same key or address.
    pub peers: Vec<TunnelPeer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelPeer {
    /// Its current key.
    pub key: Key,
    /// The key that replaces it; used from its first handshake on.
    pub next: Option<Key>,
    pub endpoint: SocketAddr,
    /// Its address on the link, the only source address that it may use.
    pub address: Ipv4Addr,
}

/// The implementation that encrypts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelPath {
    /// WireGuard in the kernel.
    Kernel,
    /// `skep-wireguard` in `skep net`.
    Userspace,
}

/// The state of encryption on this node, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Encryption {
    /// The implementation that encrypts; `None` without a WireGuard link.
    pub path: Option<TunnelPath>,
    /// Why there is no link although there should be one.
    pub failure: Option<String>,
    /// Networks of this node that are not encrypted.
    pub plain: Vec<String>,
}

impl TunnelPath {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kernel => "kernel",
            Self::Userspace => "userspace",
        }
    }
}

/// The state of the link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelStatus {
    pub path: TunnelPath,
    /// The public key in use.
    pub key: Key,
    pub peers: Vec<TunnelPeerStatus>,
}

/// The state of another node on the link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelPeerStatus {
    pub key: Key,
    /// Source address of its last packet.
    pub endpoint: Option<SocketAddr>,
    /// End of the last handshake, in milliseconds since 1970.
    pub handshake_ms: Option<u64>,
    pub received: u64,
    pub sent: u64,
}

/// Owns the node's WireGuard link.
#[async_trait::async_trait]
pub trait Tunnels: Send + Sync {
    /// Creates or updates the link, and keeps it in that state.
    ///
    /// # Errors
    /// `Unsupported`, with the reason, when the host cannot have such a link.
    async fn put_tunnel(&self, tunnel: Tunnel) -> io::Result<TunnelStatus>;

    /// Removes the link, if there is one.
    async fn remove_tunnel(&self) -> io::Result<()>;

    /// The state of the link; `None` when there is none.
    async fn tunnel(&self) -> io::Result<Option<TunnelStatus>>;
}
