//! The cluster as planners and APIs see it: one version of its [`state`], the changes that can be asked of it, and the
//! errors with which it refuses them. Nothing here waits or does I/O.

pub mod admission;
pub mod apply;
mod error;
pub mod exposure;
pub mod namespace_objects;
pub mod ownership;
pub mod pod_network;
pub mod protection;
pub mod release;
pub mod stack_storage;
pub mod stacks;
pub mod state;

pub use error::ControlError;
