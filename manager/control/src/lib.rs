//! The traits through which APIs call the managers, in model types. No HTTP here.
//!
//! [`Swarm`] is this node's membership, [`ControlPlane`] the cluster, and [`RemoteEngines`] the engines of its nodes.
//! The state that they return is the core's [`View`](skep_core::view::View).

mod control;
pub mod duties;
pub mod gateway;
pub mod protection;
pub mod remote;
pub mod stacks;
pub mod state;

pub use control::*;
pub use remote::{RemoteEngines, RemoteError};
