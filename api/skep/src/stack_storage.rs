//! The storage of stacks.

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use futures_util::future::join_all;
use http::StatusCode;
use serde::Deserialize;
use skep_backend::EngineError;
use skep_docker::error::ApiError;
use skep_docker::extract::{AnyJson, Query};
use skep_proto::model::cgroup::ContainerUpdate;
use skep_proto::model::engine::ContainerRestart;
use skep_proto::model::survey::StorageOrder;
use skep_stack::{StackLimit, inventory};

use crate::state::{App, Local};

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/stacks/{name}/storage", get(list).delete(remove))
}

pub(super) fn node_routes() -> Router<Local> {
    Router::new().route("/skep/stack-storage/node", post(on_node))
}

/// `GET /skep/stacks/{name}/storage`: the volumes, folders and paths of a stack, also of a removed one.
async fn list(app: App, Path(stack): Path<String>) -> Result<Json<Vec<inventory::Listed>>, ApiError> {
    Ok(Json(inventory::list(&*app.control()?.current_state().await?, &stack)?))
}

#[derive(Deserialize)]
struct RemoveQuery {
    storage: String,
}

/// `DELETE /skep/stacks/{name}/storage`: deletes one of them by its name in the file (`skep stack storage rm`).
async fn remove(
    app: App,
    limit: Option<Extension<StackLimit>>,
    Path(stack): Path<String>,
    Query(query): Query<RemoveQuery>,
) -> Result<StatusCode, ApiError> {
    if limit.is_some() {
        return Err(ApiError::forbidden(
            "a token that is limited to stacks deletes no storage: ask an admin".to_owned(),
        ));
    }
    inventory::remove(&*app.control()?, &app.backend, &stack, &query.storage).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/stack-storage/node`: between nodes: stops or starts what a stack takes over, or deletes its volumes.
async fn on_node(State(local): State<Local>, AnyJson(order): AnyJson<StorageOrder>) -> Result<Json<()>, ApiError> {
    let engine = &local.engine;
    let stop = |id: String| async move {
        if engine.container(&id).await?.config.restart == ContainerRestart::Always {
            engine.update(&id, with_policy(ContainerRestart::UnlessStopped)).await?;
        }
        engine.stop(&id, None, None).await
    };
    for stopped in join_all(order.stop.into_iter().map(stop)).await {
        if !matches!(stopped, Err(EngineError::NoSuchContainer(_))) {
            stopped?;
        }
    }
    for (id, restart) in order.start {
        engine.update(&id, with_policy(restart)).await.map_err(|error| ApiError::conflict(error.to_string()))?;
        engine.start(&id).await?;
    }
    for volume in &order.remove {
        engine.remove_volume(volume, true).await?;
    }
    Ok(Json(()))
}

fn with_policy(restart: ContainerRestart) -> ContainerUpdate {
    ContainerUpdate { restart: Some(restart), ..ContainerUpdate::default() }
}
