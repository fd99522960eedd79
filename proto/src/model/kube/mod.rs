//! What managers and nodes know of Kubernetes' objects. The planner of the Kubernetes API derives all of it from
//! manifests, since cluster version [`VERSION`].

pub mod access;
pub mod applied;
pub mod budget;
pub mod data;
pub mod details;
pub mod guest;
pub mod namespace;
pub mod order;
pub mod placement;
pub mod record;
pub mod selector;
pub mod token;
pub mod variables;

/// The cluster version that introduced these types. A node of an earlier one gets no pod that has
/// [details](details::PodDetails).
pub const VERSION: u32 = 9;

/// Since this cluster version the leader finishes deletions, and knows custom resources and the records of pods. Nodes
/// report termination messages, and keep the files with a bare pod's labels up to date.
pub const LIFE_CYCLE_VERSION: u32 = 14;
