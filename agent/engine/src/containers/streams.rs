//! Streams of a process between a client and the container's shim.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use skep_proto::model::engine::{Output, OutputStream};
use skep_shim::protocol::{Answer, CloseStdin, ExitRecord, Op, Stdin};
use tokio::io::{AsyncReadExt, AsyncWrite, DuplexStream};
use tokio::sync::mpsc;

use super::shim::{Connection, Reader, Writer};

/// Messages of output buffered for a client before its shim has to wait.
const PIECES: usize = 16;
/// Bytes of input buffered for the shim.
const INPUT: usize = 16 * 1024;

/// The streams that a client attaches to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StreamSelection {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

/// A client's side of a process's streams.
pub struct Attached {
    /// With a terminal, standard output and error are one stream.
    pub tty: bool,
    /// Standard input, closed on drop. `None` if it was not requested.
    pub input: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Output until the process ends.
    pub output: BoxStream<'static, io::Result<Output>>,
}

/// The daemon's side of [`Attached`].
pub struct ClientStreams {
    pub wanted: StreamSelection,
    output: mpsc::Sender<io::Result<Output>>,
    input: Option<DuplexStream>,
}

impl ClientStreams {
    pub fn is_abandoned(&self) -> bool {
        self.output.is_closed()
    }
}

/// Creates both sides of a client's streams.
pub fn pair(wanted: StreamSelection, tty: bool) -> (Attached, ClientStreams) {
    let (output, pieces) = mpsc::channel(PIECES);
    let (theirs, ours) = tokio::io::duplex(INPUT);
    let input = wanted.stdin.then_some(theirs).map(|i| Box::new(i) as Box<dyn AsyncWrite + Send + Unpin>);
    let stream = futures_util::stream::unfold(pieces, |mut pieces| async { pieces.recv().await.map(|p| (p, pieces)) });
    let client = ClientStreams { wanted, output, input: wanted.stdin.then_some(ours) };
    (Attached { tty, input, output: stream.boxed() }, client)
}

/// Copies data in both directions until the process ends or the client disconnects. `ended` is called with the exit
/// code before the client sees the end of its streams.
pub async fn pump(connection: Connection, client: ClientStreams, ended: impl FnOnce(i32)) {
    let Connection { reader, writer } = connection;
    let ClientStreams { output, input, wanted } = client;
    let sends = skep_io::task::spawn(send_input(writer, input));
    if let Some(exit) = receive(reader, &output, wanted).await {
        ended(exit.code);
    }
    sends.abort();
}

/// Sends the client's input. Keeps the write half of the connection open until the task is aborted: the
/// shim takes its end for a disconnected client.
async fn send_input(mut writer: Writer, input: Option<DuplexStream>) {
    if let Some(mut input) = input {
        let mut buffer = vec![0; INPUT];
        loop {
            let op = match input.read(&mut buffer).await {
                Ok(0) | Err(_) => Op::CloseStdin(CloseStdin {}),
                Ok(len) => Op::Stdin(Stdin { bytes: buffer[..len].to_vec() }),
            };
            let last = matches!(op, Op::CloseStdin(_));
            if writer.send(op).await.is_err() || last {
                break;
            }
        }
    }
    // Until aborted.
    let _keep = writer;
    std::future::pending::<()>().await;
}

async fn receive(
    mut reader: Reader,
    output: &mpsc::Sender<io::Result<Output>>,
    wanted: StreamSelection,
) -> Option<ExitRecord> {
    loop {
        let answer = tokio::select! {
            answer = reader.next() => answer,
            () = output.closed(), if wanted.stdout || wanted.stderr => return None,
        };
        match answer {
            Ok(Some(Answer::Output(piece))) => {
                let stream = if piece.stderr { OutputStream::Stderr } else { OutputStream::Stdout };
                // Fails if the client disconnected, which the `select!` above handles.
                let _ = output.send(Ok(Output { stream, bytes: Bytes::from(piece.bytes) })).await;
            }
            Ok(Some(Answer::Exited(exited))) => return exited.exit,
            Ok(Some(_)) => {}
            Ok(None) => {
                let text = "the container's shim dropped this client, which had not read any output for a second";
                let _ = output.send(Err(io::Error::new(io::ErrorKind::ConnectionAborted, text))).await;
                return None;
            }
            Err(e) => {
                let _ = output.send(Err(io::Error::other(e))).await;
                return None;
            }
        }
    }
}
