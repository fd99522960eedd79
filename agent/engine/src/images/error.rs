//! Errors of image operations.

use std::fmt;
use std::io;
use std::path::Path;

use skep_archive::ArchiveError;
pub(crate) use skep_io::thread::blocking;
use skep_proto::digest::Digest;

/// Errors of image operations. Texts are Docker's where clients match them.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("{0}")]
    InvalidReference(#[from] skep_proto::reference::ReferenceError),
    /// An invalid argument: a `--change` line, a platform, credentials.
    #[error("{0}")]
    Invalid(String),
    #[error("No such image: {0}")]
    NotFound(String),
    #[error("multiple IDs found with provided prefix: {0}")]
    AmbiguousId(String),
    /// A container uses the image, or it has several names.
    #[error("{0}")]
    InUse(String),
    /// The registry does not have the manifest, or not for the requested platform.
    #[error("{0}")]
    NoManifest(String),
    /// The registry does not have the repository, or hides it from this client (`pull access denied for …`).
    #[error("{0}")]
    AccessDenied(String),
    #[error("{0}")]
    Unauthorized(String),
    /// A registry refuses a push or search, and would do so again.
    #[error("{0}")]
    Refused(String),
    /// The registry cannot be reached, or violates the protocol.
    #[error("{0}")]
    Registry(String),
    #[error("filesystem layer verification failed for digest {expected}: the content's digest is {found}")]
    WrongDigest { expected: Digest, found: Digest },
    /// An archive or layer cannot be read, or exceeds a limit.
    #[error("{context}")]
    Archive {
        /// What was being done, with the archive or layer.
        context: String,
        source: ArchiveError,
    },
    /// A manifest, index or configuration violates the OCI image-spec.
    #[error("{0}")]
    Malformed(String),
    #[error("{0} is not supported by skep yet")]
    Unsupported(String),
    /// Reading or writing the node's own files failed.
    #[error("{context}")]
    Storage {
        /// What was being done, like `write PATH`.
        context: String,
        source: StorageError,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Database(#[from] redb::Error),
    /// A record in the database cannot be parsed.
    #[error(transparent)]
    Record(#[from] serde_json::Error),
    #[error("the daemon is stopping")]
    Stopped,
}

impl StorageError {
    /// Unwraps an I/O error: a chain of sources skips what a transparent variant holds, and so loses its kind.
    pub fn into_cause(self) -> Box<dyn std::error::Error + Send + Sync> {
        match self {
            Self::Io(error) | Self::Database(redb::Error::Io(error)) => Box::new(error),
            other @ (Self::Database(_) | Self::Record(_) | Self::Stopped) => Box::new(other),
        }
    }
}

impl ImageError {
    /// An error of the file system while doing `verb` to `path`.
    pub(crate) fn io(verb: &str, path: &Path, source: io::Error) -> Self {
        Self::Storage { context: format!("{verb} {}", path.display()), source: source.into() }
    }

    /// An error of the database while doing `context`.
    pub(crate) fn database(context: impl fmt::Display, source: impl Into<redb::Error>) -> Self {
        Self::Storage { context: context.to_string(), source: StorageError::Database(source.into()) }
    }

    /// Whether a later attempt may succeed without any change.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Registry(_) | Self::WrongDigest { .. } | Self::Storage { .. } => true,
            Self::InvalidReference(_)
            | Self::Invalid(_)
            | Self::NotFound(_)
            | Self::AmbiguousId(_)
            | Self::InUse(_)
            | Self::NoManifest(_)
            | Self::AccessDenied(_)
            | Self::Unauthorized(_)
            | Self::Refused(_)
            | Self::Archive { .. }
            | Self::Malformed(_)
            | Self::Unsupported(_) => false,
        }
    }
}

impl From<tokio::task::JoinError> for ImageError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Storage { context: format!("work on an image was interrupted: {error}"), source: StorageError::Stopped }
    }
}
