//! Streams of a process between a client and the container's shim.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use skep_proto::model::engine::{Output, OutputStream};
use skep_shim::protocol::{Answer, Attach, CloseStdin, ExitRecord, Op, Stdin};
use tokio::io::{AsyncReadExt, AsyncWrite, DuplexStream};
use tokio::sync::mpsc;

use super::shim::{Connection, Reader, Writer};

/// Messages of output buffered for a client before its shim has to wait.
const PIECES: usize = 16;
/// Bytes of input buffered for the shim.
const INPUT: usize = 64 * 1024;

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
    /// Output until the process ends. If any of it is missing, the last item is an error.
    pub output: BoxStream<'static, io::Result<Output>>,
}

/// The daemon's side of [`Attached`].
pub struct ClientStreams {
    wanted: StreamSelection,
    /// See [`Attach::is_owner`].
    is_owner: bool,
    output: mpsc::Sender<Output>,
    input: Option<DuplexStream>,
    /// Set from the connection to the shim until its last output, so that no other end looks complete.
    is_unfinished: Arc<AtomicBool>,
}

impl ClientStreams {
    pub fn is_abandoned(&self) -> bool {
        self.output.is_closed()
    }

    /// The request that connects this client to the container's first process.
    pub fn attach(&self) -> Op {
        let StreamSelection { stdin, stdout, stderr } = self.wanted;
        Op::Attach(Attach { stdin, stdout, stderr, is_owner: self.is_owner })
    }
}

/// Creates both sides of a client's streams.
pub fn pair(wanted: StreamSelection, tty: bool, is_owner: bool) -> (Attached, ClientStreams) {
    let (output, mut pieces) = mpsc::channel(PIECES);
    let (theirs, ours) = tokio::io::duplex(INPUT);
    let input = wanted.stdin.then_some(theirs).map(|i| Box::new(i) as Box<dyn AsyncWrite + Send + Unpin>);
    let client =
        ClientStreams { wanted, is_owner, output, input: wanted.stdin.then_some(ours), is_unfinished: Arc::default() };
    let is_unfinished = Arc::clone(&client.is_unfinished);
    let stream = futures_util::stream::poll_fn(move |context| {
        pieces.poll_recv(context).map(|piece| match piece {
            Some(piece) => Some(Ok(piece)),
            None => is_unfinished.swap(false, Ordering::SeqCst).then(|| Err(dropped(is_owner))),
        })
    });
    (Attached { tty, input, output: stream.boxed() }, client)
}

fn dropped(is_owner: bool) -> io::Error {
    io::Error::other(if is_owner {
        "the container's shim has died, or is of an earlier release that drops slow readers: restart the container"
    } else {
        "the container's shim has died, or this client attached after the start and has read too slowly: read the log"
    })
}

/// Copies data in both directions until the process ends, or the client has disconnected and its input is sent. `ended`
/// is called with the exit code before the client sees the end of its streams.
pub async fn pump(connection: Connection, client: ClientStreams, ended: impl FnOnce(i32)) {
    // The write half stays open: the shim takes its end for a disconnected client.
    let Connection { reader, mut writer } = connection;
    let ClientStreams { output, input, wanted, is_unfinished, .. } = client;
    is_unfinished.store(true, Ordering::SeqCst);
    let left = async {
        if let Some(input) = input {
            send_input(&mut writer, input).await;
        }
        output.closed().await;
    };
    let exit = tokio::select! {
        exit = receive(reader, &output, wanted) => exit,
        () = left => None,
    };
    if let Some(exit) = exit {
        ended(exit.code);
        is_unfinished.store(false, Ordering::SeqCst);
    }
}

async fn send_input(writer: &mut Writer, mut input: DuplexStream) {
    loop {
        let mut bytes = Vec::with_capacity(INPUT);
        let is_last = !matches!(input.read_buf(&mut bytes).await, Ok(1..));
        let op = if is_last { Op::CloseStdin(CloseStdin {}) } else { Op::Stdin(Stdin { bytes }) };
        // The other direction reports a shim that is gone.
        if writer.send(op).await.is_err() || is_last {
            return;
        }
    }
}

/// Returns `None` if the connection ends before the process.
async fn receive(mut reader: Reader, output: &mpsc::Sender<Output>, wanted: StreamSelection) -> Option<ExitRecord> {
    while let Ok(Some(answer)) = reader.next().await {
        if let Answer::Output(piece) = answer {
            let (stream, is_wanted) = if piece.stderr {
                (OutputStream::Stderr, wanted.stderr)
            } else {
                (OutputStream::Stdout, wanted.stdout)
            };
            if is_wanted {
                // Output for a client that has left is discarded, so that the process can read the rest of its input.
                let _ = output.send(Output { stream, bytes: piece.bytes }).await;
            }
        } else if let Answer::Exited(exited) = answer {
            return exited.exit;
        }
    }
    None
}
