//! Output of processes in the form in which the daemon sends it: raw bytes of a terminal, or frames of two streams.

use std::os::fd::{AsFd, BorrowedFd};

use anyhow::Context;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use http::{Response, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use skep_docker_json::stdcopy::{Decoder, Framing};
use skep_proto::model::engine::{Output, OutputStream};
use tokio::fs::File;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::output::broken_pipe;

/// The output in the body of a response, such as a log.
pub fn of_body(response: Response<Incoming>) -> Pieces {
    let kind = response.headers().get(header::CONTENT_TYPE);
    let framing = Framing::of_terminal(kind.is_some_and(|kind| kind == "application/vnd.docker.raw-stream"));
    decode(response.into_body().into_data_stream().map_err(std::io::Error::other), framing)
}

/// Ends with an error unless the output is complete.
pub type Pieces = BoxStream<'static, anyhow::Result<Output>>;

pub fn decode(chunks: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static, framing: Framing) -> Pieces {
    let pieces = stream::try_unfold((chunks.boxed(), Decoder::new(framing)), |(mut chunks, mut decoder)| async {
        loop {
            if let Some(piece) = decoder.take()? {
                return Ok(Some((piece, (chunks, decoder))));
            }
            if decoder.has_ended() {
                return Ok(None);
            }
            match chunks.try_next().await.context("the connection to the daemon was lost")? {
                Some(chunk) => decoder.feed(&chunk),
                None => return Ok(decoder.finish().map(|()| None)?),
            }
        }
    });
    pieces.boxed()
}

#[derive(Debug)]
pub struct Sinks<O, E> {
    pub out: O,
    pub err: E,
}

/// Standard output and standard error of this process, unbuffered.
///
/// # Errors
/// When a stream is closed.
pub fn own() -> anyhow::Result<Sinks<File, File>> {
    let copy = |stream: BorrowedFd<'_>| -> std::io::Result<File> {
        Ok(File::from_std(std::fs::File::from(stream.try_clone_to_owned()?)))
    };
    Ok(Sinks { out: copy(std::io::stdout().as_fd())?, err: copy(std::io::stderr().as_fd())? })
}

impl<O: AsyncWrite + Unpin, E: AsyncWrite + Unpin> Sinks<O, E> {
    /// Writes the body of a response, such as an archive, to standard output while it arrives.
    ///
    /// # Errors
    /// A lost connection, or a closed output.
    pub async fn copy_body(&mut self, response: Response<Incoming>) -> anyhow::Result<()> {
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.context("the daemon broke off")?.into_data() else { continue };
            self.out.write_all(&data).await.map_err(broken_pipe::mark)?;
        }
        Ok(self.out.flush().await.map_err(broken_pipe::mark)?)
    }

    /// Writes to a stream, and flushes it.
    ///
    /// # Errors
    /// When the stream is closed.
    pub async fn write(&mut self, stream: OutputStream, bytes: &[u8]) -> std::io::Result<()> {
        let written = match stream {
            OutputStream::Stdout => write(&mut self.out, bytes).await,
            OutputStream::Stderr => write(&mut self.err, bytes).await,
        };
        written.map_err(broken_pipe::mark)
    }
}

async fn write(sink: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<()> {
    sink.write_all(bytes).await?;
    sink.flush().await
}

/// Prints the body of a response, such as a log, while it arrives.
///
/// # Errors
/// An error message of the daemon, a lost connection, or a closed output.
pub async fn print(response: Response<Incoming>) -> anyhow::Result<()> {
    Ok(Printed::default().resume(response).await??)
}

/// How many bytes of standard output and of standard error are printed.
#[derive(Debug, Default)]
pub struct Printed([u64; 2]);

impl Printed {
    /// Prints the rest of a body that begins as the earlier ones did. The inner error is that of our own output.
    ///
    /// # Errors
    /// An error message of the daemon, or a lost connection.
    pub async fn resume(&mut self, response: Response<Incoming>) -> anyhow::Result<std::io::Result<()>> {
        let mut pieces = of_body(response);
        let mut sinks = own()?;
        let mut known = self.0;
        while let Some(Output { stream, bytes }) = pieces.try_next().await? {
            let index = usize::from(stream == OutputStream::Stderr);
            let new = usize::try_from(known[index]).ok().and_then(|known| bytes.get(known..)).unwrap_or_default();
            known[index] = known[index].saturating_sub(bytes.len() as u64);
            if let Err(error) = sinks.write(stream, new).await {
                return Ok(Err(error));
            }
            self.0[index] += new.len() as u64;
        }
        Ok(Ok(()))
    }
}
