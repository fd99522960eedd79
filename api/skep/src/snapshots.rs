//! Snapshots of volumes, which Docker does not have.

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::{delete, get, post};
use http::StatusCode;
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{Json, Query};
use skep_proto::model::recovery::{Snapshot, SnapshotCall, SnapshotList, SnapshotRequest};

use crate::state::{App, Local};

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/snapshots", get(list))
        .route("/skep/volumes/{name}/snapshots", post(create))
        .route("/skep/volumes/{name}/snapshots/{snapshot}", delete(remove))
}

pub(super) fn node_routes() -> Router<Local> {
    Router::new().route("/skep/snapshots/node", post(on_node))
}

#[derive(Deserialize)]
struct NodeQuery {
    #[serde(default)]
    node: String,
}

/// `GET /skep/snapshots`: the snapshots of volumes on all nodes (`skep volume snapshot ls`).
async fn list(app: App) -> Result<axum::Json<SnapshotList>, ApiError> {
    Ok(axum::Json(app.backend.snapshots().await?))
}

/// `POST /skep/volumes/{name}/snapshots`: makes a snapshot of a volume and of those that its tasks use too.
async fn create(
    app: App,
    Path(name): Path<String>,
    Json(request): Json<SnapshotRequest>,
) -> Result<axum::Json<Vec<Snapshot>>, ApiError> {
    Ok(axum::Json(app.backend.create_snapshot(&name, request).await?))
}

/// `DELETE /skep/volumes/{name}/snapshots/{snapshot}`: removes a snapshot.
async fn remove(
    app: App,
    Path((name, snapshot)): Path<(String, String)>,
    Query(query): Query<NodeQuery>,
) -> Result<StatusCode, ApiError> {
    app.backend.remove_snapshot(&name, &snapshot, &query.node).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/snapshots/node`: between nodes: creates, lists or removes snapshots on this node.
async fn on_node(
    State(local): State<Local>,
    Json(call): Json<SnapshotCall>,
) -> Result<axum::Json<Vec<Snapshot>>, ApiError> {
    Ok(axum::Json(local.engine.snapshots(call).await?))
}
