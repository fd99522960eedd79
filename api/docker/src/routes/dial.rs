//! `/containers/{id}/dial`, which Docker does not have: a connection to a port of a container, for `kubectl port-forward`.

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::routing::post;
use futures_util::StreamExt;
use serde::Deserialize;
use skep_backend::engine::Attached;
use skep_docker_json::detach::Detach;
use skep_proto::model::engine::{Output, OutputStream};
use tokio_util::io::ReaderStream;

use crate::error::ApiError;
use crate::extract::{ApiVersion, Query};
use crate::state::Local;
use crate::stream::{Content, Hijack};

pub(crate) fn routes() -> Router<Local> {
    Router::new().route("/containers/{id}/dial", post(dial))
}

#[derive(Deserialize)]
struct DialQuery {
    port: u16,
}

/// `POST /containers/{id}/dial`: upgrades to a connection with a TCP port of the container, for `kubectl port-forward`.
async fn dial(
    State(local): State<Local>,
    version: ApiVersion,
    Path(id): Path<String>,
    Query(query): Query<DialQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let (reader, writer) = tokio::io::split(local.engine.dial(&id, query.port).await?);
    let output = ReaderStream::with_capacity(reader, 32 << 10)
        .map(|piece| Ok(Output { stream: OutputStream::Stdout, bytes: piece? }));
    let attached = Attached { tty: true, input: Some(Box::new(writer)), output: output.boxed() };
    Ok(Hijack::of(request).connect(Content::Bytes, attached, Detach::never(), version, &local.stream_tasks))
}
