//! Output of processes in the form in which the daemon sends it: raw bytes of a terminal, or frames of two streams.

use std::os::fd::{AsFd, BorrowedFd};

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use http::{Response, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use skep_docker_json::stdcopy::{self, Kind};
use skep_proto::model::engine::OutputStream;
use tokio::fs::File;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::output::broken_pipe;

/// Separates standard output from standard error.
#[derive(Debug, Default)]
pub struct Demultiplexer {
    /// No frames: everything is standard output.
    raw: bool,
    buffer: BytesMut,
}

impl Demultiplexer {
    /// `raw` is for the output of a terminal.
    pub fn new(raw: bool) -> Self {
        Self { raw, buffer: BytesMut::new() }
    }

    /// Chooses by the content type of a response.
    pub fn of(response: &Response<Incoming>) -> Self {
        let kind = response.headers().get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok());
        Self::new(kind == Some("application/vnd.docker.raw-stream"))
    }

    /// Takes received bytes, and returns the complete frames.
    ///
    /// # Errors
    /// An error message that the daemon sends within the output, or an invalid frame.
    pub fn feed(&mut self, bytes: &[u8]) -> anyhow::Result<Vec<(OutputStream, Bytes)>> {
        if self.raw {
            return Ok(vec![(OutputStream::Stdout, Bytes::copy_from_slice(bytes))]);
        }
        self.buffer.extend_from_slice(bytes);
        let mut pieces = Vec::new();
        while let Some((kind, payload)) = stdcopy::take(&mut self.buffer)? {
            match kind {
                Kind::Output(stream) => pieces.push((stream, payload)),
                Kind::SystemError => bail!("{}", String::from_utf8_lossy(&payload).trim_end().to_owned()),
            }
        }
        Ok(pieces)
    }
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
        let mut streams = Demultiplexer::of(&response);
        let mut body = response.into_body();
        let (mut sinks, mut known) = (own()?, self.0);
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame?.into_data() else { continue };
            for (stream, bytes) in streams.feed(&data)? {
                let index = usize::from(stream == OutputStream::Stderr);
                let new = usize::try_from(known[index]).ok().and_then(|known| bytes.get(known..)).unwrap_or_default();
                known[index] = known[index].saturating_sub(bytes.len() as u64);
                if let Err(error) = sinks.write(stream, new).await {
                    return Ok(Err(error));
                }
                self.0[index] += new.len() as u64;
            }
        }
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_separated_however_they_arrive() {
        let mut wire = stdcopy::frame(Kind::Output(OutputStream::Stdout), b"out").to_vec();
        wire.extend(stdcopy::frame(Kind::Output(OutputStream::Stderr), b"err"));
        let mut streams = Demultiplexer::new(false);
        let pieces: Vec<_> = wire.chunks(3).flat_map(|c| streams.feed(c).unwrap()).collect();
        let expected = [(OutputStream::Stdout, Bytes::from("out")), (OutputStream::Stderr, Bytes::from("err"))];
        assert_eq!(pieces, expected);
    }

    #[test]
    fn an_error_message_within_the_output_becomes_an_error() {
        let wire = stdcopy::frame(Kind::SystemError, b"warning: incomplete log stream");
        let error = Demultiplexer::new(false).feed(&wire).unwrap_err();
        assert_eq!(error.to_string(), "warning: incomplete log stream");
    }

    #[test]
    fn output_of_a_terminal_is_unchanged() {
        let pieces = Demultiplexer::new(true).feed(b"\x01\x00bytes").unwrap();
        assert_eq!(pieces, [(OutputStream::Stdout, Bytes::from_static(b"\x01\x00bytes"))]);
    }
}
