//! The forms in which managers up to 0.5.0 store a release. Nothing outside this folder knows them.
//!
//! | file | form | is written |
//! |---|---|---|
//! | `configs` | the specs, in configs | while such a manager is in the cluster, and by clients of 0.1.0 and 0.2.0 |
//! | `undo_documents` | what a release has replaced, in a document for each object | while such a manager is in the cluster |
//! | `applies` | a record of the apply, and a target for each change | by such a manager; this leader finishes them |
//!
//! Once all managers are upgraded, `convert` moves the specs into their releases.

mod applies;
pub mod configs;
pub mod convert;
pub mod undo_documents;

pub use applies::{announce, is_applying, next_expiry, plan, stop};
