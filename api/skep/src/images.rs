//! `/skep/images`, which Docker does not have: the images of all nodes (`skep image ls --cluster`), and images for nodes that
//! will need them (`skep image push IMAGE NODE…`).

use std::collections::BTreeMap;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::StreamExt;
use http::header::CONTENT_TYPE;
use skep_docker::error::ApiError;
use skep_docker::extract::Json;
use skep_docker_json::types::extensions::Deliver;
use skep_proto::model::storage::ClusterImages;

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/images", get(list))
        .route("/skep/images/deliver", post(deliver))
        .route("/skep/images/local", post(local))
}

/// `GET /skep/images`: the images of all nodes (`skep image ls --cluster`).
async fn list(State(app): State<App>) -> Result<axum::Json<ClusterImages>, ApiError> {
    Ok(axum::Json(app.backend.cluster_images().await?))
}

/// `POST /skep/images/local`: takes a list of references, and returns the digests of those that were only built or
/// loaded in the cluster.
async fn local(State(app): State<App>, Json(references): Json<Vec<String>>) -> axum::Json<BTreeMap<String, String>> {
    axum::Json(app.backend.local_digests(&references).await)
}

/// `POST /skep/images/deliver`: copies an image to nodes (`skep image push IMAGE NODE…`). Answers with a line of JSON
/// for each node, as soon as it has the image or has failed.
async fn deliver(State(app): State<App>, Json(request): Json<Deliver>) -> Result<Response, ApiError> {
    let delivered = app.backend.deliver_image(&request.image, &request.nodes).await?;
    let lines = delivered.map(|node| {
        let mut line = serde_json::to_vec(&node)?;
        line.push(b'\n');
        Ok::<_, serde_json::Error>(Bytes::from(line))
    });
    Ok(([(CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response())
}
