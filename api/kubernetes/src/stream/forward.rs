//! `port-forward`: connections to ports of a container.

use std::collections::HashMap;
use std::io::ErrorKind;

use axum::body::Bytes;
use futures_util::future::maybe_done;
use futures_util::{SinkExt, StreamExt};
use skep_backend::BoxDuplex;
use skep_operations::stream_end::finish_input;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::mpsc;
use tokio_util::io::ReaderStream;

use super::container::Container;
use super::spdy::{Output, Stream};
use super::websocket::{Socket, exchange, message};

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
        let Some(stream) = stream else { break };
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
                Ok(connection) => carry(connection, stream, error).await,
                Err(refusal) => {
                    error.send(refusal.message.as_bytes()).await;
                    stream.output.finish().await;
                    error.finish().await;
                }
            }
        });
    }
    // The client is gone, but its last input may not be written yet.
    connections.detach_all();
}

async fn carry(connection: BoxDuplex, stream: Stream, error: Output) {
    let Stream { mut input, output, .. } = stream;
    let (reader, mut writer) = tokio::io::split(connection);
    let mut pieces = ReaderStream::with_capacity(reader, READ);
    let mut inwards = std::pin::pin!(maybe_done(async move {
        while let Some(data) = input.recv().await {
            if writer.write_all(&data).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
        let _ = writer.shutdown().await;
    }));
    let outwards = async {
        while let Some(piece) = pieces.next().await {
            let is_sent = match piece {
                Ok(data) => output.send(&data).await,
                // kubectl exits at an error, so it gets none when a program merely resets its connection.
                Err(lost) if lost.kind() == ErrorKind::HostUnreachable => error.send(lost.to_string().as_bytes()).await,
                Err(_) => false,
            };
            if !is_sent {
                break;
            }
        }
    };
    let left = async {
        inwards.as_mut().await;
        output.closed().await;
    };
    tokio::select! {
        () = outwards => {}
        () = left => {}
    }
    output.finish().await;
    error.finish().await;
    finish_input(inwards, pieces).await;
}

/// Each port in the query has two channels, for data and for errors. Each starts with the port number in two bytes.
pub async fn by_channels(mut socket: Socket, container: Container, ports: &[u16]) {
    let mut writers: Vec<WriteHalf<BoxDuplex>> = Vec::new();
    let mut readers = Vec::new();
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
        let (reader, writer) = tokio::io::split(connection);
        writers.push(writer);
        readers.push(ReaderStream::with_capacity(reader, READ).map(move |piece| match piece {
            Ok(data) => message(channel, &data),
            Err(error) => message(channel + 1, error.to_string().as_bytes()),
        }));
    }
    let received = futures_util::sink::unfold(writers, |mut writers, data: Bytes| async move {
        if let Some((channel, data)) = data.split_first()
            && let Some(writer) = writers.get_mut(usize::from(channel / 2))
        {
            // The other direction reports a connection that has ended.
            let _ = writer.write_all(data).await.and(writer.flush().await);
        }
        Ok(writers)
    });
    exchange(socket, futures_util::stream::select_all(readers), received).await;
}
