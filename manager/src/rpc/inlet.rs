//! Connections to a manager that do not arrive on its port: from its own node, and by a [detour](super::detour).

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use skep_identity::Stream;
use tokio::sync::mpsc;

use super::Listener;

/// Connections that wait to be accepted.
const BACKLOG: usize = 16;
/// The source of a connection that took a detour. The address of its last hop would be taken for the caller's.
pub const BY_DETOUR: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

type Accepted = (Box<dyn Stream>, SocketAddr);

/// It outlives the managers of a node. Clones lead to the same one.
#[derive(Clone)]
pub struct Inlet {
    address: SocketAddr,
    manager: Arc<ArcSwapOption<mpsc::Sender<Accepted>>>,
}

struct Both {
    port: Box<dyn Listener>,
    inlet: mpsc::Receiver<Accepted>,
}

impl Inlet {
    pub fn new(address: SocketAddr) -> Self {
        Self { address, manager: Arc::default() }
    }

    /// Where other nodes reach this node's manager.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A listener that accepts the connections of `port` and of this inlet.
    pub fn listen(&self, port: Box<dyn Listener>) -> impl Listener + use<> {
        let (sender, inlet) = mpsc::channel(BACKLOG);
        self.manager.store(Some(Arc::new(sender)));
        Both { port, inlet }
    }

    pub fn is_open(&self) -> bool {
        self.manager.load().as_ref().is_some_and(|sender| !sender.is_closed())
    }

    /// Returns whether a manager has taken the connection.
    pub async fn deliver(&self, stream: Box<dyn Stream>, from: SocketAddr) -> bool {
        let Some(sender) = self.manager.load_full() else { return false };
        sender.send((stream, from)).await.is_ok()
    }
}

#[async_trait]
impl Listener for Both {
    async fn accept(&mut self) -> io::Result<Accepted> {
        tokio::select! {
            accepted = self.port.accept() => accepted,
            Some(accepted) = self.inlet.recv() => Ok(accepted),
        }
    }
}
