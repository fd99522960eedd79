use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::Untraced;

/// Each message is complete, so no variant has a `source`. Paths are escaped for a terminal.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the connection to the other node failed: {0}")]
    Connection(io::Error),
    #[error("the copy was cancelled")]
    Cancelled,
    #[error("cannot {action} {path}: {cause}")]
    Disk { action: &'static str, path: String, cause: io::Error },
    /// The disk of the folder that is copied has lost data.
    #[error("cannot {action} {path}: {cause}")]
    SourceDisk { action: &'static str, path: String, cause: io::Error },
    /// A scrub has found that the copy is not what the rounds took it for.
    #[error("{path} {how}")]
    Differs { path: String, how: &'static str },
    #[error("the round may lack changes: {0}")]
    TracingEnded(Untraced),
    #[error("cannot copy {path}: {reason}")]
    Unsupported { path: String, reason: &'static str },
    #[error("{path} changed during the last pass: stop whatever still writes to it")]
    Changed { path: String },
    #[error("{path} has no room for {size} bytes: {free} bytes are free for copies, and the copy already holds {held}")]
    NoSpace { path: String, size: u64, free: u64, held: u64 },
    #[error("the file system did not store the {what} of {path} as given")]
    NotStored { path: String, what: &'static str },
    #[error("the copy in {path} differs from its source after the last pass")]
    DigestMismatch { path: String },
    #[error("the other node sent invalid data: {0}")]
    Invalid(&'static str),
    #[error("the other node sent format {found}, and this node reads format {known}: upgrade the older node")]
    UnknownFormat { found: u32, known: u32 },
    #[error("the state of the copy is unknown after a failed pass: open both sides again")]
    Interrupted,
    #[error("the kernel returned no random bytes")]
    NoRandom,
}

impl Error {
    /// Whether the stream failed, so that another try with both sides opened again may succeed.
    pub fn is_connection(&self) -> bool {
        matches!(self, Self::Connection(_))
    }

    pub(crate) fn disk(action: &'static str, path: &Path, cause: io::Error) -> Self {
        Self::Disk { action, path: crate::path::shown(path.as_os_str().as_bytes()), cause }
    }
}
