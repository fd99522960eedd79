//! `skep net`: one process per host that serves DNS to all sandboxes and owns the WireGuard link, and the daemon's
//! client for it.
//!
//! The process outlives the daemon: it runs in its own session, not as a child of the daemon, and continues with the
//! last data that it received. It has three records in its folder, so that it opens the same ports again after a crash.
//! A new version takes over the open sockets from the running process, so that an upgrade loses no query.
//!
//! ```text
//! daemon: Client --netd.sock--> process::run: NetdServer -- one dns::server::Server per sandbox
//!                                   |                          (sockets in the sandbox's namespace)
//!                                   |           `--- tunnel_owner::TunnelOwner (in the node's namespace)
//!                                records: sandboxes, zones and their journal, tunnel
//! ```

use std::io;

use crate::error::NetworkError;

mod api;
mod client;
mod fake;
mod fd_passing;
mod handshakes;
mod journal;
mod kernel_wireguard;
mod process;
mod protocol;
mod records;
mod server;
mod socket;
mod tunnel_owner;
mod zone_snapshot;

pub use api::{NetdClient, SandboxDns};
pub use client::{Client, ClientConfig};
pub use fake::FakeNetd;
pub use process::{NetdConfig, run};
pub use tunnel_owner::TunnelOwner;

/// Errors of `skep net` and its client.
#[derive(Debug, thiserror::Error)]
pub enum NetdError {
    /// An operating system call failed.
    #[error("name server: cannot {step} {path}")]
    Io {
        step: &'static str,
        /// The file or folder concerned.
        path: String,
        source: io::Error,
    },
    /// A record could not be written.
    #[error("name server: cannot write a record")]
    Record { source: NetworkError },
    /// The process refused a request.
    #[error("name server: {reason}")]
    Refused { reason: String },
    /// The process sent an unexpected message.
    #[error("name server: the process at {path} speaks another protocol ({detail}); restart it with this version")]
    Protocol {
        /// Path of its socket.
        path: String,
        detail: String,
    },
    /// No process answered in time.
    #[error("name server: no process answered at {path} within {seconds} s; see netd.log beside it")]
    NoAnswer {
        /// Path of the socket.
        path: String,
        seconds: u64,
        /// Error of the last attempt.
        source: io::Error,
    },
}

impl NetdError {
    /// Whether a later attempt with the same request may succeed.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Io { .. } | Self::Record { .. } | Self::NoAnswer { .. } => true,
            Self::Refused { .. } | Self::Protocol { .. } => false,
        }
    }
}
