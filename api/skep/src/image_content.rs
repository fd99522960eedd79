//! `/skep/images`, which Docker does not have: what managers ask this node for on behalf of other nodes.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::HeaderValue;
use serde::Deserialize;
use skep_backend::image_transfer::SharedManifest;
use skep_docker::error::ApiError;
use skep_docker::extract::{Json, Query};
use skep_docker::remote::image_headers::{ADDRESS, INDEX, IS_LOCAL, IS_PULLING, PLATFORM, TAGGED_AT};
use skep_proto::model::image_transfer::FetchImage;

use crate::state::Local;

pub(super) fn node_routes() -> Router<Local> {
    Router::new()
        .route("/skep/images/manifest", get(manifest))
        .route("/skep/images/blobs/{digest}", get(blob))
        .route("/skep/images/fetch", post(fetch))
}

#[derive(Deserialize)]
struct ManifestQuery {
    reference: String,
    /// Permits other nodes to read the image.
    ticket: Option<String>,
}

/// `GET /skep/images/manifest`: between nodes: the manifest of an image, or 404. The headers `x-skep-*` describe the
/// image, say where this node sends images to others, and whether it is pulling this one.
async fn manifest(State(local): State<Local>, Query(query): Query<ManifestQuery>) -> Response {
    let ManifestQuery { reference, ticket } = query;
    let address = local.engine.images_address().map(|address| address.to_string());
    let mut headers = vec![(ADDRESS, address)];
    let mut answer = match local.engine.image_manifest(&reference, ticket.as_deref()).await {
        Ok(SharedManifest { manifest, index, tagged_at, is_local, platform }) => {
            headers.extend([
                (INDEX, index),
                (TAGGED_AT, Some(tagged_at.to_string())),
                (IS_LOCAL, Some(is_local.to_string())),
                (PLATFORM, Some(platform)),
            ]);
            manifest.into_response()
        }
        Err(error) => {
            headers.push((IS_PULLING, Some(local.engine.is_pulling(&reference).to_string())));
            ApiError::from(error).into_response()
        }
    };
    for (name, value) in headers {
        if let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) {
            answer.headers_mut().insert(name, value);
        }
    }
    answer
}

/// `POST /skep/images/fetch`: between nodes: fetches an image from other nodes, and answers when it is there.
async fn fetch(State(local): State<Local>, Json(request): Json<FetchImage>) -> Result<axum::Json<()>, ApiError> {
    Ok(axum::Json(local.engine.fetch_image(request).await?))
}

#[derive(Deserialize)]
struct BlobQuery {
    #[serde(default)]
    offset: u64,
}

/// `GET /skep/images/blobs/{digest}`: between nodes: a layer or a document of an image, from `offset` on.
async fn blob(
    State(local): State<Local>,
    Path(digest): Path<String>,
    Query(query): Query<BlobQuery>,
) -> Result<Response, ApiError> {
    Ok(Body::from_stream(local.engine.image_blob(&digest, query.offset).await?).into_response())
}
