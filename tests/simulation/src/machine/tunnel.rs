//! A machine's WireGuard link, as far as daemons use it: for detours and probes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use skep_identity::{Dialer, Stream};
use skep_manager::rpc::Listener;
use skep_manager::rpc::inlet::Inlet;
use skep_manager::rpc::tunnel::{self, Tunnel};
use tokio::task::JoinSet;

use super::net::{HOST_PORT, Tcp};
use super::routes::Routes;

/// Stands for the nodes' port, on which the stand-in for copies of volumes listens here.
const PORT: u16 = 2379;

pub struct Link {
    pub tcp: Tcp,
    pub routes: Arc<Routes>,
}

#[async_trait]
impl Tunnel for Link {
    async fn dial(&self, index: u16) -> io::Result<Box<dyn Stream>> {
        let view = self.routes.view();
        let peer = view.peers.values().find(|peer| peer.index == index && peer.wireguard.is_some());
        let address = *peer.and_then(|peer| peer.data_path.first()).ok_or(io::ErrorKind::HostUnreachable)?;
        // turmoil also refuses a connection over a broken link, so the host is asked separately.
        let dial = |port| self.tcp.dial(SocketAddr::new(address, port));
        match tokio::join!(dial(PORT), dial(HOST_PORT)) {
            (Ok(stream), _) => Ok(stream),
            (Err(_), Ok(_)) => Err(io::ErrorKind::ConnectionRefused.into()),
            (Err(_), Err(_)) => Err(io::ErrorKind::HostUnreachable.into()),
        }
    }
}

pub async fn serve(tcp: Tcp, inlet: Inlet) {
    let mut port = tcp.listen(PORT);
    let mut answers = JoinSet::new();
    while let Ok((stream, _)) = port.accept().await {
        let inlet = inlet.clone();
        answers.spawn(async move { tunnel::answer(stream, &inlet).await });
        while answers.try_join_next().is_some() {}
    }
}
