//! Connects streams of chunks to the blocking code that reads and writes archives.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use skep_archive::{ArchiveError, Upload, UploadReader, feed};
use tokio::sync::mpsc;

use super::error::ImageError;

/// Chunks buffered between client and disk: a slow client slows down the disk.
const QUEUE: usize = 16;

/// Bytes of a chunk that is written.
const CHUNK: usize = 256 * 1024;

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

/// Runs `work` on the blocking pool, and returns what it writes. A slow reader slows `work` down; once the reader is
/// gone, the next write fails.
pub fn written_by(
    work: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> BoxStream<'static, io::Result<Bytes>> {
    let (sender, mut chunks) = mpsc::channel(QUEUE);
    skep_io::task::spawn_blocking(move || {
        let mut writer = BufWriter::with_capacity(CHUNK, ChunkWriter(sender.clone()));
        if let Err(error) = work(&mut writer).and_then(|()| writer.flush()) {
            // Fails if the reader is gone.
            let _ = sender.blocking_send(Err(error));
        }
    });
    futures_util::stream::poll_fn(move |context| chunks.poll_recv(context)).boxed()
}

/// The writing side: blocks until there is room for the next chunk.
struct ChunkWriter(mpsc::Sender<io::Result<Bytes>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Wraps an error of the archive itself, as opposed to one of the node's storage or of the upload.
pub fn archive_error(context: &str, error: ArchiveError) -> ImageError {
    ImageError::Archive { context: context.to_owned(), source: error }
}
