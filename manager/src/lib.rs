//! The control plane of skep: Raft, the sessions with nodes, certificates, and the leader that runs `skep-core`.

pub mod ca;
pub mod clock;
pub mod control;
pub mod dispatcher;
pub mod force_new_cluster;
pub mod gateway;
mod leader;
pub mod leases;
pub mod lock;
pub mod manager;
pub mod membership;
pub mod raft;
pub mod reconcile;
pub mod rpc;
pub mod stacks;
pub mod store;
pub mod upgrade;

pub use manager::{Config, Manager, ManagerDeps, ManagerError, NewCluster, Ways};
pub use reconcile::{Duties, DutyDriver};
pub use stacks::StackParts;
