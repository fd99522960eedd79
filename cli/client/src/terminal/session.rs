//! Connects this process to one of a container: input, output, the size of the terminal, and the detach keys.

use std::future::pending;

use anyhow::Context;
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::Method;
use skep_docker_json::detach::Detach;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::client::output::{Pieces, Sinks, own};
use crate::client::{Client, Hijacked};

#[derive(Debug, Clone)]
pub struct Session<'a> {
    /// Whether the process has a terminal.
    pub tty: bool,
    /// Whether to forward standard input.
    pub stdin: bool,
    /// In Docker's notation; empty for the default keys.
    pub detach_keys: &'a str,
    /// Path in the API that takes the size of the terminal: `/containers/ID` or `/exec/ID`.
    pub object: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The process closed its output.
    Output,
    /// The user pressed the detach keys; the process continues.
    Detached,
}

impl Session<'_> {
    /// Copies input and output until the output ends or the user detaches. With a terminal, it is in raw mode
    /// meanwhile.
    ///
    /// # Errors
    /// When the connection breaks, or the output is closed.
    pub async fn run(&self, client: &Client, connection: Hijacked) -> anyhow::Result<End> {
        let detach = if self.tty && self.stdin { Detach::parse(self.detach_keys)? } else { Detach::never() };
        let raw = if self.tty && self.stdin { super::RawMode::enter()? } else { None };
        let input = self.stdin.then(super::input);
        let resizes = async { if self.tty { self.follow_size(client).await } else { pending().await } };
        let (pieces, writer) = connection.split(self.tty);
        let end = tokio::select! {
            end = copy(pieces, writer, input, own()?, detach) => end,
            error = resizes => Err(error),
        };
        drop(raw);
        end
    }

    /// Sends the size of the terminal, and each change of it. Returns only when signals cannot be received.
    async fn follow_size(&self, client: &Client) -> anyhow::Error {
        let mut changes: Signal = match signal(SignalKind::window_change()) {
            Ok(changes) => changes,
            Err(error) => return anyhow::Error::from(error).context("watching the size of the terminal"),
        };
        loop {
            self.send_size(client).await;
            if changes.recv().await.is_none() {
                pending::<()>().await;
            }
        }
    }

    /// Errors are ignored: a process that has ended, or has not started, has no terminal.
    async fn send_size(&self, client: &Client) {
        if let Some(super::Size { rows: height, columns: width }) = super::size() {
            let path = format!("{}/resize?h={height}&w={width}", self.object);
            let _ = client.call(Method::POST, &path, None).await;
        }
    }
}

/// Copies between the connection and this process. At the end of the input only that direction is closed.
async fn copy<O: AsyncWrite + Unpin, E: AsyncWrite + Unpin>(
    mut pieces: Pieces,
    mut writer: impl AsyncWrite + Unpin,
    input: Option<mpsc::Receiver<std::io::Result<Bytes>>>,
    mut sinks: Sinks<O, E>,
    mut detach: Detach,
) -> anyhow::Result<End> {
    let from_process = async {
        while let Some(piece) = pieces.try_next().await? {
            sinks.write(piece.stream, &piece.bytes).await.context("writing the output of the process")?;
        }
        Ok(End::Output)
    };
    let to_process = async {
        let Some(mut input) = input else { return pending().await };
        while let Some(bytes) = input.recv().await {
            let (bytes, detached) = detach.feed(&bytes.context("reading standard input")?);
            let sent = writer.write_all(&bytes).await.is_ok() && writer.flush().await.is_ok();
            if detached {
                return Ok(End::Detached);
            }
            // A process that has closed its input may still write.
            if !sent {
                return pending().await;
            }
        }
        let _ = writer.shutdown().await;
        pending().await
    };
    tokio::select! {
        end = from_process => end,
        end = to_process => end,
    }
}

#[cfg(test)]
mod tests {
    use skep_docker_json::stdcopy::Framing;
    use tokio::io::AsyncReadExt;
    use tokio_util::io::ReaderStream;

    use super::*;
    use crate::client::output::decode;

    fn sinks() -> Sinks<Vec<u8>, Vec<u8>> {
        Sinks { out: Vec::new(), err: Vec::new() }
    }

    #[tokio::test]
    async fn the_detach_keys_end_the_session_and_are_not_sent() {
        let (near, mut far) = tokio::io::duplex(64);
        let (reader, writer) = tokio::io::split(near);
        let (send, receive) = mpsc::channel(1);
        send.send(Ok(Bytes::from_static(b"ls\x10\x11"))).await.unwrap();
        let end = copy(
            decode(ReaderStream::new(reader), Framing::Raw),
            writer,
            Some(receive),
            sinks(),
            Detach::parse("").unwrap(),
        )
        .await
        .unwrap();
        assert_eq!(end, End::Detached);
        let mut seen = Vec::new();
        far.read_to_end(&mut seen).await.unwrap();
        assert_eq!(seen, b"ls");
    }

    #[tokio::test]
    async fn the_end_of_the_input_is_forwarded_and_output_continues() {
        let (near, mut far) = tokio::io::duplex(64);
        let (reader, writer) = tokio::io::split(near);
        let (send, receive) = mpsc::channel(1);
        send.send(Ok(Bytes::from_static(b"in"))).await.unwrap();
        drop(send);
        let mut sinks = sinks();
        let shown = Sinks { out: &mut sinks.out, err: &mut sinks.err };
        let process = async {
            let mut seen = Vec::new();
            far.read_to_end(&mut seen).await.unwrap();
            far.write_all(&seen).await.unwrap();
            drop(far);
        };
        let (end, ()) = tokio::join!(
            copy(decode(ReaderStream::new(reader), Framing::Raw), writer, Some(receive), shown, Detach::never()),
            process
        );
        assert_eq!((end.unwrap(), sinks.out), (End::Output, b"in".to_vec()));
    }
}
