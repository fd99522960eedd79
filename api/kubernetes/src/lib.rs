//! The Kubernetes API over one node's backend.
//!
//! ```text
//! kubectl, Helm -> serve.rs -> api.rs -> view/   reads: objects are functions of the cluster's state
//!                                     -> write/  writes: documents in the store
//!                                     -> stream/ logs, exec, port-forward
//!                                        planner/ documents -> services; the leader runs it
//!                                        collector/ finishes deletions; the leader runs it too
//! ```

pub mod access;
mod api;
mod autoscale_v1;
mod collector;
mod custom;
mod discovery;
pub mod fuzz;
mod kinds;
mod list;
mod metadata;
mod metrics;
mod names;
mod options;
mod patch;
mod planner;
mod proxy;
mod rbac;
mod recovery;
mod refusal;
mod request;
mod review;
mod schema;
mod selector;
mod serve;
mod stream;
mod table;
#[cfg(test)]
mod testing;
mod token;
mod types;
mod view;
mod watch;
mod webhook;
mod write;

pub use api::Api;
pub use collector::Collector;
pub use planner::{AwaitedData, Manifests, awaited_data};
pub use recovery::Recovery;
pub use serve::{Settings, TlsSettings};
