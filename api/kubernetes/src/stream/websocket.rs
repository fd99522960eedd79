//! Channels in a WebSocket: the first byte of each message is the channel's number.

use std::future::ready;

use axum::body::{Body, Bytes};
use futures_util::{Sink, SinkExt, Stream, StreamExt, stream};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use skep_operations::stream_end::Linger;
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
pub async fn send_all(socket: Socket, body: Body) {
    let messages = body.into_data_stream().map(|chunk| chunk.map_or_else(|_| close(CloseCode::Error), Message::Binary));
    exchange(socket, messages, futures_util::sink::drain()).await;
}

/// Connects a process. A client without `has_status` takes anything on the channel of the result for a failure.
pub async fn run(socket: Socket, process: Process, has_status: bool) {
    let (sender, input) = mpsc::channel(QUEUE);
    let (output, mut outgoing) = mpsc::channel::<(u8, Bytes)>(QUEUE);
    let messages = stream::poll_fn(move |context| outgoing.poll_recv(context))
        .filter(move |(channel, data)| ready(has_status || *channel != RESULT || !process::is_success(data)))
        .map(|(channel, data)| message(channel, &data));
    let received = futures_util::sink::unfold(sender, |sender, data: Bytes| async move {
        let input = match data.split_first() {
            Some((&STDIN, data)) => Some(Input::Data(data.to_vec())),
            Some((&RESIZE, data)) => Input::resize(data),
            Some((&CLOSE, [STDIN])) => Some(Input::Close),
            _ => None,
        };
        if let Some(input) = input {
            // Fails when the process has ended.
            let _ = sender.send(input).await;
        }
        Ok(sender)
    });
    tokio::join!(process::run(process, input, output), exchange(socket, messages, received));
}

/// Sends `messages` and a close frame, and passes the client's messages to `received` until it closes too. Neither
/// direction waits for the other.
pub async fn exchange(socket: Socket, messages: impl Stream<Item = Message>, received: impl Sink<Bytes, Error = !>) {
    let (mut to_client, mut from_client) = socket.split();
    let linger = Linger::default();
    let sending = async {
        // Fails when the client is gone. What it has sent is still read.
        let _ = messages.chain(stream::iter([close(CloseCode::Normal)])).map(Ok).forward(&mut to_client).await;
        linger.begin();
        std::future::pending().await
    };
    let receiving = async {
        let mut received = std::pin::pin!(received);
        while let Some(Some(Ok(message))) = linger.limit(from_client.next()).await {
            // Python's client sends a string as text.
            if message.is_binary() || message.is_text() {
                let Ok(()) = received.send(message.into_data()).await;
            }
        }
    };
    tokio::select! {
        () = sending => {}
        () = receiving => {}
    }
}

fn close(code: CloseCode) -> Message {
    Message::Close(Some(CloseFrame { code, reason: "".into() }))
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
