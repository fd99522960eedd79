//! The four kinds of patch: JSON patch and merge patch per their RFCs, strategic merge patch, which merges lists by
//! key, and server-side apply, which also tracks field ownership. Each spends from a budget before it works.

mod apply;
mod budget;
mod fields;
mod json;
mod layout;
mod merge;
mod order;
#[cfg(test)]
mod tests;

pub use apply::{Conflict, FieldManager, apply, track};
pub use budget::{MAX_DEPTH, measure};
pub use json::json;
pub use json_patch::merge;
pub use layout::Layout;
pub use merge::{Rules, strategic};
