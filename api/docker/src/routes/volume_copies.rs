//! `/skep/volumes`, which Docker does not have: the copies of volumes on all nodes, and which one is current.

use axum::Router;
use axum::extract::Path;
use axum::routing::{get, post};
use http::StatusCode;
use skep_operations::volumes;
use skep_proto::model::volume::{VolumeChoice, VolumeCopy};

use crate::error::ApiError;
use crate::extract::Json;
use crate::state::App;

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/volumes", get(list))
        .route("/skep/volumes/{name}/use", post(choose))
        .route("/skep/volumes/{name}/forget", post(forget))
}

/// `GET /skep/volumes`: the copies of volumes that the cluster knows, with their nodes.
async fn list(app: App) -> Result<axum::Json<Vec<VolumeCopy>>, ApiError> {
    Ok(axum::Json(volumes::copies(&*app.control()?.current_state().await?)))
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
