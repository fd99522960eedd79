//! The cluster's port: one listener for all gRPC services of a manager.
//!
//! [`server`] accepts connections and terminates TLS itself, because certificates must be replaceable at run time.
//! [`authorize`] allows a call by its path and the caller's certificate, and denies by default. To connect to a
//! manager, use [`skep_identity::Connector`].

pub mod authorize;
pub mod detour;
#[cfg(test)]
pub(crate) mod fake;
pub mod inlet;
pub mod links;
pub mod server;
mod services;
#[cfg(test)]
mod tests;
pub mod tunnel;

use std::net::SocketAddr;

use skep_identity::Identity;

pub use authorize::{Access, Authorize, CertificateRoles, RULES, Roles};
pub use links::RaftLinks;
pub use server::{Limits, Listener, Server, TcpAcceptor};
pub use services::Services;

/// The other end of a connection, in the extensions of every request. A call that needs a certificate also has the
/// caller's [`Identity`] there, with its present role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub address: SocketAddr,
    /// From the client certificate; `None` without one.
    pub identity: Option<Identity>,
}
