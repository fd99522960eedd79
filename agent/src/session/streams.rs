//! Byte streams to managers, on which this node serves its engine's API.
//!
//! The node connects, because workers have no open port. The manager is then the HTTP client on the stream, and one
//! stream serves one connection of a user: `exec`, `logs` and `attach` upgrade it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use skep_backend::BoxDuplex;
use skep_proto::model::session::OpenStream;
use tracing::{debug, warn};

use super::transport::Transport;

/// Limit for the connection. A user of the manager waits for it.
const DIAL: Duration = Duration::from_secs(5);

pub trait StreamService: Send + Sync + 'static {
    /// Serves a stream until it ends.
    fn serve(&self, stream: BoxDuplex) -> BoxFuture<'static, ()>;
}

/// An HTTP service, such as an axum router, as [`StreamService`].
#[derive(Debug, Clone)]
pub struct Http<S>(pub S);

impl<S, B> StreamService for Http<S>
where
    S: tower::Service<Request<Incoming>, Response = Response<B>, Error = !> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    fn serve(&self, stream: BoxDuplex) -> BoxFuture<'static, ()> {
        let service = TowerToHyperService::new(self.0.clone());
        Box::pin(async move {
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades();
            if let Err(error) = connection.await {
                debug!(error = %skep_proto::chain(&error), "a manager's stream ended early");
            }
        })
    }
}

/// Connects to the manager that requested the stream, and serves it.
pub(super) async fn serve(transport: Arc<dyn Transport>, service: Arc<dyn StreamService>, open: OpenStream) {
    match tokio::time::timeout(DIAL, transport.attach(open.manager, open.nonce)).await {
        Ok(Ok(stream)) => service.serve(stream).await,
        Ok(Err(error)) => {
            warn!(manager = %open.manager, error = %skep_proto::chain(&error), "cannot open a stream to the manager")
        }
        Err(_) => warn!(manager = %open.manager, "the manager that requested a stream does not answer"),
    }
}
