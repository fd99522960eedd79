//! `/skep/volumes`, which Docker does not have: the copies of volumes on all nodes, and which one is current.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use http::StatusCode;
use skep_proto::model::transfer::{MoveProgress, MoveRequest, MoveRoute};
use skep_proto::model::volume::{VolumeChoice, VolumeCopy};

use crate::error::ApiError;
use crate::extract::Json;
use crate::state::{App, Local};

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/volumes", get(list))
        .route("/skep/volumes/{name}/use", post(choose))
        .route("/skep/volumes/{name}/forget", post(forget))
        .route("/skep/volumes/{name}/move", post(relocate))
}

pub(crate) fn node_routes() -> Router<Local> {
    Router::new().route("/skep/moves/node", post(incoming))
}

/// `GET /skep/volumes`: the copies of volumes that the cluster knows, with their nodes.
async fn list(app: App) -> Result<axum::Json<Vec<VolumeCopy>>, ApiError> {
    Ok(axum::Json(app.backend.volume_copies().await?))
}

/// `POST /skep/volumes/{name}/use`: chooses the copy of a volume that tasks use (`skep volume use`).
async fn choose(app: App, Path(name): Path<String>, Json(choice): Json<VolumeChoice>) -> Result<StatusCode, ApiError> {
    app.control()?.use_volume(&name, choice).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/volumes/{name}/forget`: makes the cluster forget where a volume is (`skep volume forget`).
async fn forget(app: App, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    app.control()?.forget_volume(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/volumes/{name}/move`: begins or cancels the move of a volume to another node (`skep volume move`).
async fn relocate(
    app: App,
    Path(name): Path<String>,
    Json(request): Json<MoveRequest>,
) -> Result<axum::Json<MoveRoute>, ApiError> {
    Ok(axum::Json(app.control()?.move_volume(&name, request).await?))
}

/// `POST /skep/moves/node`: between nodes: how far the volumes are that move to this node.
async fn incoming(State(local): State<Local>) -> axum::Json<BTreeMap<String, MoveProgress>> {
    axum::Json(local.engine.incoming_volumes())
}
