//! The agent of a node: it keeps a session with the managers and runs the tasks that they assign. It also works while
//! no manager answers.
//!
//! Assignments are the desired state; the kernel and the disk show the observed state. Pure functions ([`task::step`],
//! [`state::assignment_set`]) decide, thin shells act. [`state`] keeps on disk what must survive a restart; after one
//! the agent adopts the running containers and reports only what it observes.
//!
//! Invariants: the reported state of a task only moves forward; its containers are started at most once; assignments
//! older than the latest ones are refused; no container ends because the agent does.

pub mod agent;
mod attachments;
pub mod collect;
pub mod executor;
pub mod gateway;
pub mod images;
pub mod managers;
pub mod network;
pub mod reports;
pub mod session;
pub mod state;
pub mod task;

#[cfg(test)]
mod test_support;

pub use agent::{Agent, AgentDeps};
