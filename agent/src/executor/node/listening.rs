//! Whether a program accepts connections on a port.
//!
//! That a connection is established shows only that the kernel has queued it. Servers like gunicorn listen before they
//! load their application, which may then take a minute, or fail. So the probe waits until the program has taken the
//! connection. It sends nothing, and works for every protocol.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use skep_runner::sandbox_socket;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// For the connection, and again for the program's reaction.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The first request of a new task may have to load its application.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// `pid` is a process in the network namespace `netns`, which is `None` for that of this process.
pub(super) async fn accepts(netns: Option<&Path>, pid: u32, address: SocketAddr) -> bool {
    let Ok((mut stream, own)) = connect(netns, address).await else { return false };
    // A server that reads the end of its input closes the connection, or answers.
    let reaction = async {
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    match timeout(TIMEOUT, reaction).await {
        Ok(Ok(_)) => true,
        // The program has reset it, or else the kernel has, because the listener was closed.
        Ok(Err(_)) => connect(netns, address).await.is_ok(),
        Err(_) => {
            let read = move |table| std::fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
            let tables = skep_io::task::spawn_blocking(move || ["tcp", "tcp6"].map(read)).await;
            tables.iter().flatten().any(|table| is_accepted(table, address.port(), own))
        }
    }
}

/// Also returns the connection's own port.
async fn connect(netns: Option<&Path>, address: SocketAddr) -> io::Result<(TcpStream, u16)> {
    let socket = match netns {
        Some(netns) => sandbox_socket::open_in(netns, address.is_ipv4()).await,
        None => sandbox_socket::open(address.is_ipv4()),
    };
    let stream = timeout(TIMEOUT, socket?.connect(address)).await??;
    match stream.local_addr()?.port() {
        // It has connected to itself.
        own if own == address.port() => Err(io::ErrorKind::ConnectionRefused.into()),
        own => Ok((stream, own)),
    }
}

/// A socket in proc_net_tcp(5) has an inode once a process has accepted it.
fn is_accepted(table: &str, port: u16, peer: u16) -> bool {
    let port = format!(":{port:04X}");
    let peer = format!(":{peer:04X}");
    table.lines().any(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, _, _, _, _, _, _, inode, ..] => {
            local.ends_with(&port) && remote.ends_with(&peer) && inode != "0"
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn probe(address: SocketAddr) -> bool {
        accepts(None, std::process::id(), address).await
    }

    async fn listen() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn a_connection_that_only_the_kernel_has_taken_does_not_count() {
        let (_listener, address) = listen().await;
        assert!(!probe(address).await);
    }

    #[tokio::test]
    async fn a_program_may_close_the_connection_or_ignore_it() {
        for closes in [true, false] {
            let (listener, address) = listen().await;
            let serve = async { (!closes).then_some(listener.accept().await.unwrap().0) };
            assert!(tokio::join!(probe(address), serve).0, "{closes}");
        }
    }
}
