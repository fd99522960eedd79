//! Keeps clients away from dead nodes (`docs/reference/way-in.md`).
//!
//! The leader probes gateways, and stores which answer ([`gateways`]). The DNS [`records`] and the [`lease`] of the
//! floating address follow that stored verdict, so a leader that is cut off cannot act on what it alone sees. These
//! three are pure; [`keeper`] runs the first two.

pub mod gateways;
pub mod keeper;
pub mod lease;
pub mod records;
#[cfg(test)]
mod tests;

use skep_proto::model::document::Stored;
use skep_proto::model::{Document, DocumentId, Meta};

use crate::store::{Change, State};

pub use skep_core::gateway::way_in::{is_active, read};

/// The store refuses it if the document has changed since `state`.
pub fn put(state: &State, path: String, value: &impl Stored) -> Change {
    let content = value.content();
    match state.documents().named(&path) {
        Some(stored) => Change::update(&Document { content, ..Document::clone(stored) }),
        None => Change::create(&Document { id: DocumentId(rand::random()), meta: Meta::default(), path, content }),
    }
}
