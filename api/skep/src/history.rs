//! `/skep/logs`, `/skep/failures`, `/skep/load` and `/skep/changes`: what has happened, also to tasks that are gone.
//!
//! ```text
//! client -> GET /skep/logs on a manager -> POST /skep/logs/node on every node, in parallel
//! ```

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use futures_util::StreamExt;
use serde::Deserialize;
use skep_backend::events::ChangeQuery;
use skep_docker::error::ApiError;
use skep_docker::extract::{AnyJson, Flag, Query};
use skep_docker::stream::ndjson;
use skep_docker_json::time::parse_time;
use skep_observe::changes::Changes;
use skep_proto::model::Timestamp;
use skep_proto::model::history::{Failures, HistoryQuery, LoadHistory, LogBatch, MissingNode, Origin};
use skep_stack::StackLimit;

use crate::state::{App, Local};

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/logs", get(logs))
        .route("/skep/failures", get(failures))
        .route("/skep/load", get(load))
        .route("/skep/changes", get(changes))
}

pub(super) fn node_routes() -> Router<Local> {
    Router::new()
        .route("/skep/logs/node", post(node_logs))
        .route("/skep/failures/node", post(node_failures))
        .route("/skep/load/history/node", post(node_load))
}

type Limit = Option<Extension<StackLimit>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SearchQuery {
    stack: Option<String>,
    service: Option<String>,
    task: Option<String>,
    since: Option<String>,
    until: Option<String>,
    grep: Option<String>,
    tail: Option<usize>,
    #[serde(default)]
    follow: Flag,
}

/// `GET /skep/logs`: the lines of present and past tasks of all nodes, by time; a batch of them on each line.
async fn logs(State(app): State<App>, limit: Limit, Query(query): Query<SearchQuery>) -> Result<Response, ApiError> {
    let SearchQuery { stack, service, task, since, until, grep, tail, follow } = query;
    let selected = select(&limit, stack, service, [since, until])?;
    let query = HistoryQuery { task_id: task, grep, tail, follow: follow.0, ..selected };
    let batches = app.backend.search_logs(query)?.map(move |mut batch| {
        hide_nodes(&limit, &mut batch.origins, &mut batch.missing);
        batch
    });
    Ok(ndjson(batches.boxed()))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FailuresQuery {
    stack: Option<String>,
    service: Option<String>,
    since: Option<String>,
    until: Option<String>,
    grep: Option<String>,
}

/// `GET /skep/failures`: the failures of present and past tasks with their causes and last lines, oldest first.
async fn failures(
    State(app): State<App>,
    limit: Limit,
    Query(query): Query<FailuresQuery>,
) -> Result<Json<Failures>, ApiError> {
    let FailuresQuery { stack, service, since, until, grep } = query;
    let mut found =
        app.backend.failures(&HistoryQuery { grep, ..select(&limit, stack, service, [since, until])? }).await?;
    hide_nodes(&limit, found.failures.iter_mut().map(|failure| &mut failure.origin), &mut found.missing);
    Ok(Json(found))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StepsQuery {
    stack: Option<String>,
    service: Option<String>,
    since: Option<String>,
    until: Option<String>,
    #[serde(default)]
    step: u64,
}

/// `GET /skep/load`: CPU and memory of services in the last week, a point every `step` seconds.
async fn load(
    State(app): State<App>,
    limit: Limit,
    Query(query): Query<StepsQuery>,
) -> Result<Json<LoadHistory>, ApiError> {
    let StepsQuery { stack, service, since, until, step } = query;
    let query = HistoryQuery { step_seconds: step, ..select(&limit, stack, service, [since, until])? };
    let mut found = app.backend.load_history(&query).await?;
    hide_nodes(&limit, [], &mut found.missing);
    Ok(Json(found))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangesQuery {
    #[serde(default)]
    name: String,
    since: Option<String>,
    until: Option<String>,
}

/// `GET /skep/changes`: who changed what in the last 90 days, of objects whose names begin with `name`; oldest first.
async fn changes(State(app): State<App>, Query(query): Query<ChangesQuery>) -> Result<Json<Changes>, ApiError> {
    let times = select(&None, None, None, [query.since, query.until])?;
    times.check().map_err(ApiError::bad_request)?;
    let [since, until] =
        [times.since.unwrap_or(0), times.until.unwrap_or(u64::MAX)].map(|at| Timestamp(at / 1_000_000));
    let events = app.control()?.changes(ChangeQuery { since, until, name: query.name, kind: None }).await;
    let events = events.map_err(|error| ApiError::bad_gateway(format!("the changes cannot be read: {error}")))?;
    Ok(Json(Changes::of(events)))
}

/// `POST /skep/logs/node`: between nodes: the lines of this node's present and past tasks.
async fn node_logs(State(local): State<Local>, AnyJson(query): AnyJson<HistoryQuery>) -> Result<Response, ApiError> {
    let line = |batch: std::io::Result<LogBatch>| {
        let mut line = serde_json::to_vec(&batch?)?;
        line.push(b'\n');
        Ok::<_, std::io::Error>(line)
    };
    Ok(Response::new(Body::from_stream(local.engine.search_logs(query).await?.map(line))))
}

/// `POST /skep/failures/node`: between nodes: the failures of this node's present and past tasks.
async fn node_failures(
    State(local): State<Local>,
    AnyJson(query): AnyJson<HistoryQuery>,
) -> Result<Json<Failures>, ApiError> {
    Ok(Json(local.engine.failures(query).await?))
}

/// `POST /skep/load/history/node`: between nodes: what services used on this node in the last week.
async fn node_load(
    State(local): State<Local>,
    AnyJson(query): AnyJson<HistoryQuery>,
) -> Result<Json<LoadHistory>, ApiError> {
    Ok(Json(local.engine.load_history(query).await?))
}

/// A token that is limited to stacks selects only within them.
fn select(
    limit: &Limit,
    stack: Option<String>,
    service: Option<String>,
    times: [Option<String>; 2],
) -> Result<HistoryQuery, ApiError> {
    let stacks = match (limit, stack) {
        (Some(Extension(limit)), Some(stack)) if !limit.has(&stack) => {
            let own = limit.stacks.join(" or ");
            let text = format!("this token is limited to stacks, and cannot use the stack {stack}: take {own}");
            return Err(ApiError::forbidden(text));
        }
        (_, Some(stack)) => vec![stack],
        (Some(Extension(limit)), None) => limit.stacks.to_vec(),
        (None, None) => Vec::new(),
    };
    let [since, until] = times.map(|text| parse_time(&text.unwrap_or_default()).map_err(ApiError::bad_request));
    Ok(HistoryQuery { stacks, service, since: since?, until: until?, ..HistoryQuery::default() })
}

/// A token that is limited to stacks knows nodes only by their ids.
fn hide_nodes<'a>(limit: &Limit, origins: impl IntoIterator<Item = &'a mut Origin>, missing: &mut [MissingNode]) {
    if limit.is_some() {
        origins.into_iter().for_each(|origin| origin.node.clone_from(&origin.node_id));
        missing.iter_mut().for_each(|missing| missing.node.clone_from(&missing.node_id));
    }
}
