//! The replicated state: one value with structural sharing, changed only by entries of the log.
//!
//! [`State::apply`] is its only writer. It is deterministic and never fails: a change that is not possible returns a
//! [`Refusal`].
//!
//! It applies the groups of an entry in order, and notes in [`Touched`] what they have changed. Readers keep the
//! version that they hold. [`State::after`] tries a group on a copy.
//!
//! Guarantees:
//! - The same entries give the same state on every manager, and in every later release (`rules`).
//! - A group is applied completely or not at all.
//! - The time of the state never goes back, whatever the clock of an entry's proposer said.
//! - A group that repeats a recent request of a client is not applied again, and gets the first outcome.

mod addresses;
mod apply;
mod attach;
pub mod claims;
pub mod codec;
mod derived;
mod digest;
mod document_log;
mod entry;
mod index_keys;
mod node_index;
mod pods;
mod put;
pub mod reads;
mod refs;
mod removed;
mod routes;
mod row;
mod rows;
mod rules;
mod sample;
pub mod snapshot;
mod spec;
mod state;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod touched;

pub use derived::{NodeLoad, ServiceCount};
pub use document_log::DocumentChange;
pub use entry::{
    Change, DecodeError, Entry, FORMAT, Group, INGRESS, Kind, MAX_ENTRY_BYTES, MAX_ENTRY_CHANGES, NodeReason, Outcome,
    Refusal,
};
pub(crate) use index_keys::HostPortKey;
pub use refs::{ClusterRef, ConfigRef, DocumentRef, NetworkRef, NodeRef, Reference, SecretRef, ServiceRef, TaskRef};
pub use routes::gateway_conflict;
pub use row::{Attached, Attachment, ExtraAttachment, HostPort, TaskExtra, TaskRow, usual_message};
pub use skep_proto::model::service::host_ports;
pub use spec::SharedSpec;
pub use state::{ContainerAttachment, ExplainedSpec, State, TasksRevision};
pub use status::{Code, Codes, Explanation};
pub use table::{Matching, Object, RawId, Table};
pub use touched::{Changes, Ring, Touched, TouchedAuthor, TouchedObject, TouchedTask};
