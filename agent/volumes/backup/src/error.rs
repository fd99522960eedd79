use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use skep_mirror::tree;

/// Characters of another program's text in a message.
const MAX_FOREIGN: usize = 600;

/// Each message is complete, contains no secret, and is escaped for a terminal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("cannot reach the backup target: {cause}; check its address, and that its server is running")]
    Unreachable { cause: String },
    #[error(
        "the backup target denied access ({answer}): unless that names another cause, check its access key, its secret \
         key and their permissions"
    )]
    Denied { answer: String },
    #[error("bucket {bucket} does not exist: create it, or correct the URL of the backup target")]
    NoBucket { bucket: String },
    #[error("the backup target refused a request: {reason}")]
    Refused { reason: String },
    #[error("invalid {what}: {reason}")]
    Invalid { what: String, reason: String },
    #[error(
        "the recovery password does not open repository {repository}: give the password with which it was created, or \
         choose another place for new backups"
    )]
    WrongKey { repository: String },
    #[error("the backup target has no repository {repository}: check the name, and that a backup was made")]
    NoRepository { repository: String },
    #[error("the backup target has lost its repository cluster: mount the target's disk, or add the target again")]
    Emptied,
    #[error("repository {repository} has no backup {backup}: list its backups and choose one of them")]
    NoBackup { repository: String, backup: String },
    #[error(
        "repository {repository} is damaged: {reason}; other backups may be intact, and a new backup stores damaged \
         data again and rebuilds the index"
    )]
    Damaged { repository: String, reason: String },
    #[error(
        "repository {repository} is locked by {holder}: try again when that has ended; the lock of a program that was \
         killed expires within 30 minutes"
    )]
    Locked { repository: String, holder: String, is_by_skep: bool },
    #[error("the lock on repository {repository} was removed or has expired, so nothing more was deleted: try again")]
    LockLost { repository: String },
    #[error("the backup target did not return {file} as it was written: check its server and its disks")]
    NotStored { file: String },
    #[error("{path} changed during the backup: stop whatever still writes to it")]
    Changed { path: String },
    #[error("cannot back up {path}: {reason}")]
    Unsupported { path: String, reason: String },
    #[error("cannot {action} {path}: {cause}")]
    Disk { action: String, path: String, cause: String },
    #[error("no space is left for {path}: free some on its disk, or remove backups; their data is deleted a day later")]
    Full { path: String },
    #[error("the restore does not fit on the disk of {path} beside the running services: free some space there")]
    NoRoom { path: String },
    #[error("the connection to the other node failed: {cause}; check that the node is running")]
    Connection { cause: String },
    #[error("the other node sent invalid data: {reason}")]
    Protocol { reason: String },
    #[error("the backup process failed: {cause}")]
    Worker { cause: String },
}

/// The error that ends a job. Later ones, of other threads, are its consequences.
#[derive(Debug, Default)]
pub(crate) struct FirstError(OnceLock<Error>);

impl Error {
    /// Whether a folder that had to stay as it was has changed.
    pub fn is_changed(&self) -> bool {
        matches!(self, Self::Changed { .. })
    }

    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }

    /// `path` is escaped already.
    pub(crate) fn disk(action: &str, path: String, cause: impl Into<io::Error>) -> Self {
        let cause = cause.into();
        match cause.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { path },
            _ => Self::Disk { action: action.into(), path, cause: cause.to_string() },
        }
    }

    pub(crate) fn invalid(what: &str, reason: impl Into<String>) -> Self {
        Self::Invalid { what: what.into(), reason: reason.into() }
    }

    pub(crate) fn worker(cause: impl ToString) -> Self {
        Self::Worker { cause: printable(&cause.to_string()) }
    }
}

impl From<skep_mirror::Error> for Error {
    fn from(error: skep_mirror::Error) -> Self {
        match error {
            skep_mirror::Error::Changed { path } => Self::Changed { path },
            skep_mirror::Error::Disk { action, path, cause } => Self::disk(action, path, cause),
            skep_mirror::Error::Unsupported { path, reason } => Self::Unsupported { path, reason: reason.into() },
            // The others concern the streams of a copy.
            other => Self::worker(other),
        }
    }
}

impl FirstError {
    /// Returns the first error, which may be another one.
    pub fn set(&self, error: Error) -> Error {
        self.0.get_or_init(|| error).clone()
    }

    pub fn check(&self) -> Result<(), Error> {
        self.0.get().cloned().map_or(Ok(()), Err)
    }
}

pub(crate) fn shown(path: &Path) -> String {
    tree::shown(path.as_os_str().as_bytes())
}

/// Shortens text that another program wrote, and replaces its control characters.
pub(crate) fn printable(text: &str) -> String {
    text.trim().chars().take(MAX_FOREIGN).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
