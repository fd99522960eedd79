//! Connections of clients: accepting, TLS, and their end.

pub mod activity;
pub mod admission;
mod linger;
pub mod proxy_header;
pub mod tls;

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use self::activity::Activity;
use self::linger::Lingering;
use crate::table::logins::Logins;
use crate::{Gateway, request, sys};

/// Bytes of a request's line and headers.
pub const MAX_HEAD: usize = 64 << 10;
const MAX_STREAMS: u32 = 128;
/// For the header of the PROXY protocol, and for the handshake of TLS.
const OPENING: Duration = Duration::from_secs(10);
/// The kernel probes a connection that is silent for this long, so that streams of lost peers end.
pub const KEEPALIVE: Duration = Duration::from_secs(60);

/// The other end of a connection. It counts as open until this is dropped.
pub struct Client {
    pub gateway: Arc<Gateway>,
    /// After the PROXY protocol.
    pub address: IpAddr,
    pub header: HeaderValue,
    pub is_tls: bool,
    /// It is a proxy whose `X-Forwarded-*` headers count.
    pub is_trusted: bool,
    pub activity: Activity,
    /// Set by its first login that signs in a connection.
    pub logins: OnceLock<Arc<Logins>>,
    socket: RawFd,
}

pub fn listen(gateway: &Arc<Gateway>, socket: std::net::TcpListener, is_tls: bool) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    // Accepted sockets inherit these.
    sockopt::set_tcp_nodelay(&socket, true)?;
    keep_alive(&socket)?;
    let listener = TcpListener::from_std(socket)?;
    let gateway = Arc::clone(gateway);
    let tls = is_tls.then(|| tls::acceptor(&gateway)).transpose().map_err(io::Error::other)?;
    gateway.open.clone().spawn(async move {
        // The socket is closed, never shut down: the successor has the same one, with its queue.
        while let Some(accepted) = gateway.retiring.run_until_cancelled(listener.accept()).await {
            match accepted {
                Ok((stream, peer)) => {
                    drop(gateway.open.spawn(serve(Arc::clone(&gateway), stream, peer.ip(), tls.clone())))
                }
                // Out of file descriptors or memory.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    });
    Ok(())
}

fn keep_alive(socket: &impl std::os::fd::AsFd) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE)?;
    Ok(sockopt::set_tcp_keepintvl(socket, KEEPALIVE / 6)?)
}

/// Each stage is boxed: otherwise every connection would have the size of the largest one.
async fn serve(gateway: Arc<Gateway>, mut stream: TcpStream, peer: IpAddr, tls: Option<TlsAcceptor>) -> Option<()> {
    let settings = Arc::clone(&gateway.table.load().settings);
    let trusts = |address: IpAddr| settings.trusted_proxies.iter().any(|proxies| proxies.contains(&address));
    let mut address = peer.to_canonical();
    if settings.proxy_protocol && trusts(address) {
        let named = timeout(OPENING, Box::pin(proxy_header::read(&mut stream))).await.ok()?.ok()?;
        address = named.unwrap_or(address).to_canonical();
    }
    let is_trusted = trusts(address);
    let header = HeaderValue::try_from(address.to_string()).ok()?;
    gateway.admission.enter(address, is_trusted).then_some(())?;
    let activity = Activity::default();
    let logins = OnceLock::new();
    let socket = stream.as_raw_fd();
    let client =
        Arc::new(Client { gateway, address, header, is_tls: tls.is_some(), is_trusted, activity, logins, socket });
    let Some(tls) = tls else {
        // gRPC without TLS begins with the preface of HTTP/2 (RFC 9113 section 3.3).
        let mut first = [0; 4];
        timeout(activity::TICK, stream.peek(&mut first)).await.ok()?.ok()?;
        return match &first {
            b"PRI " => Box::pin(serve_http2(stream, client)).await,
            _ => Box::pin(serve_http1(stream, client)).await,
        };
    };
    let accept = Box::pin(async { tls.accept(stream).await.map(Box::new) });
    let mut stream = timeout(OPENING, accept).await.ok()?.ok()?;
    match stream.get_ref().1.alpn_protocol() {
        Some(tls::ACME) => timeout(OPENING, stream.shutdown()).await.ok()?.ok(),
        Some(b"h2") => Box::pin(serve_http2(stream, client)).await,
        _ => Box::pin(serve_http1(stream, client)).await,
    }
}

/// A retiring process announces the end in a response. `graceful_shutdown` would close an idle connection while a
/// request is on its way.
async fn serve_http1(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, client: Arc<Client>) -> Option<()> {
    let service = service_fn(|request| {
        let client = Arc::clone(&client);
        Box::pin(async move {
            let mut response = request::answer(&client, request).await;
            if client.gateway.retiring.is_cancelled() && response.status() != 101 {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, !>(response)
        })
    });
    let stream = TokioIo::new(Lingering::new(stream, Arc::clone(&client)));
    let connection =
        http1::Builder::new().max_buf_size(MAX_HEAD).title_case_headers(true).serve_connection(stream, service);
    tokio::select! {
        biased;
        served = connection.with_upgrades() => served.ok(),
        () = client.expired() => None,
    }
}

async fn serve_http2(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, client: Arc<Client>) -> Option<()> {
    let service = service_fn(|request| {
        let client = Arc::clone(&client);
        // Boxed, because hyper moves it several times on its way into a task.
        Box::pin(async move { Ok::<_, !>(request::answer(&client, request).await) })
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.max_header_list_size(MAX_HEAD as u32).max_concurrent_streams(MAX_STREAMS);
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let is_retiring = tokio::select! {
        biased;
        served = &mut connection => return served.ok(),
        () = client.expired() => false,
        () = client.gateway.retiring.cancelled() => true,
    };
    // GOAWAY twice, a round trip apart (RFC 9113 section 6.8).
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        served = connection => served.ok(),
        () = client.expired() => None,
        () = tokio::time::sleep(Duration::from_secs(1)), if !is_retiring => None,
    }
}

impl Client {
    async fn expired(&self) {
        self.activity.expired(|| sys::tcp_counters_of(self.socket).map_or(0, |counters| counters.bytes_acked)).await;
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.gateway.admission.leave(self.address);
    }
}
