//! What managers and nodes know of Kubernetes' objects. The planner of the Kubernetes API derives all of it from
//! manifests.

pub mod access;
pub mod applied;
pub mod backends;
pub mod budget;
pub mod data;
pub mod details;
pub mod guest;
pub mod namespace;
pub mod order;
pub mod placement;
pub mod pod_security;
pub mod record;
pub mod selector;
pub mod token;
pub mod variables;
