//! Connects the channels of a client with a process in a container.

use bytes::{Bytes, BytesMut};
use http::Method;
use serde_json::{Value, json};
use skep_docker_json::stdcopy::{self, Kind};
use skep_proto::model::engine::OutputStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::engine::{self, Process};

/// Channels of `exec` and `attach`, the same in every protocol.
pub const STDIN: u8 = 0;
pub const STDOUT: u8 = 1;
pub const STDERR: u8 = 2;
pub const RESULT: u8 = 3;
pub const RESIZE: u8 = 4;

/// Chunks buffered for a slow reader.
pub const QUEUE: usize = 16;
/// Bytes of one read.
const READ: usize = 32 << 10;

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
    let Process { container, exec, is_tty, connection, .. } = process;
    let (mut reader, mut writer) = tokio::io::split(connection);
    let (of, session) = (container.clone(), exec.clone());
    let feed = async move {
        while let Some(input) = input.recv().await {
            match input {
                Input::Data(data) if writer.write_all(&data).await.is_ok() && writer.flush().await.is_ok() => {}
                Input::Data(_) => break,
                Input::Close => drop(writer.shutdown().await),
                Input::Resize(height, width) => {
                    let target =
                        session.as_ref().map_or_else(|| format!("/containers/{}", of.id), |id| format!("/exec/{id}"));
                    let path = format!("{target}/resize?h={height}&w={width}");
                    // Resizing fails if the process has just exited.
                    let _ = of.send(Method::POST, &path, None).await;
                }
            }
        }
        // The client may still read.
        std::future::pending::<()>().await;
    };
    let copy = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(READ);
            if !matches!(reader.read_buf(&mut buffer).await, Ok(1..)) {
                return true;
            }
            if is_tty {
                if output.send((STDOUT, buffer.split().freeze())).await.is_err() {
                    return false;
                }
                continue;
            }
            while let Ok(Some((kind, payload))) = stdcopy::take(&mut buffer) {
                let channel = if kind == Kind::Output(OutputStream::Stdout) { STDOUT } else { STDERR };
                if output.send((channel, payload)).await.is_err() {
                    return false;
                }
            }
        }
    };
    let is_over = tokio::select! {
        is_over = copy => is_over,
        () = feed => false,
        () = output.closed() => false,
    };
    if !is_over {
        return;
    }
    let code = match exec {
        Some(id) => match container.send(Method::GET, &format!("/exec/{id}/json"), None).await {
            Ok(response) => engine::read(response).await["ExitCode"].as_i64().unwrap_or(0),
            Err(_) => 137,
        },
        None => 0,
    };
    // Fails when the client is gone.
    let _ = output.send((RESULT, Bytes::from(result(code).to_string()))).await;
}

/// How a process ended, as a `Status`: kubectl exits with its code.
fn result(code: i64) -> Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    json!({"metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]}})
}
