//! What tests on a real kernel share. A test that cannot be set up fails, so nothing here returns errors.
#![expect(clippy::unwrap_used, reason = "only tests use this")]

pub mod missing;
pub mod mounts;
pub mod namespaces;
pub mod programs;
pub mod waiting;

pub use namespaces::{run, within};
pub use waiting::{TIMEOUT, eventually, eventually_async};
