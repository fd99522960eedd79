//! `/swarm` (Engine API, Swarm).

use axum::Router;
use axum::routing::{get, post};
use serde::Deserialize;
use skep_control::Rotations;
use skep_docker_json::spec::cluster;
use skep_docker_json::types::swarm as json;

use crate::error::ApiError;
use crate::extract::{Flag, Json, Query, object_version};
use crate::state::App;

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/swarm", get(inspect))
        .route("/swarm/init", post(init))
        .route("/swarm/join", post(join))
        .route("/swarm/leave", post(leave))
        .route("/swarm/update", post(update))
        .route("/swarm/unlock", post(unlock))
        .route("/swarm/unlockkey", get(unlock_key))
}

/// `GET /swarm` (Engine API, Swarm, "Inspect swarm").
async fn inspect(app: App) -> Result<axum::Json<json::Swarm>, ApiError> {
    let cluster = app.control()?.cluster().await?;
    Ok(axum::Json(cluster::show(&cluster, true)))
}

/// `POST /swarm/init` (Engine API, Swarm, "Initialize a new swarm"). The answer is the node's id, a JSON string.
async fn init(app: App, Json(body): Json<json::InitRequest>) -> Result<axum::Json<String>, ApiError> {
    let request = cluster::read_init(body)?;
    Ok(axum::Json(app.backend.swarm.init(request).await?.to_string()))
}

/// `POST /swarm/join` (Engine API, Swarm, "Join an existing swarm").
async fn join(app: App, Json(body): Json<json::JoinRequest>) -> Result<(), ApiError> {
    let request = cluster::read_join(body)?;
    Ok(app.backend.swarm.join(request).await?)
}

#[derive(Deserialize)]
struct LeaveQuery {
    #[serde(default)]
    force: Flag,
}

/// `POST /swarm/leave` (Engine API, Swarm, "Leave a swarm").
async fn leave(app: App, Query(query): Query<LeaveQuery>) -> Result<(), ApiError> {
    app.backend.swarm.leave(query.force.0).await.map_err(ApiError::leaving)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct UpdateQuery {
    version: Option<String>,
    #[serde(default)]
    rotate_worker_token: Flag,
    #[serde(default)]
    rotate_manager_token: Flag,
    #[serde(default)]
    rotate_manager_unlock_key: Flag,
}

/// `POST /swarm/update` (Engine API, Swarm, "Update a swarm").
async fn update(app: App, Query(query): Query<UpdateQuery>, Json(body): Json<json::SwarmSpec>) -> Result<(), ApiError> {
    let control = app.control()?;
    let version = object_version("swarm", query.version.as_deref())?;
    let spec = cluster::read(body)?;
    let rotate = Rotations {
        worker_token: query.rotate_worker_token.0,
        manager_token: query.rotate_manager_token.0,
        unlock_key: query.rotate_manager_unlock_key.0,
    };
    Ok(control.update_cluster(version, spec, rotate).await?)
}

/// `POST /swarm/unlock` (Engine API, Swarm, "Unlock a locked manager").
async fn unlock(app: App, Json(body): Json<json::UnlockRequest>) -> Result<(), ApiError> {
    Ok(app.backend.swarm.unlock(&body.unlock_key).await?)
}

/// `GET /swarm/unlockkey` (Engine API, Swarm, "Get the unlock key"). The key is empty while autolock is off.
async fn unlock_key(app: App) -> Result<axum::Json<json::UnlockKey>, ApiError> {
    let control = app.control()?;
    let unlock_key = if control.cluster().await?.spec.autolock { control.unlock_key().await? } else { String::new() };
    Ok(axum::Json(json::UnlockKey { unlock_key }))
}
