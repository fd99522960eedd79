//! What a drain or a rebalance would do.

use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Json, Router};
use skep_core::what_if;
use skep_docker::error::ApiError;
use skep_docker::extract;
use skep_proto::ControlError;
use skep_proto::model::planned_move::PlannedMove;

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/dry-runs/drain/{id}", get(drain)).route("/skep/dry-runs/rebalance", post(rebalance))
}

/// `GET /skep/dry-runs/drain/{id}`: what a drain would do with each task of the node (`skep node drain --dry-run`).
async fn drain(app: App, Path(id): Path<String>) -> Result<Json<Vec<PlannedMove>>, ApiError> {
    let state = app.control()?.current_state().await?;
    let node = id.parse().ok().and_then(|id| state.node(id));
    let node = node.ok_or(ControlError::NotFound { kind: "node", reference: id })?;
    answer(move || what_if::drain(&state, node.id)).await
}

/// `POST /skep/dry-runs/rebalance`: the moves of a rebalance of the services whose names are posted as a list (`skep
/// service rebalance --dry-run`).
async fn rebalance(
    app: App,
    extract::Json(names): extract::Json<Vec<String>>,
) -> Result<Json<Vec<PlannedMove>>, ApiError> {
    let state = app.control()?.current_state().await?;
    let mut services = Vec::new();
    for name in names {
        let service = state.service_named(&name).ok_or(ControlError::NotFound { kind: "service", reference: name })?;
        services.push(service.id);
    }
    answer(move || what_if::rebalance(&state, &services)).await
}

/// A large cluster takes seconds.
async fn answer(work: impl FnOnce() -> Vec<PlannedMove> + Send + 'static) -> Result<Json<Vec<PlannedMove>>, ApiError> {
    let moves = skep_io::task::spawn_blocking(work).await;
    Ok(Json(
        moves.map_err(|error| ControlError::Internal {
            context: "the dry run has failed".into(),
            source: error.into(),
        })?,
    ))
}
