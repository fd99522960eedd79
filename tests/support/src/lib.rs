//! What tests on a real kernel share. A test that cannot be set up fails, so nothing here returns errors.

pub mod missing;
pub mod mounts;
pub mod namespaces;
pub mod programs;
pub mod waiting;

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

pub use namespaces::{run, within};
pub use waiting::{TIMEOUT, eventually, eventually_async};

/// A number for the names of things that all tests on the machine share, such as cgroups. The id of the process would
/// not do: each test has a process namespace of its own.
pub fn run_id() -> u32 {
    static ID: LazyLock<u32> = LazyLock::new(|| RandomState::new().hash_one(()) as u32);
    *ID
}
