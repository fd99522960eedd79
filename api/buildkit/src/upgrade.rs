//! Connections that change from HTTP/1.1 to HTTP/2 after a request.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderMap, HeaderValue, StatusCode};
use hyper::server::conn::http2;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::service::TowerToHyperService;

use crate::session::Offer;
use crate::wire::{ControlServer, LlbBridgeServer};
use crate::{Face, MESSAGE_BYTES, bridge, control};

/// `POST /grpc`: the client calls.
pub async fn grpc(State(face): State<Arc<Face>>, request: Request) -> Response {
    upgrade(request, |connection| async move {
        let control = ControlServer::new(control::Service(face.clone()))
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        let bridge = LlbBridgeServer::new(bridge::Service(face))
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        let services = Router::new()
            .route_service("/moby.buildkit.v1.Control/{call}", control)
            .route_service("/moby.buildkit.v1.frontend.LLBBridge/{call}", bridge)
            .fallback(|| async { tonic::Status::unimplemented("unknown service").into_http::<Body>() });
        let server = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .serve_connection(connection, TowerToHyperService::new(services));
        if let Err(error) = server.await {
            tracing::debug!(%error, "a connection of a build client ended");
        }
    })
}

/// `POST /session`: the daemon calls.
pub async fn session(State(face): State<Arc<Face>>, request: Request) -> Response {
    let offer = offer(request.headers());
    upgrade(request, |connection| async move { face.sessions.serve(offer, connection).await })
}

/// What the headers of a new session say of it.
pub fn offer(headers: &HeaderMap) -> Offer {
    let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_owned();
    Offer {
        id: headers.get("x-docker-expose-session-uuid").map(text).unwrap_or_default(),
        shared_key: headers.get("x-docker-expose-session-sharedkey").map(text).unwrap_or_default(),
        calls: headers.get_all("x-docker-expose-session-grpc-method").iter().map(text).collect(),
    }
}

/// Answers 101 and gives the connection to `serve`.
fn upgrade<F>(mut request: Request, serve: impl FnOnce(Upgraded) -> F + Send + 'static) -> Response
where
    F: Future<Output = ()> + Send + 'static,
{
    if request.headers().get(UPGRADE).is_none_or(|to| to != "h2c") {
        return (StatusCode::BAD_REQUEST, "this path is for build clients, which upgrade to h2c").into_response();
    }
    let upgraded = hyper::upgrade::on(&mut request);
    skep_io::task::spawn(async move {
        match upgraded.await {
            Ok(connection) => serve(connection).await,
            Err(error) => tracing::debug!(%error, "a build client left before the upgrade"),
        }
    });
    let mut response = StatusCode::SWITCHING_PROTOCOLS.into_response();
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static("h2c"));
    response
}
