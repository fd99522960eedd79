//! The WireGuard link as a second way between nodes: to reach a manager whose port is closed, and to find out whether a
//! silent node is alive.
//!
//! Both use the port on which nodes serve each other. The caller sends [`KNOCK`] in the place of a TLS hello. A node
//! with a manager returns that manager's address, after a byte with its length, and hands the connection over. Any other
//! closes the connection.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use skep_identity::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use super::inlet::{BY_DETOUR, Inlet};

/// No TLS record begins with it (RFC 8446, section 5.1).
pub const KNOCK: u8 = b'm';
/// Time for a probe. It covers one lost packet, which TCP repeats after a second.
pub const PROBE: Duration = Duration::from_millis(1500);

#[async_trait]
pub trait Tunnel: Send + Sync + 'static {
    /// Connects to the node with that index.
    ///
    /// # Errors
    /// [`io::ErrorKind::ConnectionRefused`] only if its host answers that no daemon listens.
    async fn dial(&self, index: u16) -> io::Result<Box<dyn Stream>>;
}

/// What answers at a node's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Reach {
    #[default]
    Nothing,
    /// Its daemon has ended or hangs, and its containers continue.
    Host,
    Daemon,
}

pub async fn probe(tunnel: &dyn Tunnel, index: u16) -> Reach {
    let deadline = Instant::now() + PROBE;
    match timeout_at(deadline, tunnel.dial(index)).await {
        Ok(Ok(stream)) => timeout_at(deadline, knock(stream)).await.map_or(Reach::Host, |_| Reach::Daemon),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Reach::Host,
        Ok(Err(_)) | Err(_) => Reach::Nothing,
    }
}

/// Connects to the manager `to`, on the node with that index.
///
/// A manager that has another address by now is refused. If it still answered for its old one, the leader would take it
/// for a copy of itself, and never record the new one.
pub(super) async fn connect(tunnel: &dyn Tunnel, index: u16, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
    let (stream, address) = knock(tunnel.dial(index).await?).await?;
    if address == to.to_string().as_bytes() { Ok(stream) } else { Err(io::ErrorKind::AddrNotAvailable.into()) }
}

async fn knock(mut stream: Box<dyn Stream>) -> io::Result<(Box<dyn Stream>, Vec<u8>)> {
    stream.write_u8(KNOCK).await?;
    let mut address = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut address).await?;
    Ok((stream, address))
}

/// Answers a connection that begins with [`KNOCK`].
///
/// # Errors
/// When the connection breaks.
pub async fn answer(mut stream: Box<dyn Stream>, inlet: &Inlet) -> io::Result<()> {
    if stream.read_u8().await? == KNOCK && inlet.is_open() {
        let address = inlet.address().to_string();
        let length = u8::try_from(address.len()).map_err(io::Error::other)?;
        stream.write_all(&[&[length], address.as_bytes()].concat()).await?;
        inlet.deliver(stream, BY_DETOUR).await;
    }
    Ok(())
}
