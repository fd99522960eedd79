//! Serves a router on listeners and on single connections.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use super::client_socket::ClientSocket;
use super::connection_slots::{ConnectionSlot, ConnectionSlots, Counted};
use super::listener::{self, Accepted, Listener};
use super::peer::Peer;
use super::request_body::RequestBody;
use crate::closable::{Closable, Closer};

/// Time limit for the headers of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit on the connections of one listener, so that clients cannot use up the daemon's memory and file descriptors.
const MAX_CONNECTIONS: usize = 4096;
/// Pause after a failed accept, for example without free file descriptors, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Listens on a Unix socket with owner root, group `skep` if the host has it, and mode 0660. Replaces the socket of a
/// daemon that no longer runs.
///
/// # Errors
/// `AddrInUse` when another process serves the path, and errors of the file system.
pub async fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    if path.exists() {
        if tokio::net::UnixStream::connect(path).await.is_ok() {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                format!("another process serves {}: is a daemon running already?", path.display()),
            ));
        }
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    if let Some(group) = group_id("skep")? {
        std::os::unix::fs::chown(path, None, Some(group))?;
    }
    Ok(listener)
}

/// Lets the members of a group use a socket.
///
/// # Errors
/// When the group does not exist, and errors of the file system.
pub fn give_to_group(socket: &Path, group: &str) -> io::Result<()> {
    let missing = || io::Error::new(io::ErrorKind::NotFound, format!("this host has no group {group}"));
    std::os::unix::fs::chown(socket, None, Some(group_id(group)?.ok_or_else(missing)?))
}

/// The id of a group (group(5)); `None` when it does not exist.
fn group_id(name: &str) -> io::Result<Option<u32>> {
    let text = match std::fs::read_to_string("/etc/group") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    Ok(parse_group(&text, name))
}

fn parse_group(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next() == Some(name)).then(|| fields.nth(1)?.parse().ok()).flatten()
    })
}

/// Serves `router` until `stop` is cancelled, then gives running requests `grace` to finish.
///
/// # Errors
/// None: an error on a connection ends only that connection.
pub async fn serve(
    listener: impl Into<Listener>,
    router: Router,
    stop: CancellationToken,
    grace: Duration,
) -> io::Result<()> {
    serve_at_most(MAX_CONNECTIONS, listener.into(), router, stop, grace).await;
    Ok(())
}

async fn serve_at_most(limit: usize, listener: Listener, router: Router, stop: CancellationToken, grace: Duration) {
    let slots = ConnectionSlots::new(limit);
    let connections = TaskTracker::new();
    let ends = Ends { stop, abort: CancellationToken::new() };
    loop {
        let next = async { Ok::<_, io::Error>((listener.accept().await?, slots.take().await)) };
        let accepted = tokio::select! {
            () = ends.stop.cancelled() => break,
            accepted = next => accepted,
        };
        match accepted {
            Ok((accepted, slot)) => {
                let evicted = slot.evicted();
                let served = serve_client(accepted, slot, router.clone(), ends.clone());
                connections.spawn(evicted.run_until_cancelled_owned(served));
            }
            Err(error) => {
                tracing::warn!(%error, "a connection was not accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    connections.close();
    if tokio::time::timeout(grace, connections.wait()).await.is_err() {
        // Some streams never end by themselves, such as followed logs.
        ends.abort.cancel();
        connections.wait().await;
    }
}

/// When connections end: idle ones on `stop`, all on `abort`.
#[derive(Clone)]
struct Ends {
    stop: CancellationToken,
    abort: CancellationToken,
}

async fn serve_client(accepted: Accepted, slot: ConnectionSlot, router: Router, ends: Ends) {
    match accepted {
        Accepted::Unix(stream) => {
            let peer = Peer::unix(&stream);
            until_end(Counted::new(ClientSocket::new(stream), slot), router, (peer, None), ends).await;
        }
        Accepted::Tcp(stream) => {
            if listener::prepare(&stream).is_ok() {
                let peer = Peer::tcp(&stream);
                until_end(Counted::new(ClientSocket::new(stream), slot), router, (peer, None), ends).await;
            }
        }
        Accepted::Tls(stream, client, settings) => {
            let peer = Peer::tcp(&stream);
            let handshake = tokio::select! {
                handshake = listener::handshake(stream, settings) => handshake,
                () = ends.stop.cancelled() => return,
            };
            match handshake {
                Ok(stream) => {
                    let (stream, closer) = Closable::new(stream);
                    until_end(Counted::new(stream, slot), router, (peer, Some(closer)), ends).await;
                }
                Err(error) => tracing::info!(%client, %error, "a client of the API was refused"),
            }
        }
    }
}

async fn until_end(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    router: Router,
    client: Client,
    ends: Ends,
) {
    let mut connection = std::pin::pin!(connection(stream, router, client));
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = ends.stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                result = connection => result,
                () = ends.abort.cancelled() => Ok(()),
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "a connection ended");
    }
}

/// Serves `router` on one connection until the client closes it or an upgrade takes it over. For streams that other
/// nodes open.
///
/// # Errors
/// When the connection breaks.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    router: Router,
) -> Result<(), hyper::Error> {
    connection(stream, router, (None, None)).await
}

/// The extensions of the requests of a connection. Tokens come only over TLS, so only that can be closed.
type Client = (Option<Peer>, Option<Closer>);
type Answer = std::pin::Pin<Box<dyn Future<Output = Result<http::Response<Body>, !>> + Send>>;

fn connection<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    stream: S,
    router: Router,
    client: Client,
) -> hyper::server::conn::http1::UpgradeableConnection<
    TokioIo<S>,
    impl hyper::service::Service<http::Request<Incoming>, Response = http::Response<Body>, Error = !, Future = Answer>,
> {
    let service = service_fn(move |request: http::Request<Incoming>| -> Answer {
        let router = router.clone();
        let (peer, closer) = client.clone();
        Box::pin(async move {
            let mut request = request.map(|body| Body::new(RequestBody::new(body)));
            if let Some(peer) = peer {
                request.extensions_mut().insert(peer);
            }
            if let Some(closer) = closer {
                request.extensions_mut().insert(closer);
            }
            router.oneshot(request).await
        })
    });
    hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_found_by_its_name() {
        let text = "root:x:0:\nskep:x:991:alice,bob\nskepx:x:5:\n";
        assert_eq!(parse_group(text, "skep"), Some(991));
        assert_eq!(parse_group(text, "ske"), None);
    }

    #[tokio::test]
    async fn a_socket_that_nobody_serves_is_replaced_and_one_that_is_served_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("docker.sock");
        drop(bind_unix(&path).await.unwrap());
        let second = bind_unix(&path).await.unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
        assert_eq!(bind_unix(&path).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(second);
    }

    #[tokio::test]
    async fn at_the_limit_a_silent_client_makes_room_and_others_are_waited_for() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("docker.sock");
        let stop = CancellationToken::new();
        let listener = bind_unix(&path).await.unwrap().into();
        let server = tokio::spawn(serve_at_most(1, listener, Router::new(), stop.clone(), Duration::ZERO));
        let ask = async || {
            let mut client = tokio::net::UnixStream::connect(&path).await.unwrap();
            client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
            client
        };
        let mut silent = tokio::net::UnixStream::connect(&path).await.unwrap();
        let mut first = ask().await;
        assert_eq!(first.read_u8().await.unwrap(), b'H');
        assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
        let mut second = ask().await;
        assert!(tokio::time::timeout(Duration::from_millis(50), second.read_u8()).await.is_err());
        drop(first);
        assert_eq!(second.read_u8().await.unwrap(), b'H');
        stop.cancel();
        server.await.unwrap();
    }
}
