//! Connections from this node's agent to its own manager. They stay inside the process: whatever happens to the node's
//! links and addresses, the agent keeps its session.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use skep_identity::{Dialer, Stream};
use skep_manager::rpc::Listener;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

/// Connections that wait to be accepted.
const BACKLOG: usize = 16;
/// Bytes in each direction of a connection.
const BUFFER: usize = 64 * 1024;

/// Connects to this node's own manager in memory, and to all others by TCP.
#[derive(Clone)]
pub struct ManagerDialer {
    /// Where other nodes reach this node's manager.
    own: SocketAddr,
    tcp: Arc<dyn Dialer>,
    local: Arc<ArcSwapOption<mpsc::Sender<DuplexStream>>>,
}

impl ManagerDialer {
    pub fn new(own: SocketAddr, tcp: Arc<dyn Dialer>) -> Self {
        Self { own, tcp, local: Arc::default() }
    }

    /// A listener for this node's manager, which accepts connections in memory and from `tcp`.
    pub fn listen(&self, tcp: Box<dyn Listener>) -> ManagerListener {
        let (sender, local) = mpsc::channel(BACKLOG);
        self.local.store(Some(Arc::new(sender)));
        ManagerListener { tcp, local, own: self.own }
    }
}

#[async_trait]
impl Dialer for ManagerDialer {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let local = self.local.load_full().filter(|local| to == self.own && !local.is_closed());
        if let Some(local) = local {
            let (ours, theirs) = tokio::io::duplex(BUFFER);
            // Nobody accepts while the manager restarts: then use TCP.
            if local.send(theirs).await.is_ok() {
                return Ok(Box::new(ours));
            }
        }
        self.tcp.dial(to).await
    }
}

/// Accepts connections for a manager.
pub struct ManagerListener {
    tcp: Box<dyn Listener>,
    local: mpsc::Receiver<DuplexStream>,
    own: SocketAddr,
}

#[async_trait]
impl Listener for ManagerListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        tokio::select! {
            accepted = self.tcp.accept() => accepted,
            Some(stream) = self.local.recv() => Ok((Box::new(stream), self.own)),
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_identity::TcpDialer;
    use skep_manager::rpc::TcpAcceptor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_own_manager_is_reached_in_memory_and_others_by_tcp() {
        // From a documentation range (RFC 5737): packets to it are never answered.
        let own: SocketAddr = "192.0.2.1:2377".parse().unwrap();
        let dialer = ManagerDialer::new(own, Arc::new(TcpDialer));
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let outside = tcp.local_addr().unwrap();
        let mut listener = dialer.listen(Box::new(TcpAcceptor(tcp)));
        for to in [own, outside] {
            let (dialled, accepted) = tokio::join!(dialer.dial(to), listener.accept());
            let (mut client, (mut server, from)) = (dialled.unwrap(), accepted.unwrap());
            client.write_all(b"hello").await.unwrap();
            let mut read = [0; 5];
            server.read_exact(&mut read).await.unwrap();
            assert_eq!((&read, from.ip() == own.ip()), (b"hello", to == own));
        }
    }
}
