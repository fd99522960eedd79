//! The reverse proxy for routes. See the README.

// Proving that the future of a connection is `Send` goes through hyper's, rustls's and our own layers.
#![recursion_limit = "256"]

pub mod acme;
pub mod client;
mod connection;
mod control;
mod dns;
mod log;
mod request;
mod sys;
mod table;
#[cfg(test)]
mod tests;
pub mod way_in;

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use connection::proxy_header::parse as parse_proxy_header;
pub use control::serve;

/// What all connections share.
#[derive(Default)]
struct Gateway {
    table: ArcSwap<table::Table>,
    /// A report should not wait for its time.
    urgent: std::sync::Arc<Notify>,
    /// A successor accepts the new connections.
    retiring: CancellationToken,
    /// Listeners, connections and upgraded streams. A retiring process ends with the last of them.
    open: TaskTracker,
    admission: connection::admission::Admission,
    limiter: request::filters::rate::Limiter,
    log: log::AccessLog,
}
