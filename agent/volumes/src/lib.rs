//! This node's part in what the managers do with volumes: [`moves`], and their [`protection`].
//! Both work through traits, which [`node`] implements for a real node and the simulation for its machines.
//!
//! Each order has a worker, whose progress goes into the node's description. Nothing is kept in memory that a restart
//! would miss: seals and copies are on disk, and the managers send the orders again.

pub mod moves;
pub mod node;
pub mod protection;
mod workers;

use std::sync::Arc;

use skep_proto::model::transfer::VolumeOrders;
use tokio::sync::watch;

/// `None` until the managers have sent them.
pub type Orders = watch::Receiver<Option<Arc<VolumeOrders>>>;

/// `skep volume ls --cluster` shows the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Another connection may succeed.
    #[error("{0}")]
    Connection(String),
    #[error("{0}")]
    Permanent(String),
}
