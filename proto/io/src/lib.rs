//! The I/O that crates of all layers do in the same way.

pub mod fds;
pub mod file;
pub mod http;
pub mod thread;
