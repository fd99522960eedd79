//! The control plane of skep: store, Raft, orchestration, scheduling, dispatch, certificates.

mod admission;
pub mod allocator;
pub mod autoscale;
pub mod ca;
pub mod clock;
pub mod control;
pub mod cron;
pub mod dispatcher;
pub mod force_new_cluster;
pub mod gateway;
mod leader;
pub mod lock;
pub mod manager;
pub mod membership;
pub mod orchestrator;
pub mod placement;
mod pods;
pub mod raft;
pub mod reaper;
pub mod reconcile;
pub mod rpc;
pub mod scheduler;
pub mod stacks;
pub mod store;
pub mod volumes;
#[cfg(test)]
mod world;

pub use manager::{Config, Manager, ManagerDeps, ManagerError, NewCluster, Ways};
pub use stacks::StackParts;
