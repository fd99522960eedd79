//! `/skep/volumes`, which Docker does not have: the copies of volumes on all nodes, and which one is current.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use http::StatusCode;
use skep_docker::error::ApiError;
use skep_docker::extract::{AnyJson, Json};
use skep_proto::model::Labels;
use skep_proto::model::recovery::RecoveryRequest;
use skep_proto::model::survey::{Survey, SurveyQuery};
use skep_proto::model::transfer::{MoveProgress, MoveRequest, MoveRoute};
use skep_proto::model::volume::{VolumeChoice, VolumeCopy};

use crate::state::{App, Local};

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/volumes", get(list))
        .route("/skep/volumes/{name}/use", post(choose))
        .route("/skep/volumes/{name}/forget", post(forget))
        .route("/skep/volumes/{name}/move", post(relocate))
        .route("/skep/volumes/{name}/labels", post(set_labels))
        .route("/skep/volumes/{name}/recover", post(recover))
}

pub(super) fn node_routes() -> Router<Local> {
    Router::new()
        .route("/skep/moves/node", post(incoming))
        .route("/skep/standbys/node", post(standbys))
        .route("/skep/survey/node", post(survey))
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

/// `POST /skep/volumes/{name}/labels`: sets labels for backups and standbys; an empty value removes one (`skep volume set`).
async fn set_labels(app: App, Path(name): Path<String>, Json(labels): Json<Labels>) -> Result<StatusCode, ApiError> {
    app.control()?.protect()?.set_volume(&name, labels).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/volumes/{name}/recover`: begins or cancels a restore or a failover (`skep volume restore`, `failover`).
async fn recover(
    app: App,
    Path(name): Path<String>,
    Json(request): Json<RecoveryRequest>,
) -> Result<StatusCode, ApiError> {
    app.control()?.protect()?.recover_volume(&name, request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/survey/node`: between nodes: what this node has of the paths and volumes that a stack is to mount.
async fn survey(
    State(local): State<Local>,
    AnyJson(query): AnyJson<SurveyQuery>,
) -> Result<axum::Json<Survey>, ApiError> {
    Ok(axum::Json(local.engine.survey(query).await?))
}

/// `POST /skep/standbys/node`: between nodes: how old this node's standby copies are.
async fn standbys(State(local): State<Local>) -> axum::Json<BTreeMap<String, Duration>> {
    axum::Json(local.engine.standby_ages())
}

/// `POST /skep/moves/node`: between nodes: how far moves to this node, its backups and its restores are.
async fn incoming(State(local): State<Local>) -> axum::Json<BTreeMap<String, MoveProgress>> {
    axum::Json(local.engine.incoming_volumes())
}
