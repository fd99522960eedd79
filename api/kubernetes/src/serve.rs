//! The listener on managers. It opens when the cluster has a record that asks for it, and closes with the manager.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use futures_util::StreamExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use skep_control::ControlPlane;
use skep_control::state::Followed;
use skep_proto::model::kube::namespace::API_PORT;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::CancellationToken;

use crate::access;
use crate::api::{Api, Authenticated};

/// Time limit for a handshake, and for the headers of a request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a node checks whether its manager has started, stopped or been replaced, and a manager retries a port that is in use.
const RETRY: Duration = Duration::from_secs(1);
/// Connections at a time. kubectl has one or two, a controller one for each kind at most.
const MAX_CONNECTIONS: usize = 2000;
/// Bytes of the headers of a request.
const MAX_HEADERS: u32 = 64 << 10;

/// TLS with the node's current certificate; `None` while the node is in no cluster.
pub type TlsSettings = Arc<dyn Fn() -> Option<Arc<ServerConfig>> + Send + Sync>;

#[derive(Clone)]
pub struct Settings {
    pub listen: SocketAddr,
    /// For clients that ask for the name of managers, as those with a kubeconfig of skep do.
    pub manager_tls: TlsSettings,
    /// For other clients: with a certificate for the names and addresses of the host.
    pub host_tls: TlsSettings,
    /// The node's address on the routing mesh, where pods reach the API; `None` until it has one.
    pub mesh: Arc<dyn Fn() -> Option<Ipv4Addr> + Send + Sync>,
    /// TLS with a certificate for the names and the address that pods use.
    pub pod_tls: TlsSettings,
}

impl Api {
    /// Runs the listener while this node is a manager.
    pub async fn run(self, settings: Settings, stop: CancellationToken) {
        loop {
            if let Ok(control) = self.backend.control() {
                let api = self.renewed();
                tokio::select! {
                    () = api.listen(&*control, &settings) => {}
                    () = self.until_replaced(&control) => continue,
                    () = stop.cancelled() => return,
                }
            }
            tokio::select! {
                () = tokio::time::sleep(RETRY) => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Waits until the node has left its cluster, was demoted, or runs another manager.
    async fn until_replaced(&self, control: &Arc<dyn ControlPlane>) {
        while self.backend.control().is_ok_and(|now| Arc::ptr_eq(&now, control)) {
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Listens while the record exists.
    async fn listen(&self, control: &dyn ControlPlane, settings: &Settings) {
        while until_record(control, true).await {
            let listener = loop {
                match TcpListener::bind(settings.listen).await {
                    Ok(listener) => break listener,
                    Err(error) => {
                        tracing::warn!(address = %settings.listen, %error, "the Kubernetes API cannot listen");
                        tokio::time::sleep(RETRY * 10).await;
                    }
                }
            };
            tracing::info!(address = %settings.listen, "the Kubernetes API is served");
            tokio::select! {
                () = self.accept(listener, settings) => {}
                () = self.listen_for_pods(settings) => {}
                _ = until_record(control, false) => tracing::info!("the Kubernetes API is turned off"),
            }
        }
    }

    /// Listens on the routing mesh, unless the other listener gets those connections.
    async fn listen_for_pods(&self, settings: &Settings) {
        let is_covered = settings.listen.ip().is_unspecified() && settings.listen.port() == API_PORT;
        loop {
            if let Some(address) = (settings.mesh)()
                && !is_covered
                && let Ok(listener) = TcpListener::bind((address, API_PORT)).await
            {
                return self.accept(listener, settings).await;
            }
            tokio::time::sleep(if is_covered { Duration::MAX } else { RETRY }).await;
        }
    }

    async fn accept(&self, listener: TcpListener, settings: &Settings) {
        // Connections end with this future.
        let mut connections = JoinSet::new();
        let mut open = Open::default();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = connections.join_next() => continue,
            };
            let local = accepted.as_ref().ok().and_then(|(stream, _)| stream.local_addr().ok());
            let is_pod = local.zip((settings.mesh)()).is_some_and(|(local, mesh)| local.ip().to_canonical() == mesh);
            let Ok((stream, _)) = accepted else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            if open.make_room(MAX_CONNECTIONS) {
                let has_token = Arc::new(AtomicBool::new(false));
                let task =
                    connections.spawn(self.clone().serve(stream, settings.clone(), is_pod, Arc::clone(&has_token)));
                open.0.push_back((task, has_token));
            }
        }
    }

    async fn serve(self, stream: TcpStream, settings: Settings, is_pod: bool, has_token: Arc<AtomicBool>) {
        let _ = stream.set_nodelay(true);
        let handshake = async {
            let started = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await.ok()?;
            let tls = match started.client_hello().server_name() {
                _ if is_pod => &settings.pod_tls,
                Some(access::SERVER_NAME) => &settings.manager_tls,
                _ => &settings.host_tls,
            };
            started.into_stream(tls()?).await.ok()
        };
        let Ok(Some(stream)) = tokio::time::timeout(TIMEOUT, handshake).await else { return };
        let service = service_fn(move |request: http::Request<Incoming>| {
            let api = self.clone();
            let has_token = Arc::clone(&has_token);
            async move {
                let response = api.respond(request.map(Body::new)).await;
                has_token.fetch_or(response.extensions().get::<Authenticated>().is_some(), Ordering::Relaxed);
                Ok::<_, !>(response)
            }
        });
        let mut server = auto::Builder::new(TokioExecutor::new());
        server.http1().timer(TokioTimer::new()).header_read_timeout(TIMEOUT);
        server.http2().timer(TokioTimer::new()).max_header_list_size(MAX_HEADERS).keep_alive_interval(TIMEOUT);
        if let Err(error) = server.serve_connection_with_upgrades(TokioIo::new(stream), service).await {
            tracing::debug!(error, "a connection to the Kubernetes API ended");
        }
    }
}

/// The tasks of connections, oldest first, each with whether its client has shown a token.
#[derive(Default)]
struct Open(VecDeque<(AbortHandle, Arc<AtomicBool>)>);

impl Open {
    /// Whether there is room for another connection. At the limit the oldest one without a token is closed, so that
    /// strangers cannot lock users out.
    fn make_room(&mut self, limit: usize) -> bool {
        self.0.retain(|(task, _)| !task.is_finished());
        if self.0.len() < limit {
            return true;
        }
        let anonymous = self.0.iter().position(|(_, has_token)| !has_token.load(Ordering::Relaxed));
        anonymous.and_then(|oldest| self.0.remove(oldest)).map(|(task, _)| task.abort()).is_some()
    }
}

/// Waits until the record that turns the API on exists, or is gone; false when the manager stops.
async fn until_record(control: &dyn ControlPlane, exists: bool) -> bool {
    let Followed { state, mut changes } = control.follow();
    let mut is_there = access::is_on(&state);
    // A held version of the state costs memory.
    drop(state);
    while is_there != exists {
        let Some(change) = changes.next().await else { return false };
        is_there = access::is_on(&change.state);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_without_a_token_give_way() {
        let mut tasks = JoinSet::<()>::new();
        let mut open = Open::default();
        for has_token in [true, false, true] {
            open.0.push_back((tasks.spawn(std::future::pending()), Arc::new(has_token.into())));
        }
        let anonymous = open.0[1].0.id();
        assert!(open.make_room(3));
        assert_eq!(tasks.join_next().await.unwrap().unwrap_err().id(), anonymous);
        assert!(!open.make_room(2), "users keep their connections");
    }
}
