//! Connects streams of chunks to the blocking code that reads archives.

use skep_archive::{ArchiveError, Upload, UploadReader, feed};

use super::error::ImageError;

/// Runs `work` on the blocking pool, with a reader of `upload`.
///
/// # Cancel safety
/// When the future is dropped, the reader's next read fails, so `work` ends soon after.
pub async fn with_reader<T: Send + 'static>(
    upload: Upload,
    work: impl FnOnce(UploadReader) -> Result<T, ImageError> + Send + 'static,
) -> Result<T, ImageError> {
    feed(upload, |reader| super::error::blocking(move || work(reader))).await
}

/// Wraps an error of the archive itself, as opposed to one of the node's storage or of the upload.
pub fn archive_error(context: &str, error: ArchiveError) -> ImageError {
    ImageError::Archive { context: context.to_owned(), source: error }
}
