//! Limits of containers, and what they use.

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::StreamExt;
use serde::Deserialize;
use skep_docker_json::spec::{limits, stats};
use skep_docker_json::types::container as json;
use skep_docker_json::types::host_config::HostConfig;
use skep_proto::model::stats::Measured;

use crate::error::ApiError;
use crate::extract::{ApiVersion, Flag, Json, Query};
use crate::state::Local;
use crate::stream;

/// Every node serves these routes for its own containers.
pub(crate) fn routes() -> Router<Local> {
    Router::new().route("/containers/{id}/update", post(update)).route("/containers/{id}/stats", get(stats))
}

/// Below this version a limit of processes cannot be updated, and clients send a meaningless one.
const FIRST_WITH_PIDS: ApiVersion = ApiVersion(1, 40);

/// `POST /containers/{id}/update` (Engine API, Container, "Update a container").
async fn update(
    State(local): State<Local>,
    version: ApiVersion,
    Path(id): Path<String>,
    Json(mut body): Json<HostConfig>,
) -> Result<axum::Json<json::ContainerUpdated>, ApiError> {
    if version < FIRST_WITH_PIDS {
        body.pids_limit = None;
    }
    let (change, mut warnings) = limits::read_update(&body)?;
    warnings.extend(local.engine.update(&id, change).await?);
    Ok(axum::Json(json::ContainerUpdated { warnings: (!warnings.is_empty()).then_some(warnings) }))
}

#[derive(Deserialize)]
struct StatsQuery {
    stream: Option<Flag>,
    #[serde(default, rename = "one-shot")]
    one_shot: Flag,
}

/// `GET /containers/{id}/stats` (Engine API, Container, "Get container stats based on resource usage"). One
/// measurement a second. Each has the one before it in `precpu_stats`, so the first comes after a second; with
/// `one-shot` it comes at once, without an earlier one.
async fn stats(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<StatsQuery>,
) -> Result<Response, ApiError> {
    let is_stream = query.stream.is_none_or(|stream| stream.0);
    if is_stream && query.one_shot.0 {
        return Err(ApiError::bad_request("cannot have stream=true and one-shot=true"));
    }
    let config = local.engine.container(&id).await?.config;
    // dockerd sends the first measurement of a stream at once, from which clients compute a wrong percentage.
    let is_complete = !query.one_shot.0;
    let measured = local.engine.stats(&id).await?.filter(move |measured| {
        let is_wanted = measured.as_ref().is_none_or(|measured| !is_complete || measured.before.is_some());
        std::future::ready(is_wanted)
    });
    let name = config.shown_name().to_owned();
    let id = config.id.to_string();
    let show = move |measured: Option<Measured>| {
        // Other clients may have been watching for a while.
        let measured = measured.map(|all| if is_complete { all } else { Measured { before: None, ..all } });
        stats::show(&name, &id, measured.as_ref())
    };
    let mut shown = measured.map(show).boxed();
    if is_stream {
        return Ok(stream::ndjson(shown));
    }
    let only = shown.next().await.ok_or_else(|| ApiError::not_found("the container was removed"))?;
    Ok(axum::Json(only).into_response())
}
