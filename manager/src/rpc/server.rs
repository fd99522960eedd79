//! Accepts connections: TLS, limits, and HTTP/2 for each connection.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::OptionFuture;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use skep_identity::{Identity, LiveIdentity, Stream};
use skep_proto::model::NodeRole;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::authorize::{Authorize, RULES, Roles, Rules};
use super::{Access, Peer, Services};

/// Accepts transport connections. The simulation has an implementation of its own.
#[async_trait]
pub trait Listener: Send + 'static {
    /// The next connection, before TLS, and its source address.
    ///
    /// # Errors
    /// When accepting fails; the caller tries again after a pause.
    ///
    /// # Cancel safety
    /// Must be safe.
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)>;
}

#[async_trait]
impl Listener for Box<dyn Listener> {
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        (**self).accept().await
    }
}

#[derive(Debug)]
pub struct TcpAcceptor(pub TcpListener);

#[async_trait]
impl Listener for TcpAcceptor {
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let (stream, from) = self.0.accept().await?;
        stream.set_nodelay(true)?;
        Ok((Box::new(stream), from))
    }
}

/// Limits for the connections of a manager's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Time for the TLS handshake.
    pub handshake: Duration,
    /// Open connections of nodes.
    pub nodes: usize,
    /// Open connections without a node certificate, including those in the handshake.
    pub anonymous: usize,
    /// The same from one address.
    pub anonymous_per_address: usize,
    /// Longest life of a connection without a node certificate.
    pub anonymous_life: Duration,
    /// Pause between HTTP/2 pings.
    pub keepalive_interval: Duration,
    /// Time limit for the answer to a ping.
    pub keepalive_timeout: Duration,
    /// Time for open calls to end when the server stops.
    pub grace: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(5),
            nodes: 20_000,
            anonymous: 512,
            anonymous_per_address: 64,
            anonymous_life: Duration::from_secs(30),
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(10),
            grace: Duration::from_secs(2),
        }
    }
}

pub struct Server {
    services: Services,
    live: LiveIdentity,
    roles: Arc<dyn Roles>,
    rules: &'static [(&'static str, Access)],
    limits: Limits,
}

impl Server {
    /// Serves `services` with the identity `live`. `roles` returns the present roles of nodes.
    pub fn new(services: Services, live: LiveIdentity, roles: Arc<dyn Roles>) -> Self {
        Self { services, live, roles, rules: RULES, limits: Limits::default() }
    }

    pub fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Serves until `stop`, then waits up to the grace period for open calls.
    pub async fn run(self, mut listener: impl Listener, stop: CancellationToken) {
        let tls = TlsAcceptor::from(self.live.server_config());
        let rules = Rules { rules: self.rules, roles: self.roles, revoked: self.live.revoked().clone() };
        let shared = Arc::new(Shared {
            services: self.services,
            tls,
            rules: Arc::new(rules),
            limits: self.limits,
            nodes: Arc::new(Semaphore::new(self.limits.nodes)),
            anonymous: Arc::new(AnonymousConnections::new(self.limits)),
            stop: stop.clone(),
            cut: CancellationToken::new(),
        });
        let connections = TaskTracker::new();
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, from)) => match AnonymousConnections::admit(&shared.anonymous, from.ip()) {
                    Some(permit) => {
                        connections.spawn(Arc::clone(&shared).connection(stream, from, permit));
                    }
                    None => tracing::debug!(peer = %from, "connection refused: too many without a certificate"),
                },
                Err(error) => {
                    // Most likely there are no file descriptors left, so an immediate retry would fail too.
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        connections.close();
        if tokio::time::timeout(self.limits.grace, connections.wait()).await.is_err() {
            tracing::debug!(open = connections.len(), "cut the connections that were still open");
            shared.cut.cancel();
            connections.wait().await;
        }
    }
}

struct Shared {
    services: Services,
    tls: TlsAcceptor,
    rules: Arc<Rules>,
    limits: Limits,
    nodes: Arc<Semaphore>,
    anonymous: Arc<AnonymousConnections>,
    /// Cancelled when no new calls are accepted.
    stop: CancellationToken,
    /// Cancelled when open calls are aborted.
    cut: CancellationToken,
}

impl Shared {
    async fn connection(self: Arc<Self>, stream: Box<dyn Stream>, from: SocketAddr, permit: AnonymousPermit) {
        let handshake = tokio::time::timeout(self.limits.handshake, self.tls.accept(stream));
        let tls = tokio::select! {
            () = self.stop.cancelled() => return,
            done = handshake => match done {
                Ok(Ok(tls)) => tls,
                Ok(Err(error)) => return tracing::debug!(peer = %from, %error, "TLS handshake refused"),
                Err(_) => return tracing::debug!(peer = %from, "TLS handshake took too long"),
            },
        };
        let Ok(identity) = peer_identity(&tls) else { return };
        // A connection with a node certificate counts against the limit for nodes from here on.
        let (_anonymous, _node) = if identity.is_none() {
            (Some(permit), None)
        } else {
            drop(permit);
            let Ok(permit) = Arc::clone(&self.nodes).try_acquire_owned() else {
                return tracing::warn!(peer = %from, limit = self.limits.nodes, "too many connections");
            };
            (None, Some(permit))
        };
        self.serve(tls, Peer { address: from, identity }).await;
    }

    async fn serve(&self, tls: TlsStream<Box<dyn Stream>>, peer: Peer) {
        let is_anonymous = peer.identity.is_none();
        // A manager that catches up sends or receives much data at once.
        let (stream_window, window) = match peer.identity.map(|identity| identity.role) {
            None => (64 << 10, 64 << 10),
            Some(NodeRole::Worker) => (1 << 20, 4 << 20),
            Some(NodeRole::Manager) => (8 << 20, 16 << 20),
        };
        let mut http = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .keep_alive_interval(self.limits.keepalive_interval)
            .keep_alive_timeout(self.limits.keepalive_timeout)
            .max_header_list_size(16 << 10)
            .max_concurrent_streams(if is_anonymous { 4 } else { 1024 })
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(window);
        let service = Authorize::new(self.services.clone(), peer, Arc::clone(&self.rules));
        let connection = http.serve_connection(TokioIo::new(tls), TowerToHyperService::new(service));
        tokio::pin!(connection);
        let removed: OptionFuture<_> = peer.identity.map(|who| self.rules.revoked.wait_for(who.node)).into();
        let expired: OptionFuture<_> = is_anonymous.then(|| tokio::time::sleep(self.limits.anonymous_life)).into();
        tokio::pin!(removed, expired);
        let mut stopping = false;
        loop {
            tokio::select! {
                ended = &mut connection => {
                    if let Err(error) = ended {
                        tracing::debug!(peer = %peer.address, %error, "connection ended");
                    }
                    return;
                }
                Some(()) = &mut removed => return tracing::info!(peer = %peer.address, "disconnected a removed node"),
                Some(()) = &mut expired => return,
                () = self.cut.cancelled() => return,
                () = self.stop.cancelled(), if !stopping => {
                    stopping = true;
                    connection.as_mut().graceful_shutdown();
                }
            }
        }
    }
}

/// The identity in the client's certificate, which the handshake has verified.
fn peer_identity<IO>(tls: &TlsStream<IO>) -> Result<Option<Identity>, skep_identity::peer::PeerError> {
    let (_, connection) = tls.get_ref();
    connection.peer_certificates().and_then(|chain| chain.first()).map(Identity::from_certificate).transpose()
}

/// Counts connections without a node certificate.
struct AnonymousConnections {
    limits: Limits,
    /// Their total, and their number by address. Locked briefly and never across an await.
    open: Mutex<(usize, HashMap<IpAddr, usize>)>,
}

/// Permits one connection without a node certificate until it is dropped.
struct AnonymousPermit {
    connections: Arc<AnonymousConnections>,
    address: IpAddr,
}

impl AnonymousConnections {
    fn new(limits: Limits) -> Self {
        Self { limits, open: Mutex::default() }
    }

    fn admit(this: &Arc<Self>, address: IpAddr) -> Option<AnonymousPermit> {
        let mut open = this.open.lock();
        let (total, by_address) = &mut *open;
        let of_address = by_address.get(&address).copied().unwrap_or(0);
        if *total >= this.limits.anonymous || of_address >= this.limits.anonymous_per_address {
            return None;
        }
        *total += 1;
        by_address.insert(address, of_address + 1);
        Some(AnonymousPermit { connections: Arc::clone(this), address })
    }
}

impl Drop for AnonymousPermit {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        let (total, by_address) = &mut *open;
        *total -= 1;
        if let Some(count) = by_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&self.address);
            }
        }
    }
}
