//! Errors of the node's parts as errors of a build.

use skep_archive::ArchiveError;
use skep_backend::EngineError;
use skep_backend::build::{BuildError, BuildErrorKind as Kind};
use skep_engine::images::ImageError;
use skep_proto::chain;

pub fn invalid(text: impl ToString) -> BuildError {
    BuildError::new(Kind::Invalid, text.to_string())
}

pub fn image(error: ImageError) -> BuildError {
    let kind = match &error {
        error if error.is_disk_full() => Kind::Exhausted,
        ImageError::NotFound(_) | ImageError::NoManifest(_) => Kind::NotFound,
        ImageError::Unauthorized(_) | ImageError::AccessDenied(_) => Kind::Unauthorized,
        ImageError::Unsupported(_) => Kind::Unsupported,
        ImageError::Storage { .. } => Kind::Internal,
        ImageError::Registry(_) | ImageError::Refused(_) | ImageError::WrongDigest { .. } => Kind::Failed,
        ImageError::Archive { source, .. } => return archive_text(source, chain(&error)),
        _ => Kind::Invalid,
    };
    let is_unavailable = matches!(kind, Kind::NotFound | Kind::Unauthorized | Kind::Failed);
    BuildError { is_unavailable, ..BuildError::new(kind, chain(&error)) }
}

pub fn archive(error: &ArchiveError) -> BuildError {
    archive_text(error, chain(error))
}

fn archive_text(error: &ArchiveError, text: String) -> BuildError {
    let kind = match error {
        ArchiveError::TooLarge { .. } | ArchiveError::TooManyEntries { .. } => Kind::Exhausted,
        ArchiveError::Io(error) => return io("copying files", error),
        _ => Kind::Invalid,
    };
    BuildError::new(kind, text)
}

pub fn io(context: &str, error: &std::io::Error) -> BuildError {
    let kind = match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Kind::Exhausted,
        std::io::ErrorKind::NotFound => Kind::NotFound,
        _ => Kind::Internal,
    };
    BuildError::new(kind, format!("{context}: {error}"))
}

pub fn engine(error: &EngineError) -> BuildError {
    let kind = match error {
        EngineError::Invalid(_) | EngineError::Conflict(_) => Kind::Invalid,
        EngineError::Unsupported(_) => Kind::Unsupported,
        EngineError::NoSuchNetwork(_) => Kind::NotFound,
        EngineError::Internal { .. } => Kind::Internal,
        _ => Kind::Failed,
    };
    BuildError::new(kind, chain(error))
}
