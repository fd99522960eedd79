//! The life of tasks on this node.
//!
//! ```text
//!  managers --> Tasks (one worker each) --> step: what is next? (pure)
//!                      |                       |
//!                      v                       v
//!                  statuses <------------- worker --> Executor
//! ```
//!
//! A task is one attempt: its reported state only moves forward, and its containers are started once, even if the agent
//! restarts meanwhile. The state `starting` is on disk before the containers are started. A task that reached it and
//! has no containers is therefore lost, not new.

mod ports;
pub mod set;
pub mod step;
pub mod worker;

#[cfg(test)]
mod tests;

pub use set::Tasks;
