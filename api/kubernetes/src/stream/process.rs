//! Connects the channels of a client with a process in a container.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::maybe_done;
use serde_json::{Value, json};
use skep_backend::engine::{Attached, TerminalSize};
use skep_control::remote::Terminal;
use skep_operations::stream_end::finish_input;
use skep_proto::model::engine::OutputStream;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use super::container::{Container, Process};

/// Channels of `exec` and `attach`, the same in every protocol.
pub const STDIN: u8 = 0;
pub const STDOUT: u8 = 1;
pub const STDERR: u8 = 2;
pub const RESULT: u8 = 3;
pub const RESIZE: u8 = 4;

/// Chunks buffered for a slow reader.
pub const QUEUE: usize = 16;

/// What a client sends.
#[derive(Debug, PartialEq, Eq)]
pub enum Input {
    Data(Vec<u8>),
    Close,
    /// (height, width) of the terminal, in characters.
    Resize(u16, u16),
}

impl Input {
    /// `{"Width": 80, "Height": 24}`.
    pub fn resize(data: &[u8]) -> Option<Self> {
        let size: Value = serde_json::from_slice(data).ok()?;
        let side = |key: &str| size[key].as_u64().and_then(|number| u16::try_from(number).ok());
        Some(Self::Resize(side("Height")?, side("Width")?))
    }
}

/// Runs until the process exits, or the client has left and its input is written. The last message is the exit status.
pub async fn run(process: Process, mut input: mpsc::Receiver<Input>, output: mpsc::Sender<(u8, Bytes)>) {
    let Process { container: Container { remote, node, .. }, terminal, attached, .. } = process;
    let Attached { input: writer, output: mut pieces, .. } = attached;
    let mut writer = writer.unwrap_or_else(|| Box::new(tokio::io::sink()));
    let feed = async {
        while let Some(input) = input.recv().await {
            // These fail if the process has just exited, or its node is lost. The output says which.
            match input {
                Input::Data(data) => drop(writer.write_all(&data).await.and(writer.flush().await)),
                Input::Close => drop(writer.shutdown().await),
                Input::Resize(height, width) => {
                    drop(remote.resize(node, &terminal, TerminalSize { height, width }).await)
                }
            }
        }
        let _ = writer.shutdown().await;
    };
    let mut feed = std::pin::pin!(maybe_done(feed));
    let copy = async {
        loop {
            let piece = match pieces.next().await {
                Some(Ok(piece)) => piece,
                Some(Err(error)) => return Some(Err(error)),
                None => return Some(Ok(())),
            };
            let channel = if piece.stream == OutputStream::Stdout { STDOUT } else { STDERR };
            output.send((channel, piece.bytes)).await.ok()?;
        }
    };
    let left = async {
        feed.as_mut().await;
        output.closed().await;
    };
    let copied = tokio::select! {
        copied = copy => copied,
        () = left => None,
    };
    let status = match (copied, &terminal) {
        (None, _) => return finish_input(feed, pieces).await,
        (Some(Err(error)), _) => failure(&format!("the output is incomplete: {error}")),
        (Some(Ok(())), Terminal::Container(_)) => result(0),
        (Some(Ok(())), Terminal::Exec(id)) => match remote.exit_code(node, id).await {
            Ok(Some(code)) => result(code),
            Ok(None) => failure("the stream has ended before the command"),
            Err(error) => failure(&format!("the command's exit code is not known: {error}")),
        },
    };
    // Fails when the client is gone.
    let _ = output.send((RESULT, Bytes::from(status.to_string()))).await;
}

/// Whether a message on the channel [`RESULT`] reports the exit code 0.
pub fn is_success(message: &[u8]) -> bool {
    serde_json::from_slice::<Value>(message).is_ok_and(|status| status == result(0))
}

/// How a process ended, as a `Status`: kubectl exits with its code.
fn result(code: i32) -> Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    json!({"metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]}})
}

/// kubectl prints the message, and exits with 1.
fn failure(message: &str) -> Value {
    json!({"metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500, "message": message,
        "details": {"causes": [{"message": message}]}})
}
