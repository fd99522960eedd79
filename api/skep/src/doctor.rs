//! `/skep/doctor`, `/skep/doctor/node`, `/skep/load/node` and `/skep/storage/node`, which Docker does not have.
//!
//! ```text
//! client -> GET /skep/doctor on a manager -> POST /skep/doctor/node on every node, in parallel
//! ```

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Extension, Router};
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{AnyJson, Query};
use skep_observe::overview::Audience;
use skep_proto::model::doctor::{Diagnosis, Question, Report};
use skep_proto::model::load::{LoadQuery, LoadReport};
use skep_proto::model::storage::StorageReport;

use crate::state::{App, Local};

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/doctor", get(cluster))
}

pub(super) fn node_routes() -> Router<Local> {
    Router::new()
        .route("/skep/doctor/node", post(node))
        .route("/skep/load/node", post(load))
        .route("/skep/storage/node", post(storage))
}

/// `POST /skep/doctor/node`: between nodes: the report of this node.
async fn node(
    State(local): State<Local>,
    AnyJson(question): AnyJson<Question>,
) -> Result<axum::Json<Report>, ApiError> {
    Ok(axum::Json(local.engine.doctor(question).await?))
}

/// `POST /skep/load/node`: between nodes: what this node and its containers used in the last hour.
async fn load(
    State(local): State<Local>,
    AnyJson(query): AnyJson<LoadQuery>,
) -> Result<axum::Json<LoadReport>, ApiError> {
    Ok(axum::Json(local.engine.node_load(query).await?))
}

/// `POST /skep/storage/node`: between nodes: the images and volumes of this node with their sizes.
async fn storage(State(local): State<Local>) -> Result<axum::Json<StorageReport>, ApiError> {
    Ok(axum::Json(local.engine.storage().await?))
}

#[derive(Deserialize)]
struct ClusterQuery {
    node: Option<String>,
}

/// `GET /skep/doctor`: the findings of all nodes, or of one (`node`, by id, unique prefix or host name).
async fn cluster(
    State(app): State<App>,
    audience: Option<Extension<Audience>>,
    Query(query): Query<ClusterQuery>,
) -> Result<axum::Json<Diagnosis>, ApiError> {
    let audience = audience.map_or(Audience::Admins, |asked| asked.0);
    Ok(axum::Json(skep_observe::doctor::diagnose(&app.backend, query.node.as_deref(), audience).await?))
}
