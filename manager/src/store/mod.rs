//! The state of [`skep_core::store`], replicated and published.
//!
//! ```text
//! proposer ──Entry──► raft ──► Replica::apply ──► State (a new version) ──publish──► Store::view / Watch
//! ```
//! Readers hold a [`State`]. [`Replica`] is its only writer, driven by Raft. [`Store`] passes new versions from the
//! writer to the readers.

mod propose;
mod replica;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub use propose::{Codec, Proposals, Propose, ProposeError};
pub use replica::Replica;
pub use skep_core::store::*;
pub use view::{Store, Watch};
