//! Connects the channels of a client with a process in a container.

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::{Value, json};
use skep_backend::engine::{Attached, TerminalSize};
use skep_backend::remote::Terminal;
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

/// Runs until the process exits or the client disconnects. The last message is the exit status.
pub async fn run(process: Process, mut input: mpsc::Receiver<Input>, output: mpsc::Sender<(u8, Bytes)>) {
    let Process { container: Container { remote, node, .. }, terminal, attached, .. } = process;
    let Attached { input: writer, output: mut pieces, .. } = attached;
    let mut writer = writer.unwrap_or_else(|| Box::new(tokio::io::sink()));
    let feed = async {
        while let Some(input) = input.recv().await {
            match input {
                Input::Data(data) if writer.write_all(&data).await.is_ok() && writer.flush().await.is_ok() => {}
                Input::Data(_) => break,
                Input::Close => drop(writer.shutdown().await),
                // Resizing fails if the process has just exited.
                Input::Resize(height, width) => {
                    drop(remote.resize(node, &terminal, TerminalSize { height, width }).await)
                }
            }
        }
        // The client may still read.
        std::future::pending::<()>().await;
    };
    let copy = async {
        while let Some(Ok(piece)) = pieces.next().await {
            let channel = if piece.stream == OutputStream::Stdout { STDOUT } else { STDERR };
            if output.send((channel, piece.bytes)).await.is_err() {
                return false;
            }
        }
        true
    };
    let is_over = tokio::select! {
        is_over = copy => is_over,
        () = feed => false,
        () = output.closed() => false,
    };
    if !is_over {
        return;
    }
    let code = match &terminal {
        Terminal::Exec(id) => remote.exit_code(node, id).await.map_or(137, Option::unwrap_or_default),
        Terminal::Container(_) => 0,
    };
    // Fails when the client is gone.
    let _ = output.send((RESULT, Bytes::from(result(code).to_string()))).await;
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
