//! Connects blocking code that writes an archive to the client that reads it.

use std::io::{self, Write};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use tokio::sync::mpsc;

use super::ArchiveError;

/// Bytes in one chunk.
const CHUNK: usize = 128 << 10;
/// Chunks between disk and client: a slow client slows down the disk.
const QUEUE: usize = 4;

/// An archive that is being written. An error ends it.
pub type Download = BoxStream<'static, io::Result<Bytes>>;

/// Runs `work` on the blocking pool; the result is what it writes.
///
/// # Cancel safety
/// When the stream is dropped, the next write fails.
pub fn produce(work: impl FnOnce(&mut dyn Write) -> Result<(), ArchiveError> + Send + 'static) -> Download {
    let (sender, chunks) = mpsc::channel(QUEUE);
    let writing = skep_io::task::spawn_blocking(move || {
        let mut writer = ChunkWriter { sender, filled: Vec::with_capacity(CHUNK) };
        if let Err(error) = work(&mut writer).and_then(|()| Ok(writer.flush()?)) {
            if !writer.sender.is_closed() {
                tracing::warn!(error = %skep_proto::chain(&error), "an archive is incomplete");
            }
            // A client that left does not read this either.
            let _ = writer.sender.blocking_send(Err(io::Error::other(error)));
        }
    });
    unfold((chunks, Some(writing)), |(mut chunks, writing)| async move {
        if let Some(chunk) = chunks.recv().await {
            return Some((chunk, (chunks, writing)));
        }
        // After a panic, the archive must not look complete.
        let panicked = writing?.await.err()?;
        Some((Err(io::Error::other(panicked)), (chunks, None)))
    })
    .boxed()
}

struct ChunkWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    filled: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let fitting = bytes.len().min(CHUNK - self.filled.len());
        self.filled.extend_from_slice(&bytes[..fitting]);
        if self.filled.len() == CHUNK {
            self.flush()?;
        }
        Ok(fitting)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.filled.is_empty() {
            return Ok(());
        }
        let full = std::mem::replace(&mut self.filled, Vec::with_capacity(CHUNK));
        self.sender.blocking_send(Ok(full.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn everything_that_is_written_arrives_before_the_error() {
        let download = produce(|out| {
            out.write_all(&[7; CHUNK + 1])?;
            out.flush()?;
            Err(ArchiveError::Truncated)
        });
        let chunks: Vec<_> = download.collect().await;
        let sizes: Vec<_> = chunks.iter().map(|chunk| chunk.as_ref().map_or(0, Bytes::len)).collect();
        assert_eq!(sizes, [CHUNK, 1, 0]);
        assert!(chunks[2].is_err());
    }
}
