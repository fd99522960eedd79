//! The I/O that crates of all layers do in the same way.

pub mod backoff;
#[cfg(target_os = "linux")]
pub mod fds;
pub mod file;
pub mod http;
pub mod task;
pub mod thread;
pub mod tls;
