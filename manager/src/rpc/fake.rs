use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_identity::{Dialer, Stream};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use super::Listener;
use super::inlet::Inlet;
use super::tunnel::{self, Tunnel};

type Accepted = (DuplexStream, SocketAddr);

#[derive(Clone, Default)]
pub(crate) struct MemoryNet(Arc<Mutex<HashMap<SocketAddr, mpsc::Sender<Accepted>>>>);

pub(crate) struct MemoryDialer {
    net: MemoryNet,
    from: SocketAddr,
}

pub(crate) struct MemoryListener(mpsc::Receiver<Accepted>);

impl MemoryNet {
    pub(crate) fn listen(&self, address: SocketAddr) -> MemoryListener {
        let (sender, receiver) = mpsc::channel(16);
        self.0.lock().insert(address, sender);
        MemoryListener(receiver)
    }

    pub(crate) fn dialer(&self, from: &str) -> Arc<MemoryDialer> {
        Arc::new(MemoryDialer { net: self.clone(), from: SocketAddr::new(from.parse().unwrap(), 40_000) })
    }
}

#[async_trait]
impl Dialer for MemoryDialer {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let listener = self.net.0.lock().get(&to).cloned();
        let (near, far) = duplex(64 << 10);
        let listener = listener.ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        listener.send((far, self.from)).await.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        Ok(Box::new(near))
    }
}

#[async_trait]
impl Listener for MemoryListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        match self.0.recv().await {
            Some((stream, from)) => Ok((Box::new(stream), from)),
            None => std::future::pending().await,
        }
    }
}

/// Leads to the node with that inlet, whatever the index; or to none.
pub(crate) struct MemoryTunnel(pub Option<Inlet>);

#[async_trait]
impl Tunnel for MemoryTunnel {
    async fn dial(&self, _: u16) -> io::Result<Box<dyn Stream>> {
        let inlet = self.0.clone().ok_or(io::ErrorKind::NetworkDown)?;
        let (near, far) = duplex(64 << 10);
        tokio::spawn(async move { tunnel::answer(Box::new(far), &inlet).await });
        Ok(Box::new(near))
    }
}
