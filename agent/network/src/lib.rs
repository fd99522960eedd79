//! The network of a node: sandboxes (network namespaces of containers) and their links, local bridges, overlays,
//! virtual addresses, the routing mesh, published ports and DNS.
//!
//! [`NodeNetwork`] receives the complete desired state ([`NodeNetwork::apply`]) and creates sandboxes on request
//! ([`NodeNetwork::create_sandbox`]). Decisions are made in [`plan`], without I/O; `kernel` compares them with the
//! state of the kernel and sends the differences.

pub mod config;
pub mod dns;
pub mod doctor;
pub mod error;
mod firewall;
pub mod floating;
mod kernel;
mod keys;
pub mod mac;
pub mod netd;
mod netlink;
mod nft;
mod nlattr;
pub mod plan;
mod record;
pub mod spec;
mod sys;
pub mod tunnel;

pub use config::{Config, NodeIdentity};
pub use error::NetworkError;
pub use kernel::{Bridge, Bridge6, NodeNetwork, SharedNetwork};
pub use netd::{FakeNetd, NetdClient, SandboxDns};
pub use spec::{
    Addressing, BridgeAttachment, BridgeExtras, BridgeOptions, BridgeSpec, BridgeSpec6, DEFAULT_BRIDGE, DnsPorts,
    HostPort, IpvlanFlag, IpvlanMode, LinkKind, LinkOptions, MacvlanMode, NameLink, OverlayAttachment, Resolver,
    Sandbox, SandboxId, SandboxLink, SandboxSpec, SharedSpec, SharingMode,
};
pub use sys::changes::LinkMonitor;
pub use sys::detach;
pub use tunnel::{Encryption, TunnelPath, Tunnels};
