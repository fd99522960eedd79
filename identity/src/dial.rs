//! Outgoing connections to other nodes: transport, TLS and timeouts.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use hyper_util::rt::TokioIo;
use rustls::{AlertDescription, ClientConfig};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use crate::live::{LiveIdentity, client_config};
use crate::verify::{ClientSide, Expect, Trust};

/// A bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Opens transport connections. Simulations have their own implementation.
#[async_trait]
pub trait Dialer: Send + Sync + 'static {
    /// Opens a connection to `to`, without TLS.
    ///
    /// # Errors
    /// When the node cannot be reached.
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>>;
}

/// Connects through TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpDialer;

#[async_trait]
impl Dialer for TcpDialer {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

/// Timeouts of a connection. Without keepalive, a client would use a connection forever after its peer was cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// For the transport connection and the TLS handshake together.
    pub connect: Duration,
    /// Interval between HTTP/2 pings.
    pub keepalive_interval: Duration,
    /// Timeout for the answer to a ping.
    pub keepalive_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(5),
        }
    }
}

/// Why there is no connection to a node.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to {address}")]
pub struct ConnectError {
    pub address: SocketAddr,
    pub source: tonic::transport::Error,
}

/// Opens gRPC channels to nodes of the cluster with this node's certificate. Cheap to clone.
#[derive(Clone)]
pub struct Connector {
    live: LiveIdentity,
    dialer: Arc<dyn Dialer>,
    timing: Timing,
    is_refused_as_removed: Arc<AtomicBool>,
}

impl Connector {
    pub fn new(live: LiveIdentity, dialer: Arc<dyn Dialer>) -> Self {
        Self { live, dialer, timing: Timing::default(), is_refused_as_removed: Arc::default() }
    }

    /// The same connector with other timeouts.
    pub fn with_timing(&self, timing: Timing) -> Self {
        Self { timing, ..self.clone() }
    }

    /// Whether a node has refused this one as removed from the cluster, since the last call. In TLS 1.3 that arrives
    /// after the client's handshake, and gRPC reports only a broken connection.
    pub fn take_removal(&self) -> bool {
        self.is_refused_as_removed.swap(false, Ordering::Relaxed)
    }

    /// The credentials that its connections use.
    pub fn live(&self) -> &LiveIdentity {
        &self.live
    }

    /// A channel that connects at its first use and reconnects after a failure. Each connection uses the latest
    /// credentials and roots.
    pub fn channel(&self, address: SocketAddr, expect: Expect) -> Channel {
        endpoint(address, self.timing).connect_with_connector_lazy(self.tls(address, expect))
    }

    /// Like [`Self::channel`], with the caller's timeouts and window sizes. The address in `endpoint` is ignored.
    pub fn channel_with(&self, endpoint: Endpoint, address: SocketAddr, expect: Expect) -> Channel {
        endpoint.connect_with_connector_lazy(self.tls(address, expect))
    }

    /// Like [`Self::channel`], but connects at once.
    ///
    /// # Errors
    /// When the node cannot be reached in time, or does not match `expect`.
    pub async fn connect(&self, address: SocketAddr, expect: Expect) -> Result<Channel, ConnectError> {
        endpoint(address, self.timing)
            .connect_with_connector(self.tls(address, expect))
            .await
            .map_err(|source| ConnectError { address, source })
    }

    /// Like [`Self::connect`], without this node's certificate.
    pub(crate) async fn connect_anonymously(
        &self,
        address: SocketAddr,
        expect: Expect,
    ) -> Result<Channel, ConnectError> {
        let verifier = ClientSide::new(Trust::Live(Arc::clone(&self.live.0)), expect);
        connect_with(address, client_config(verifier, None, Arc::clone(self.live.clock())), Arc::clone(&self.dialer))
            .await
    }

    fn tls(&self, address: SocketAddr, expect: Expect) -> TlsDial {
        let dialer = Arc::clone(&self.dialer);
        let is_refused_as_removed = Arc::clone(&self.is_refused_as_removed);
        TlsDial { address, tls: self.live.client_config(expect), dialer, is_refused_as_removed }
    }
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").field("timing", &self.timing).finish_non_exhaustive()
    }
}

/// Connects without a client certificate, for nodes that join.
pub(crate) async fn connect_with(
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    dialer: Arc<dyn Dialer>,
) -> Result<Channel, ConnectError> {
    endpoint(address, Timing::default())
        .connect_with_connector(TlsDial { address, tls, dialer, is_refused_as_removed: Arc::default() })
        .await
        .map_err(|source| ConnectError { address, source })
}

fn endpoint(address: SocketAddr, timing: Timing) -> Endpoint {
    // The scheme is http, because the connector below adds TLS itself.
    Endpoint::from_shared(format!("http://{address}"))
        .expect("an address makes a valid authority")
        .connect_timeout(timing.connect)
        .http2_keep_alive_interval(timing.keepalive_interval)
        .keep_alive_timeout(timing.keepalive_timeout)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
}

/// Limit on unacknowledged bytes of a stream: 1 MiB, the size of a snapshot's chunk.
const STREAM_WINDOW: u32 = 1 << 20;
/// Limit on unacknowledged bytes of a connection.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// How long the peer may take to receive the rest of a connection that this side has closed.
const LINGER: Duration = Duration::from_secs(60);

/// A `tower` connector that opens a transport connection and adds TLS.
#[derive(Clone)]
struct TlsDial {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    dialer: Arc<dyn Dialer>,
    is_refused_as_removed: Arc<AtomicBool>,
}

type TlsStream = TokioIo<Watched>;

impl tower::Service<http::Uri> for TlsDial {
    type Response = TlsStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TlsStream>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        let Self { address, tls, dialer, is_refused_as_removed } = self.clone();
        Box::pin(async move {
            let stream = dialer.dial(address).await?;
            // The verifier ignores the name: certificates name nodes, not addresses.
            let name = ServerName::IpAddress(address.ip().into());
            let stream = TlsConnector::from(tls).connect(name, stream).await?;
            Ok(TokioIo::new(Watched { stream, is_refused_as_removed, linger: None }))
        })
    }
}

/// A connection that notes the alert for a revoked certificate.
struct Watched {
    stream: tokio_rustls::client::TlsStream<Box<dyn Stream>>,
    is_refused_as_removed: Arc<AtomicBool>,
    /// Set once the sending side is closed.
    linger: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer).map_err(|error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
            if cause == Some(&rustls::Error::AlertReceived(AlertDescription::CertificateRevoked)) {
                self.is_refused_as_removed.store(true, Ordering::Relaxed);
            }
            error
        })
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Waits for the peer to close too. A closed socket answers the peer's next window update with a reset, and discards
    /// what it has not sent yet.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, linger, .. } = &mut *self;
        if linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
        }
        let linger = linger.get_or_insert_with(|| Box::pin(tokio::time::sleep(LINGER)));
        let mut discarded = [0; 1024];
        while linger.as_mut().poll(cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            if ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer)).is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
