//! What nodes are sent: what sessions read of the state ([`TaskFacts`], [`stored`]), and what they
//! [`derive`](mod@derive) from it.
//!
//! The dispatcher takes a view of one version of the state, and derives a node's tasks, endpoints, services, networks
//! and peers from it. Comparing these with what the node already has, and sending them, is the dispatcher's work.
//!
//! Guarantees:
//! - A view never changes, so everything that is derived from it is consistent.
//! - A task is assigned only to its own node, and only from the state assigned on. It stays assigned after its exit, so
//!   the node keeps its container until the task is removed.

pub mod derive;
mod facts;
pub mod stored;

pub use facts::TaskFacts;
