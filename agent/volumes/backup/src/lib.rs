//! Backups of folders in restic's format, in a bucket of S3, in a folder, or in a folder of another node.
//!
//! ```text
//! worker::run --stdin, stdout--> worker::main --> run --> store: S3 | folder | socket --> serve --> folder
//! ```
//!
//! The folder that is saved, a repository's content and the client of [`serve`] are untrusted. A store's listings
//! are hints, and other programs may work on a repository at the same time: `README.md` has the rules.

mod backups;
mod check;
mod error;
mod forget;
mod format;
mod job;
mod lock;
mod progress;
mod prune;
mod restore;
mod save;
mod session;
mod store;
#[cfg(test)]
mod tests;
pub mod worker;

pub use error::Error;
pub use job::{Job, Outcome, Repository, Save, Stability, Storage, run};
pub use progress::Progress;
pub use store::serve;
