//! Forwards queries of a sandbox to external name servers.
//!
//! A query is forwarded unchanged, including EDNS, but with a random id and from a new port. A reply is accepted only
//! if its id, sender and question match (RFC 5452), so that an attacker on the network cannot guess a valid one.
//!
//! The node's servers are queried from the node, and a container's own servers from the container's namespace, because
//! they may be on one of its networks or behind its VPN.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::dns::message::{ReplyHeader, Request, Transport, check_reply};
use crate::dns::resolve::servers;
use crate::dns::upstream::NodeServers;
use crate::sys::netns::Netns;

/// Time limit per server, including the retry over TCP. As with Docker, less than the 5 s that clients wait.
const SERVER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit for names without a dot. Most are services that do not exist yet, which no external server can resolve.
const SHORT_NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// Time without a reply after which a packet is considered lost.
const RESEND_DELAY: Duration = Duration::from_secs(1);
/// Forwarded queries at the same time, for the whole node.
const MAX_IN_FLIGHT: usize = 1024;
/// Largest accepted datagram. A correct server respects the EDNS size in the query.
const MAX_DATAGRAM: usize = 4096;

#[derive(Debug)]
pub struct Forwarder {
    node: NodeServers,
    /// Port of all servers.
    port: u16,
    in_flight: Semaphore,
}

impl Forwarder {
    /// Sandboxes without their own servers use those of `node`; all servers are queried on `port`.
    pub fn new(node: NodeServers, port: u16) -> Self {
        Self { node, port, in_flight: Semaphore::new(MAX_IN_FLIGHT) }
    }

    /// Returns the reply for the client: the first useful one from the servers in order, else the last error reply,
    /// else our own error. `own` are the sandbox's own servers and its namespace.
    pub async fn ask(
        &self,
        request: &Request,
        packet: &[u8],
        own: &[IpAddr],
        netns: Option<&Path>,
        transport: Transport,
    ) -> Vec<u8> {
        let Ok(_permit) = self.in_flight.try_acquire() else { return request.status(ResponseCode::ServFail) };
        let node = self.node.get(Instant::now());
        let mut complaint = None;
        let is_short = request.labels == 1;
        let patience = if is_short { SHORT_NAME_TIMEOUT } else { SERVER_TIMEOUT };
        let netns = if own.is_empty() { None } else { netns };
        for server in servers(own, &node) {
            match timeout(patience, self.ask_one(SocketAddr::new(server, self.port), netns, request, packet)).await {
                Ok(Ok((header, reply))) if !header.try_next => return request.relay(reply, transport),
                Ok(Ok((_, reply))) => complaint = Some(reply),
                Ok(Err(error)) => tracing::debug!(%server, %error, "a name server cannot be asked"),
                Err(_) => tracing::debug!(%server, "a name server did not answer in time"),
            }
        }
        match complaint {
            Some(reply) => request.relay(reply, transport),
            None if is_short => request.status(ResponseCode::NXDomain),
            None => request.status(ResponseCode::ServFail),
        }
    }

    async fn ask_one(
        &self,
        server: SocketAddr,
        netns: Option<&Path>,
        request: &Request,
        packet: &[u8],
    ) -> io::Result<(ReplyHeader, Vec<u8>)> {
        let id: u16 = rand::random();
        let mut question = packet.to_vec();
        if let Some(place) = question.first_chunk_mut::<2>() {
            *place = id.to_be_bytes();
        }
        let (udp, tcp) = sockets(server, netns).await?;
        let (header, reply) = ask_udp(udp, server, request, id, &question).await?;
        if !header.truncated {
            return Ok((header, reply));
        }
        // If the server does not support TCP, the client gets the truncated reply.
        Ok(ask_tcp(tcp, server, request, id, &question).await.unwrap_or((header, reply)))
    }
}

/// Opens sockets for the server's IP version, in the given namespace or our own. A socket stays in the namespace where
/// it was created.
async fn sockets(server: SocketAddr, netns: Option<&Path>) -> io::Result<(UdpSocket, TcpSocket)> {
    let open = move || -> io::Result<_> {
        let (any, tcp) = match server {
            SocketAddr::V4(_) => (IpAddr::V4(Ipv4Addr::UNSPECIFIED), TcpSocket::new_v4()?),
            SocketAddr::V6(_) => (IpAddr::V6(Ipv6Addr::UNSPECIFIED), TcpSocket::new_v6()?),
        };
        let udp = std::net::UdpSocket::bind((any, 0))?;
        udp.set_nonblocking(true)?;
        Ok((udp, tcp))
    };
    let (udp, tcp) = match netns.map(Path::to_owned) {
        Some(path) => {
            let opened = skep_io::task::spawn_blocking(move || Netns::open(&path)?.enter(open)?);
            opened.await.map_err(io::Error::other)??
        }
        None => open()?,
    };
    Ok((UdpSocket::from_std(udp)?, tcp))
}

async fn ask_udp(
    socket: UdpSocket,
    server: SocketAddr,
    request: &Request,
    id: u16,
    question: &[u8],
) -> io::Result<(ReplyHeader, Vec<u8>)> {
    // Connected, so that the kernel drops packets from other senders and reports a closed port at once.
    socket.connect(server).await?;
    // The first tick is immediate.
    let mut sends = tokio::time::interval(RESEND_DELAY);
    let mut buffer = vec![0; MAX_DATAGRAM + 1];
    loop {
        let length = tokio::select! {
            _ = sends.tick() => {
                socket.send(question).await?;
                continue;
            }
            received = socket.recv(&mut buffer) => received?,
        };
        if let Some(mut header) = check_reply(&buffer[..length], id, &request.query) {
            buffer.truncate(length);
            // The datagram did not fit into the buffer.
            header.truncated |= length > MAX_DATAGRAM;
            return Ok((header, buffer));
        }
    }
}

async fn ask_tcp(
    socket: TcpSocket,
    server: SocketAddr,
    request: &Request,
    id: u16,
    question: &[u8],
) -> io::Result<(ReplyHeader, Vec<u8>)> {
    let mut stream = socket.connect(server).await?;
    stream.write_all(&frame(question)).await?;
    let mut reply = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut reply).await?;
    check_reply(&reply, id, &request.query)
        .map(|header| (header, reply))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the reply does not match the query"))
}

/// Prepends the length to a message, as required on streams (RFC 1035 section 4.2.2). One buffer, so that both are sent
/// in one packet. No message is longer than 65,535 bytes.
pub(crate) fn frame(message: &[u8]) -> Vec<u8> {
    let length = u16::try_from(message.len()).unwrap_or(u16::MAX);
    let mut framed = Vec::with_capacity(2 + usize::from(length));
    framed.extend_from_slice(&length.to_be_bytes());
    framed.extend_from_slice(&message[..usize::from(length)]);
    framed
}

#[cfg(test)]
mod tests;
