//! The four kinds of patch: JSON patch and merge patch per their RFCs, strategic merge patch, which merges lists by
//! key, and server-side apply, which also tracks field ownership.

mod apply;
mod keys;
mod merge;
#[cfg(test)]
mod tests;

pub use apply::{Conflict, apply, track};
pub use merge::{Rules, merge, strategic};
