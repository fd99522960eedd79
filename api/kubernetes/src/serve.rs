//! The listener on managers. It opens when the cluster has a record that asks for it, and closes with the manager.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::StreamExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use skep_backend::ControlPlane;
use skep_backend::state::Followed;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, DocumentId, Meta};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::api::Api;
use crate::{access, planner};

/// Time limit for a handshake, and for the headers of a request.
const PATIENCE: Duration = Duration::from_secs(30);
/// Interval at which a worker checks whether it has been promoted, and a manager retries a port that is in use.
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
    pub tls: TlsSettings,
}

impl Api {
    /// Runs the planner and the listener while this node is a manager.
    pub async fn run(self, settings: Settings, stop: CancellationToken) {
        loop {
            if let (Ok(control), Some(node)) = (self.backend.control(), self.backend.node()) {
                tokio::select! {
                    // Ends with the manager.
                    () = planner::run(&self.backend, Arc::clone(&control), node) => {}
                    () = self.listen(&*control, &settings) => {}
                    () = stop.cancelled() => return,
                }
            }
            tokio::select! {
                () = tokio::time::sleep(RETRY) => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Listens while the record exists; ends with the manager.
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
                _ = until_record(control, false) => tracing::info!("the Kubernetes API is turned off"),
            }
        }
    }

    async fn accept(&self, listener: TcpListener, settings: &Settings) {
        let places = Arc::new(tokio::sync::Semaphore::new(MAX_CONNECTIONS));
        // Connections end with this future.
        let mut connections = tokio::task::JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = connections.join_next() => continue,
            };
            let (Ok((stream, _)), Some(config)) = (accepted, (settings.tls)()) else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
            let api = self.clone();
            connections.spawn(async move {
                api.serve(stream, config).await;
                drop(place);
            });
        }
    }

    async fn serve(self, stream: TcpStream, config: Arc<ServerConfig>) {
        let _ = stream.set_nodelay(true);
        let accepted = tokio::time::timeout(PATIENCE, TlsAcceptor::from(config).accept(stream)).await;
        let Ok(Ok(stream)) = accepted else { return };
        let service = service_fn(move |request: http::Request<Incoming>| {
            let api = self.clone();
            async move { Ok::<_, Infallible>(api.respond(request.map(Body::new)).await) }
        });
        let mut server = auto::Builder::new(TokioExecutor::new());
        server.http1().timer(TokioTimer::new()).header_read_timeout(PATIENCE);
        server.http2().timer(TokioTimer::new()).max_header_list_size(MAX_HEADERS).keep_alive_interval(PATIENCE);
        if let Err(error) = server.serve_connection_with_upgrades(TokioIo::new(stream), service).await {
            tracing::debug!(error, "a connection to the Kubernetes API ended");
        }
    }
}

/// Waits until the record that turns the API on exists, or is gone; false when the manager stops.
async fn until_record(control: &dyn ControlPlane, exists: bool) -> bool {
    let Followed { state, mut changes } = control.follow();
    let mut is_there = state.document(access::RECORD).is_some();
    // A held version of the state costs memory.
    drop(state);
    while is_there != exists {
        let Some(change) = changes.next().await else { return false };
        is_there = change.state.document(access::RECORD).is_some();
    }
    true
}

/// The record that turns the API on.
pub fn record() -> Document {
    let id = DocumentId::random(&mut rand::rng());
    let content = SecretData(b"{}".to_vec().into());
    Document { id, meta: Meta::default(), path: access::RECORD.to_owned(), content }
}
