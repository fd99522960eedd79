//! The process of a node's gateway.

use std::io;
use std::path::PathBuf;

/// Why a node's gateway does not run as ordered.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("a running gateway does not answer: {error}")]
    Silent { error: io::Error },
    #[error("it cannot listen on port {port}: {error}")]
    Listen { port: u16, error: io::Error },
    #[error("its process cannot be started: {error}")]
    Start { error: io::Error },
    #[error("its process has failed: {error}; see {}/gateway.log", .dir.display())]
    Failed { error: io::Error, dir: PathBuf },
}
