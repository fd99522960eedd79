//! Pure planning for volumes whose data is on one node. Unless the operator allows it, a task never starts on an empty
//! or older copy of its volume, and never beside the task that it replaces.
//!
//! Nodes report which volumes they have. When a task has run on a volume, the planner ([`recorder`]) records that copy
//! as the current one. The record outlives the task, the service and the node. It is deleted when an operator removes
//! the volume or chooses another copy ([`choice`]). [`crate::placement`] says where a task must run, and [`moves`]
//! brings the data to another node. [`protection`] keeps standbys and backups, and restores from them. Nodes act on
//! [`orders`].

pub mod choice;
mod epochs;
mod group;
pub mod moves;
pub mod orders;
pub mod parts;
pub mod protection;
pub mod recorder;
#[cfg(test)]
mod shared_tests;
pub mod stack_storage;
#[cfg(test)]
pub(crate) mod tests;

pub use recorder::Recorder;
