//! Connections from this node's agent to its own manager. They stay inside the process: whatever happens to the node's
//! links and addresses, the agent keeps its session.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use skep_identity::{Dialer, Stream};
use skep_manager::rpc::inlet::Inlet;

/// Bytes in each direction of a connection.
const BUFFER: usize = 64 * 1024;

/// Connects to this node's own manager in memory, and to all others over the network.
pub struct ManagerDialer {
    pub inlet: Inlet,
    pub network: Arc<dyn Dialer>,
}

#[async_trait]
impl Dialer for ManagerDialer {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        if to == self.inlet.address() {
            let (ours, theirs) = tokio::io::duplex(BUFFER);
            // Nobody accepts while the manager restarts: then use TCP.
            if self.inlet.deliver(Box::new(theirs), to).await {
                return Ok(Box::new(ours));
            }
        }
        self.network.dial(to).await
    }
}

#[cfg(test)]
mod tests {
    use skep_identity::TcpDialer;
    use skep_manager::rpc::{Listener, TcpAcceptor};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_own_manager_is_reached_in_memory_and_others_by_tcp() {
        // From a documentation range (RFC 5737): packets to it are never answered.
        let own: SocketAddr = "192.0.2.1:2377".parse().unwrap();
        let dialer = ManagerDialer { inlet: Inlet::new(own), network: Arc::new(TcpDialer) };
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let outside = tcp.local_addr().unwrap();
        let mut listener = dialer.inlet.listen(Box::new(TcpAcceptor(tcp)));
        for to in [own, outside] {
            let (dialled, accepted) = tokio::join!(dialer.dial(to), listener.accept());
            let mut client = dialled.unwrap();
            let (mut server, from) = accepted.unwrap();
            client.write_all(b"hello").await.unwrap();
            let mut read = [0; 5];
            server.read_exact(&mut read).await.unwrap();
            assert_eq!((&read, from.ip() == own.ip()), (b"hello", to == own));
        }
    }
}
