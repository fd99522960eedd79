//! Connections to a manager that a node cannot reach directly: through another manager, or through the
//! [tunnel](super::tunnel).
//!
//! A detour carries the bytes of a TCP connection, with its TLS from end to end. So sessions, streams, renewals of
//! certificates and Raft all take it without knowing, and a manager on the way can read and forge nothing.

mod dialer;
mod service;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{Stream as Items, StreamExt, stream};
use skep_identity::{Connector, Expect};
use skep_proto::model::NodeRole;
use skep_rpc::session::detours_client::DetoursClient;
use skep_wire::session::Chunk;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, WriteHalf};
use tonic::Streaming;

pub use dialer::{Detours, KnownManager};
pub use service::DetourService;

/// The header with the address of the manager that the connection is for.
const TO: &str = "skep-to";
/// Bytes in a chunk, and in each direction of a connection's buffer.
const BUFFER: usize = 64 << 10;

/// Opens a connection to the manager `to` through the manager `through`; without `to`, to that one itself.
async fn call(direct: &Connector, through: SocketAddr, to: Option<SocketAddr>) -> io::Result<DuplexStream> {
    let channel = direct.connect(through, Expect::Role(NodeRole::Manager)).await.map_err(io::Error::other)?;
    let (ours, theirs) = tokio::io::duplex(BUFFER);
    let (reader, writer) = tokio::io::split(theirs);
    let mut request = tonic::Request::new(chunks(reader));
    if let Some(to) = to {
        request.metadata_mut().insert(TO, to.to_string().parse().map_err(io::Error::other)?);
    }
    let answer = DetoursClient::new(channel).carry(request).await.map_err(io::Error::other)?;
    skep_io::task::spawn(write_chunks(answer.into_inner(), writer));
    Ok(ours)
}

fn chunks(reader: impl AsyncRead + Send + Unpin + 'static) -> impl Items<Item = Chunk> + Send + 'static {
    stream::unfold((reader, vec![0; BUFFER]), |(mut reader, mut buffer)| async move {
        let length = reader.read(&mut buffer).await.ok().filter(|length| *length > 0)?;
        Some((Chunk { data: Bytes::copy_from_slice(&buffer[..length]), nonce: None }, (reader, buffer)))
    })
}

/// Ends with the call or with the connection. The reader then sees the end of the stream, and closes its side.
async fn write_chunks(mut chunks: Streaming<Chunk>, mut writer: WriteHalf<DuplexStream>) {
    while let Some(Ok(chunk)) = chunks.next().await {
        if writer.write_all(&chunk.data).await.is_err() {
            return;
        }
    }
    let _ = writer.shutdown().await;
}
