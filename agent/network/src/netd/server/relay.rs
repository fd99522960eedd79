//! Passes the IPv6 connections that a sandbox's [rules](crate::plan::relay) divert to it on to the same port over IPv4.

use std::io;
use std::net::Ipv6Addr;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::plan::relay::ADDRESS;
use crate::sys::netns::Netns;
use crate::sys::transparent;

/// Of one sandbox. Each takes 16 KiB; further ones wait.
const MAX_CONNECTIONS: usize = 4096;
const BACKLOG: u32 = 1024;
/// Before the first check whether a silent client still exists.
const KEEPALIVE: Duration = Duration::from_secs(120);

/// Dropping it closes all of its sockets, which would keep the namespace alive.
pub struct Relay {
    stop: CancellationToken,
    close: Option<CancellationToken>,
}

impl Relay {
    /// Listens on this port of `::1`.
    pub fn start(netns: Netns, port: u16, tasks: &TaskTracker) -> io::Result<Self> {
        let socket = netns.enter(TcpSocket::new_v6)??;
        transparent::set(socket.as_fd())?;
        // A successor listens before this process has ended.
        socket.set_reuseport(true)?;
        socket.set_keepalive(true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
        socket.bind((Ipv6Addr::LOCALHOST, port).into())?;
        let stop = CancellationToken::new();
        let close = CancellationToken::new();
        tasks.spawn(close.clone().run_until_cancelled_owned(serve(socket.listen(BACKLOG)?, netns, stop.clone())));
        Ok(Self { stop, close: Some(close) })
    }

    /// Closes the listener. Established connections stay open.
    pub fn drain(mut self) {
        self.close = None;
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.close.as_ref().unwrap_or(&self.stop).cancel();
    }
}

async fn serve(listener: TcpListener, netns: Netns, stop: CancellationToken) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => accepted,
        };
        match accepted.and_then(|(client, _)| Ok((client, netns.enter(TcpSocket::new_v4)??))) {
            Ok((client, socket)) => drop(connections.spawn(pass_on(client, socket))),
            Err(error) => {
                tracing::warn!(%error, "cannot relay a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    drop(listener);
    connections.join_all().await;
}

/// Any end but an orderly one is a reset, so that neither side takes a part of a stream for the whole.
async fn pass_on(mut client: TcpStream, socket: TcpSocket) -> io::Result<()> {
    sockopt::set_socket_linger(&client, Some(Duration::ZERO))?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    let mut program = socket.connect((ADDRESS, client.local_addr()?.port()).into()).await?;
    client.set_nodelay(true)?;
    program.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut program).await?;
    sockopt::set_socket_linger(&client, None)?;
    Ok(sockopt::set_socket_linger(&program, None)?)
}
