//! Connects a stream of chunks to the blocking code that reads an archive.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;

/// Chunks buffered between client and disk: a slow disk slows down the client.
const QUEUE: usize = 16;

pub type Upload = BoxStream<'static, io::Result<Bytes>>;

/// The reading side: blocks until the next chunk arrives.
#[derive(Debug)]
pub struct UploadReader {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    current: Bytes,
}

impl Read for UploadReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk?,
                None => return Ok(0),
            }
        }
        let n = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..n]);
        Ok(n)
    }
}

/// Runs the future of `begin` while `upload` is passed to its reader.
pub async fn feed<F: Future>(mut upload: Upload, begin: impl FnOnce(UploadReader) -> F) -> F::Output {
    let (sender, chunks) = mpsc::channel(QUEUE);
    let mut work = std::pin::pin!(begin(UploadReader { chunks, current: Bytes::new() }));
    let feed = async {
        while let Some(chunk) = upload.next().await {
            if sender.send(chunk).await.is_err() {
                // The reader is done, or has failed; the result of `work` shows which.
                break;
            }
        }
        drop(sender);
    };
    tokio::select! {
        biased;
        result = &mut work => result,
        () = feed => work.await,
    }
}
