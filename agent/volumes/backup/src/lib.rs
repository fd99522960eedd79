//! Backups of folders in restic's format, in a bucket of S3, in a folder, or in a folder of another node.
//!
//! ```text
//! worker::run --stdin, stdout--> worker::main --> run --> store: S3 | folder | socket --> serve --> folder
//! ```
//!
//! The folder that is saved, a repository's content and the client of [`serve`] are untrusted. There are no locks: the
//! caller runs one `Save` or `Forget` of a repository at a time.

mod error;
mod forget;
mod format;
mod job;
mod progress;
mod prune;
mod restore;
mod retention;
mod save;
mod session;
mod store;
#[cfg(test)]
mod tests;
mod verify;
pub mod worker;

pub use error::Error;
pub use job::{Job, Outcome, Repository, Save, Stability, Storage, run};
pub use progress::Progress;
pub use retention::expired;
pub use store::serve;
