//! Where clients connect: a Unix socket, or TCP with or without TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// Time limit for the handshake of a client.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that vanished is noticed after two minutes, so that its streams end. Go's servers probe as often.
const KEEPALIVE: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 8;

/// The settings for the next connection. They are asked for each time, because certificates are renewed. An error ends the
/// connection.
pub type TlsSettings = Arc<dyn Fn() -> io::Result<Arc<ServerConfig>> + Send + Sync>;

pub enum Listener {
    Unix(UnixListener),
    Tcp(TcpListener),
    Tls(TcpListener, TlsSettings),
}

impl From<UnixListener> for Listener {
    fn from(listener: UnixListener) -> Self {
        Self::Unix(listener)
    }
}

/// A connection whose client has not said anything yet.
pub(super) enum Accepted {
    Unix(UnixStream),
    Tcp(TcpStream),
    Tls(TcpStream, SocketAddr, TlsSettings),
}

impl Listener {
    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Self::Unix(listener) => Ok(Accepted::Unix(listener.accept().await?.0)),
            Self::Tcp(listener) => Ok(Accepted::Tcp(listener.accept().await?.0)),
            Self::Tls(listener, settings) => {
                let (stream, client) = listener.accept().await?;
                Ok(Accepted::Tls(stream, client, settings.clone()))
            }
        }
    }
}

/// # Errors
/// When the client has left already.
pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE)?;
    Ok(sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?)
}

/// # Errors
/// When the client's certificate is refused, or the handshake takes too long.
pub(super) async fn handshake(stream: TcpStream, settings: TlsSettings) -> io::Result<TlsStream<TcpStream>> {
    prepare(&stream)?;
    // It reads files when they have changed.
    let config = skep_io::task::spawn_blocking(move || settings()).await.map_err(io::Error::other)??;
    let handshake = TlsAcceptor::from(config).accept(stream);
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| io::ErrorKind::TimedOut)?
}
