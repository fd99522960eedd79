//! Serves `peers.proto` to other nodes, and connects to them.
//!
//! It listens on the node's address of the WireGuard link alone. So no port is open to the outside, and the network needs to
//! let through nothing but WireGuard. Connections use the nodes' certificates as well, because programs of this host reach
//! the address, too.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use skep_agent::images;
use skep_agent::managers::Managers;
use skep_identity::{Dialer, Expect, Identity, LiveIdentity, Stream, TcpDialer};
use skep_manager::rpc::inlet::Inlet;
use skep_manager::rpc::tunnel::{self, KNOCK, Tunnel};
use skep_network::NodeNetwork;
use skep_network::config::{PEERS_PORT, node_addresses};
use skep_proto::model::NodeId;
use skep_proto::model::transfer::TransferPeer;
use skep_rpc::peers::content_server::ContentServer;
use skep_rpc::peers::transfers_server::TransfersServer;
use skep_volumes::node::{self as volumes, PeerError};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Channel;

use crate::network::ClusterNetwork;
use crate::node::NodeServices;

/// Between two looks at the node's address, which the managers assign and may change.
const INTERVAL: Duration = Duration::from_secs(1);
/// For the TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// Between HTTP/2 pings.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Connections of other nodes. One that is refused asks a manager.
const CONNECTIONS: usize = 256;

/// Connects to other nodes through the WireGuard link.
pub struct Peers {
    pub managers: Arc<Managers>,
    pub network: Arc<ClusterNetwork>,
}

impl volumes::Peers for Peers {
    fn channel(&self, peer: TransferPeer) -> Result<Channel, PeerError> {
        let address = node_addresses(self.network.layer().infra(), peer.index).map(|node| node.wireguard);
        let found = self.managers.connector().zip(address);
        let (connector, address) = found.ok_or(PeerError::NoAddress)?;
        Ok(connector.channel(SocketAddr::from((address, PEERS_PORT)), Expect::Node(peer.node)))
    }

    fn own_id(&self) -> Option<NodeId> {
        Some(self.managers.connector()?.live().identity().node)
    }
}

pub struct WireGuardLink(pub Arc<ClusterNetwork>);

#[async_trait::async_trait]
impl Tunnel for WireGuardLink {
    async fn dial(&self, index: u16) -> io::Result<Box<dyn Stream>> {
        let layer = self.0.layer();
        let node = node_addresses(layer.infra(), index).ok_or(io::ErrorKind::NetworkDown)?;
        if layer.tunnel_address().is_none() {
            return Err(io::ErrorKind::NetworkDown.into());
        }
        TcpDialer.dial((node.wireguard, PEERS_PORT).into()).await
    }
}

/// Serves this node's images and volumes until `stop`, and passes connections for its manager to `inlet`.
pub async fn serve(services: Arc<NodeServices>, live: LiveIdentity, inlet: Inlet, stop: CancellationToken) {
    let images = services.images().clone();
    let tls = TlsAcceptor::from(live.server_config());
    let connections = TaskTracker::new();
    while !stop.is_cancelled() {
        let address = address(services.network.layer());
        // It fails while the WireGuard link is missing.
        let listener = match address {
            Some(address) => TcpListener::bind(address).await.ok(),
            None => None,
        };
        if let Some(listener) = listener {
            images.set_shared_at(address);
            let moved = async {
                while self::address(services.network.layer()) == address {
                    tokio::time::sleep(INTERVAL).await;
                }
            };
            tokio::select! {
                () = accept(&listener, &tls, &inlet, &services, &connections, &stop) => {}
                () = moved => {}
                () = stop.cancelled() => {}
            }
            images.set_shared_at(None);
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
    connections.close();
    connections.wait().await;
}

fn address(network: &NodeNetwork) -> Option<SocketAddr> {
    network.tunnel_address().map(|ip| SocketAddr::from((ip, PEERS_PORT)))
}

async fn accept(
    listener: &TcpListener,
    tls: &TlsAcceptor,
    inlet: &Inlet,
    services: &Arc<NodeServices>,
    connections: &TaskTracker,
    stop: &CancellationToken,
) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            // Most likely there are no file descriptors left.
            tokio::time::sleep(INTERVAL).await;
            continue;
        };
        let Ok(slot) = slots.clone().try_acquire_owned() else { continue };
        let tls = tls.clone();
        let inlet = inlet.clone();
        let services = Arc::clone(services);
        let stop = stop.clone();
        connections.spawn(async move {
            let _slot = slot;
            let ended = stop.run_until_cancelled(connection(stream, &tls, &inlet, &services)).await;
            if let Some(Err(error)) = ended {
                tracing::debug!(peer = %from, error, "a connection of another node ended");
            }
        });
    }
}

async fn connection(
    stream: TcpStream,
    tls: &TlsAcceptor,
    inlet: &Inlet,
    services: &NodeServices,
) -> Result<(), String> {
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    let mut first = [0];
    let peeked =
        tokio::time::timeout(HANDSHAKE, stream.peek(&mut first)).await.map_err(|_| "the client sent nothing")?;
    if peeked.is_ok() && first == [KNOCK] {
        return tunnel::answer(Box::new(stream), inlet).await.map_err(|error| error.to_string());
    }
    let stream =
        tokio::time::timeout(HANDSHAKE, tls.accept(stream)).await.map_err(|_| "the handshake took too long")?;
    let stream = stream.map_err(|error| error.to_string())?;
    // The handshake has verified the certificate, if there is one.
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let caller = Identity::from_certificate(certificate.ok_or("the client has no certificate of a node")?);
    let caller = caller.map_err(|error| error.to_string())?.node;
    let routes = Routes::new(ContentServer::new(images::server::Service(services.images().clone())))
        .add_service(TransfersServer::new(volumes::server::Service { copies: services.copies.clone(), caller }));
    let service = TowerToHyperService::new(routes.prepare());
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
    http.serve_connection(TokioIo::new(stream), service).await.map_err(|error| error.to_string())
}
