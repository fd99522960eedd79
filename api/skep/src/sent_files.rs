//! Files that travel with `skep apply`.

use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::post;
use axum::{Json, Router};
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{self, Query};
use skep_proto::model::sent_files::{VolumeAnswer, VolumeQuestion};
use skep_stack::{MAX_REQUEST_BYTES, files};

use crate::state::{App, Local};

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/stacks/{name}/files", post(upload))
}

pub(super) fn node_routes() -> Router<Local> {
    Router::new().route("/skep/files/node", post(on_node))
}

#[derive(Deserialize)]
struct UploadQuery {
    #[serde(default)]
    base: String,
}

/// `POST /skep/stacks/{name}/files`: takes the files of one mounted path, and returns the image that holds them.
async fn upload(
    app: App,
    Path(name): Path<String>,
    Query(query): Query<UploadQuery>,
    body: Body,
) -> Result<Json<files::Uploaded>, ApiError> {
    Ok(Json(files::receive(&app.backend, &name, &query.base, extract::body_stream(body)).await?))
}

/// `POST /skep/files/node`: between nodes: compares sent files with a volume of this node.
async fn on_node(State(local): State<Local>, body: Body) -> Result<Json<VolumeAnswer>, ApiError> {
    let bytes = extract::read_up_to(body, MAX_REQUEST_BYTES).await?;
    let question: VolumeQuestion =
        serde_json::from_slice(&bytes).map_err(|error| ApiError::bad_request(format!("invalid request: {error}")))?;
    drop(bytes);
    Ok(Json(local.engine.ask_volume(question).await?))
}
