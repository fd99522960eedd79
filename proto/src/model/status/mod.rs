//! The data in a task's status: why it failed or waits, and the state of each container of a pod.
//!
//! Decisions read these types. Their `Display` makes the sentences that clients get, and [`legacy`] is the
//! only code that reads a sentence.

pub mod legacy;
mod placement;
mod pod;
mod reason;

pub use placement::{Filter, FilterCount, MissingDriver, NodeNames, Rejections, VolumeProblem};
pub use pod::{ContainerRun, PodContainerState, PodContainerStatus, PodStatus, TaskPhase};
pub use reason::{Reason, WITHHELD};
