//! `port-forward`: connections to ports of a container.

use std::collections::HashMap;

use axum::body::Bytes;
use futures_util::{SinkExt, StreamExt};
use skep_backend::BoxDuplex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, WriteHalf};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::protocol::Message;

use super::container::Container;
use super::process::QUEUE;
use super::spdy::{Output, Stream};
use super::websocket::{Socket, message};

/// Bytes of one read.
const READ: usize = 32 << 10;

/// Each connection has two streams: an error stream, then a data stream.
pub async fn by_streams(mut streams: mpsc::Receiver<Stream>, container: Container) {
    let mut errors: HashMap<String, Output> = HashMap::new();
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let stream = tokio::select! {
            stream = streams.recv() => stream,
            Some(_) = connections.join_next() => continue,
        };
        let Some(stream) = stream else { return };
        let header = |name: &str| stream.headers.get(name).cloned().unwrap_or_default();
        let id = header("requestid");
        if header("streamtype") == "error" {
            errors.insert(id, stream.output);
            continue;
        }
        let (Some(error), port) = (errors.remove(&id), header("port").parse().unwrap_or_default()) else { continue };
        let container = container.clone();
        connections.spawn(async move {
            match container.dial(port).await {
                Ok(connection) => carry(connection, stream.input, &stream.output).await,
                Err(refusal) => drop(error.send(refusal.message.as_bytes()).await),
            }
            stream.output.finish().await;
            error.finish().await;
        });
    }
}

async fn carry(connection: BoxDuplex, mut input: mpsc::Receiver<Vec<u8>>, output: &Output) {
    let (mut reader, mut writer) = tokio::io::split(connection);
    let inwards = async {
        while let Some(data) = input.recv().await {
            if writer.write_all(&data).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
        let _ = writer.shutdown().await;
    };
    let outwards = async {
        let mut buffer = vec![0; READ];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            if !output.send(&buffer[..length]).await {
                return;
            }
        }
    };
    let mut inwards = std::pin::pin!(inwards);
    let mut is_open = true;
    let mut outwards = std::pin::pin!(outwards);
    loop {
        tokio::select! {
            () = outwards.as_mut() => return,
            () = inwards.as_mut(), if is_open => is_open = false,
        }
    }
}

/// Each port in the query has two channels, for data and for errors. Each starts with the port number in two bytes.
pub async fn by_channels(mut socket: Socket, container: Container, ports: &[u16]) {
    let (output, mut outgoing) = mpsc::channel::<(u8, Bytes)>(QUEUE);
    let mut writers: Vec<WriteHalf<BoxDuplex>> = Vec::new();
    let mut readers = tokio::task::JoinSet::new();
    for (channel, port) in (0..u8::MAX).step_by(2).zip(ports) {
        for channel in [channel, channel + 1] {
            if socket.send(message(channel, &port.to_le_bytes())).await.is_err() {
                return;
            }
        }
        let connection = match container.dial(*port).await {
            Ok(connection) => connection,
            Err(refusal) => {
                let _ = socket.send(message(channel + 1, refusal.message.as_bytes())).await;
                let _ = socket.close(None).await;
                return;
            }
        };
        let (mut reader, writer) = tokio::io::split(connection);
        writers.push(writer);
        let output = output.clone();
        readers.spawn(async move {
            let mut buffer = vec![0; READ];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                if output.send((channel, Bytes::copy_from_slice(&buffer[..length]))).await.is_err() {
                    return;
                }
            }
        });
    }
    drop(output);
    loop {
        tokio::select! {
            received = socket.next() => match received {
                Some(Ok(Message::Binary(data))) => {
                    if let Some((channel, data)) = data.split_first()
                        && let Some(writer) = writers.get_mut(usize::from(channel / 2))
                        && (writer.write_all(data).await.is_err() || writer.flush().await.is_err())
                    {
                        return;
                    }
                }
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                Some(Ok(_)) => {}
            },
            sent = outgoing.recv() => match sent {
                Some((channel, data)) => if socket.send(message(channel, &data)).await.is_err() {
                    return;
                },
                None => {
                    let _ = socket.close(None).await;
                    return;
                }
            },
        }
    }
}
