//! Channels in a WebSocket: the first byte of each message is the channel's number.

use axum::body::{Body, Bytes};
use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message};

use super::container::Process;
use super::process::{self, Input, QUEUE, RESIZE, RESULT, STDIN};

pub type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Since v5: the client closes the channel whose number follows.
const CLOSE: u8 = 255;

pub fn message(channel: u8, data: &[u8]) -> Message {
    Message::Binary([&[channel][..], data].concat().into())
}

/// Sends a body, and closes the socket.
pub async fn send_all(mut socket: Socket, body: Body) {
    let mut chunks = body.into_data_stream();
    loop {
        tokio::select! {
        chunk = chunks.next() => match chunk {
        Some(Ok(chunk)) if socket.send(Message::Binary(chunk.clone())).await.is_ok() => {}
        _ => break,
        },
        received = socket.next() => if !matches!(received, Some(Ok(message)) if !message.is_close()) {
        break;
        },
        }
    }
    let _ = socket.close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })).await;
}

/// Connects a process. A client without `has_status` takes anything on the channel of the result for a failure.
pub async fn run(mut socket: Socket, process: Process, has_status: bool) {
    let is_sent = |channel: u8, data: &[u8]| has_status || channel != RESULT || !process::is_success(data);
    let (sender, input) = mpsc::channel(QUEUE);
    let (output, mut outgoing) = mpsc::channel::<(u8, Bytes)>(QUEUE);
    let mut running = std::pin::pin!(process::run(process, input, output));
    let mut is_running = true;
    loop {
        tokio::select! {
            () = running.as_mut(), if is_running => is_running = false,
            received = socket.next() => {
                let input = match received {
                    Some(Ok(Message::Binary(data))) => match data.split_first() {
                        Some((&STDIN, data)) => Some(Input::Data(data.to_vec())),
                        Some((&RESIZE, data)) => Input::resize(data),
                        Some((&CLOSE, [STDIN])) => Some(Input::Close),
                        _ => None,
                    },
                    Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                    Some(Ok(_)) => None,
                };
                // While the process does not read, its output is still sent.
                if let Some(input) = input {
                    let mut sending = std::pin::pin!(sender.send(input));
                    loop {
                        tokio::select! {
                            _ = sending.as_mut() => break,
                            () = running.as_mut(), if is_running => is_running = false,
                            Some((channel, data)) = outgoing.recv() => {
                                if is_sent(channel, &data) && socket.send(message(channel, &data)).await.is_err() {
                                    return;
                                }
                            }
                        }
                    }
                }
            }
            sent = outgoing.recv() => match sent {
                Some((channel, data)) => if is_sent(channel, &data) && socket.send(message(channel, &data)).await.is_err() {
                    return;
                },
                None => {
                    // The last message carries the result, but the client also expects a close frame.
                    let end = CloseFrame { code: CloseCode::Normal, reason: "".into() };
                    let _ = socket.close(Some(end)).await;
                    return;
                }
            },
        }
    }
}

/// Tunnels another connection's bytes in messages, split at arbitrary boundaries.
pub async fn tunnel(socket: Socket, far: DuplexStream) {
    let (mut sink, mut messages) = socket.split();
    let (mut reader, mut writer) = tokio::io::split(far);
    let inwards = async {
        while let Some(Ok(message)) = messages.next().await {
            if let Message::Binary(data) = message
                && writer.write_all(&data).await.is_err()
            {
                break;
            }
        }
        let _ = writer.shutdown().await;
    };
    let outwards = async {
        let mut buffer = vec![0; 1 << 15];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            if sink.send(Message::Binary(buffer[..length].to_vec().into())).await.is_err() {
                break;
            }
        }
        let _ = sink.close().await;
    };
    tokio::join!(inwards, outwards);
}
