//! `/skep/stacks`: plans, applies and revisions of stacks. Docker has no such routes: its client deploys a stack object by
//! object.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Path;
use axum::routing::{delete, get, post};
use axum::{Extension, Json, Router};
use http::StatusCode;
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{self, Flag, Query};
use skep_docker_json::stack::RevisionJson;
use skep_proto::model::stack::release::Release;
use skep_stack::release::ReleaseStatus;
use skep_stack::sealed::{self, Recipient};
use skep_stack::settings::Values;
use skep_stack::{
    Amendment, Answer, ExportFormat, Exported, MAX_REQUEST_BYTES, Progress, Request, RevisionResult, Rollback,
    StackContext, StackLimit, Stacks,
};

use crate::state::App;

/// How long a request for progress waits for the end of the apply.
const WAIT: Duration = Duration::from_millis(500);

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/stacks/apply", post(apply))
        .route("/skep/stacks/{name}/progress", get(progress))
        .route("/skep/stacks/{name}/apply", delete(cancel))
        .route("/skep/stacks/{name}/releases", get(releases))
        .route("/skep/stacks/{name}/releases/{number}", get(release))
        .route("/skep/stacks/{name}/revisions", get(revisions))
        .route("/skep/stacks/{name}/revisions/{number}/result", post(mark))
        .route("/skep/stacks/{name}/export", get(export))
        .route("/skep/stacks/{name}/context", get(context))
        .route("/skep/stacks/{name}/variables", get(variables))
        .route("/skep/stacks/{name}/amendment", get(amendment))
        .route("/skep/stacks/{name}/rollback", get(rollback))
        .route("/skep/stacks/{name}/recipient", post(recipient))
}

/// `POST /skep/stacks/apply`: returns the plan of a stack, and writes it (`skep apply`).
async fn apply(
    app: App,
    limit: Option<Extension<StackLimit>>,
    headers: http::HeaderMap,
    body: Body,
) -> Result<Json<Answer>, ApiError> {
    let stacks = Stacks::new(app.backend)?.within(limit.map(|limit| limit.0));
    let bytes = extract::read_up_to(body, MAX_REQUEST_BYTES).await?;
    let request: Request =
        serde_json::from_slice(&bytes).map_err(|error| ApiError::bad_request(format!("invalid request: {error}")))?;
    drop(bytes);
    super::old_client::check(&headers, &request.wanted)?;
    Ok(Json(stacks.apply(request).await.or_else(Answer::of_error)?))
}

#[derive(Deserialize)]
struct ProgressQuery {
    apply: Option<u64>,
}

/// `GET /skep/stacks/{name}/progress`: how far the writes of a release are, by default the last; `null` without one.
async fn progress(
    app: App,
    Path(name): Path<String>,
    Query(query): Query<ProgressQuery>,
) -> Result<Json<Option<Progress>>, ApiError> {
    Ok(Json(Stacks::new(app.backend)?.progress(&name, query.apply, WAIT).await?))
}

/// `DELETE /skep/stacks/{name}/apply`: stops the apply that is in progress.
async fn cancel(app: App, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    Stacks::new(app.backend)?.cancel(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /skep/stacks/{name}/releases`: the releases of a stack with their plans and verdicts, oldest first.
async fn releases(app: App, Path(name): Path<String>) -> Result<Json<Vec<Release>>, ApiError> {
    Ok(Json(Stacks::new(app.backend)?.releases(&name).await?))
}

/// `GET /skep/stacks/{name}/releases/{number}`: the state of a release and of its services.
async fn release(app: App, Path((name, number)): Path<(String, String)>) -> Result<Json<ReleaseStatus>, ApiError> {
    let number =
        number.parse().map_err(|_| ApiError::bad_request(format!("{number:?} is not the number of a release")))?;
    Ok(Json(Stacks::new(app.backend)?.release(&name, number).await?))
}

#[derive(Deserialize)]
struct RevisionsQuery {
    #[serde(default)]
    last: Flag,
}

/// `GET /skep/stacks/{name}/revisions`: the history of a stack, oldest first.
async fn revisions(
    app: App,
    Path(name): Path<String>,
    Query(query): Query<RevisionsQuery>,
) -> Result<Json<Vec<RevisionJson>>, ApiError> {
    let mut all: Vec<_> = Stacks::new(app.backend)?.revisions(&name).await?.into_iter().map(RevisionJson).collect();
    Ok(Json(if query.last.0 { all.pop().into_iter().collect() } else { all }))
}

/// `POST /skep/stacks/{name}/revisions/{number}/result`: marks a revision without a verdict as failed.
async fn mark(
    app: App,
    Path((name, number)): Path<(String, String)>,
    extract::Json(result): extract::Json<RevisionResult>,
) -> Result<StatusCode, ApiError> {
    let number =
        number.parse().map_err(|_| ApiError::bad_request(format!("{number:?} is not the number of a revision")))?;
    Stacks::new(app.backend)?.mark(&name, number, result.failed).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct ExportQuery {
    #[serde(default)]
    format: ExportFormat,
}

/// `GET /skep/stacks/{name}/export`: a stack as a Compose file or as Kubernetes manifests.
async fn export(
    app: App,
    Path(name): Path<String>,
    Query(query): Query<ExportQuery>,
) -> Result<Json<Exported>, ApiError> {
    Ok(Json(Stacks::new(app.backend)?.export(&name, query.format).await?))
}

/// `GET /skep/stacks/{name}/context`: what a client must know of the cluster to read manifests for a stack.
async fn context(app: App, Path(name): Path<String>) -> Result<Json<StackContext>, ApiError> {
    Ok(Json(Stacks::new(app.backend)?.context(&name).await?))
}

/// `GET /skep/stacks/{name}/variables`: the values of a stack's stored variables, and the cluster's base domain.
async fn variables(app: App, Path(name): Path<String>) -> Result<Json<Values>, ApiError> {
    Ok(Json(Stacks::new(app.backend)?.values(&name).await?))
}

/// `GET /skep/stacks/{name}/amendment`: the apply that gives a stack's services its stored variables.
async fn amendment(app: App, Path(name): Path<String>) -> Result<Json<Amendment>, ApiError> {
    Ok(Json(Stacks::new(app.backend)?.amendment(&name).await?))
}

#[derive(Deserialize)]
struct RollbackQuery {
    revision: Option<u64>,
    #[serde(default)]
    keep_secrets: Flag,
}

/// `GET /skep/stacks/{name}/rollback`: the apply that returns a stack to a revision (`skep stack rollback`).
async fn rollback(
    app: App,
    Path(name): Path<String>,
    Query(query): Query<RollbackQuery>,
) -> Result<Json<Request>, ApiError> {
    let rollback = Rollback { revision: query.revision, keep_secrets: query.keep_secrets.0 };
    Ok(Json(Stacks::new(app.backend)?.rollback(&name, rollback).await?))
}

/// `POST /skep/stacks/{name}/recipient`: the public key for which the secrets of a stack are encrypted.
async fn recipient(app: App, Path(name): Path<String>) -> Result<Json<Recipient>, ApiError> {
    Ok(Json(sealed::recipient(&*app.control()?, &name).await?))
}
