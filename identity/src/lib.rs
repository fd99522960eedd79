//! A node's identity: its key and certificate, how it gets them, and TLS with them.
//!
//! Managers, agents and the command line use this crate. A node's id is a digest of the public key with which it
//! joined, so a repeated join results in the same node, and no node can claim another one's id. The certificate
//! authority itself (root key, tokens, admission) is part of the manager.

pub mod clock;
pub mod credentials;
pub mod dial;
pub mod disk;
pub mod expired;
pub mod files;
#[cfg(test)]
mod fixture;
pub mod join;
pub mod key;
pub mod live;
pub mod peer;
pub mod renew;
pub mod revoked;
pub mod seal;
pub mod tls;
pub mod token;
mod user;
mod verify;

pub use credentials::{Credentials, CredentialsError, Validity};
pub use dial::{ConnectError, Connector, Dialer, Stream, TcpDialer, Timing};
pub use disk::{Disk, DiskError};
pub use join::{JoinError, JoinRequest, join};
pub use key::NodeKey;
pub use live::LiveIdentity;
pub use peer::Identity;
pub use renew::Renewer;
pub use revoked::Revoked;
pub use seal::NodeSeal;
pub use skep_key_formats::{pem, recovery};
pub use token::{JoinToken, RootDigest};
pub use user::web_server_config;
pub use verify::Expect;

/// Limit on the clock difference between two nodes. A node beyond it cannot join or renew its certificate.
pub const MAX_CLOCK_SKEW: std::time::Duration = std::time::Duration::from_secs(5 * 60);

/// Certificates are back-dated by this much, so that a node whose clock is slow accepts them.
pub const BACK_DATE: std::time::Duration = std::time::Duration::from_secs(3600);

/// Limit on a certificate request in bytes. A request with a P-256 key has about 200.
pub const MAX_CSR_BYTES: usize = 4096;
