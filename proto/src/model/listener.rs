//! The ports on which a node's own programs listen.

use std::net::IpAddr;

use super::service::{PortConfig, Protocol, PublishMode, addresses_overlap};

/// Listeners in a node's description at most.
pub const MAX_REPORTED: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    pub protocol: Protocol,
    pub port: u16,
    /// `None` for all addresses.
    pub address: Option<IpAddr>,
    /// The name of its executable; empty for a socket of the kernel.
    pub program: String,
}

impl Listener {
    /// Whether the routing mesh would take connections from it for this port.
    pub fn contests(&self, port: &PortConfig) -> bool {
        (port.mode, port.protocol, port.published) == (PublishMode::Ingress, self.protocol, Some(self.port))
            && addresses_overlap(self.address, port.address)
    }

    /// Whether it also keeps the port's clients out. A program on loopback leaves all other addresses to the service.
    pub fn blocks(&self, port: &PortConfig) -> bool {
        self.contests(port) && (port.address.is_some() || !self.address.is_some_and(|address| address.is_loopback()))
    }

    /// Like `sshd listens on port 22/tcp of the node w1`.
    pub fn describe(&self, node: &str) -> String {
        let program = if self.program.is_empty() { "a program" } else { &self.program };
        let address = self.address.map(|address| format!(" at {address}")).unwrap_or_default();
        let text =
            format!("{program} listens on port {}/{} of the node {node}{address}", self.port, self.protocol.as_str());
        crate::text::printable(&text).into_owned()
    }
}
