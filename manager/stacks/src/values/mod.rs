//! Keeps the values that a stack's services have equal to those that it stores.
//!
//! | module | job |
//! |---|---|
//! | `change` | the path of `skep env`: stores a change, and releases it |
//! | `amendment` | composes that release |
//! | `undo` | puts the stored values back when that release is undone |
//! | `unreleased` | records a difference that remains |
//! | `current` | gives a rollback or a restore today's variables and secrets |
//! | `interpolation` | changes specs for other values, by reading their files again |
//! | `conceal` | keeps stored values out of an answer |

pub(crate) mod amendment;
pub(crate) mod change;
pub(crate) mod conceal;
pub(crate) mod current;
mod interpolation;
pub(crate) mod undo;
pub(crate) mod unreleased;
