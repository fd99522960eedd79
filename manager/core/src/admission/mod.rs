//! Admission decides whether a change may be written, and what is written for it. It consists of pure functions of the
//! state and the change.
//!
//! ```text
//! any API, the leader's planners -> control -> admission -> Raft -> store
//! the plan of a release ----------> trial ---> admission ---------> a copy of the store
//! ```
//!
//! For a service, admission checks the spec by itself, resolves its networks, and checks its addresses, ports, files
//! and routes against the state. It returns the changes for the store, and writes nothing. [`review`] finds warnings
//! about an admitted change, and never refuses it.
//!
//! Admission refuses only what a change adds, so that a stored object can still be scaled and removed. The store checks
//! again for anything that two concurrent changes could both take.

pub mod addresses;
pub mod documents;
pub mod ingress;
pub mod lookup;
mod names;
pub mod networks;
pub mod ports;
pub mod refusal;
pub mod review;
pub mod routes;
pub mod secrets;
pub mod services;
mod spec;
pub mod steps;
#[cfg(test)]
mod tests;
mod workloads;
