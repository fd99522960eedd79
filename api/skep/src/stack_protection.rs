//! `/skep/protection`: the policies and recovery points of stacks. They are not below `/skep/stacks`, which a token that
//! is limited to stacks reaches.

use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Json, Router};
use http::StatusCode;
use serde::Deserialize;
use skep_core::exposure::Exposure;
use skep_docker::error::ApiError;
use skep_docker::extract::{AnyJson, Query};
use skep_proto::model::backup::BackupList;
use skep_proto::model::stack::points::Work;
use skep_proto::model::stack::policy::Policy;
use skep_stack::protection;
use skep_stack::restore_plan::{self, RestoreChoice, RestorePlan};

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/protection/policy", get(policy).post(set_policy))
        .route("/skep/protection/points", get(points))
        .route("/skep/protection/stacks/{name}", get(show))
        .route("/skep/protection/stacks/{name}/job", post(begin).delete(cancel))
        .route("/skep/protection/stacks/{name}/restore-plan", post(plan_restore))
}

#[derive(Deserialize)]
struct PolicyQuery {
    stack: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PointsQuery {
    stack: String,
    target: String,
}

/// `GET /skep/protection/policy`: the policy that is set for `stack`, or without it the cluster's default.
async fn policy(app: App, Query(query): Query<PolicyQuery>) -> Result<Json<Option<Policy>>, ApiError> {
    Ok(Json(protection::policy(&*app.control()?.current_state().await?, query.stack.as_deref())?))
}

/// `POST /skep/protection/policy`: replaces it (`skep stack protect`).
async fn set_policy(
    app: App,
    Query(query): Query<PolicyQuery>,
    AnyJson(policy): AnyJson<Policy>,
) -> Result<StatusCode, ApiError> {
    protection::set_policy(app.control()?.protect()?.points(), query.stack.as_deref(), policy).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /skep/protection/points`: the recovery points of all stacks in `target`, or in the target of `stack`.
async fn points(app: App, Query(query): Query<PointsQuery>) -> Result<Json<BackupList>, ApiError> {
    Ok(Json(protection::list(app.control()?.protect()?.points(), &query.stack, &query.target).await?))
}

/// `GET /skep/protection/stacks/{name}`: what the loss of a node or of all would cost a stack, and its last job.
async fn show(app: App, Path(stack): Path<String>) -> Result<Json<Exposure>, ApiError> {
    Ok(Json(protection::exposure(&*app.control()?.current_state().await?, &stack)?))
}

/// `POST /skep/protection/stacks/{name}/job`: has the leader make, restore or remove a recovery point.
async fn begin(app: App, Path(stack): Path<String>, AnyJson(mut work): AnyJson<Work>) -> Result<Json<u64>, ApiError> {
    if let Work::Restore(restore) = &mut work {
        restore.author = app.backend.author.as_deref().map(str::to_owned);
    }
    Ok(Json(protection::begin(app.control()?.protect()?.points(), &stack, work).await?))
}

/// `DELETE /skep/protection/stacks/{name}/job`: cancels that.
async fn cancel(app: App, Path(stack): Path<String>) -> Result<StatusCode, ApiError> {
    protection::cancel(&*app.control()?, &stack).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/protection/stacks/{name}/restore-plan`: chooses what a restore takes, and says what that would replace.
async fn plan_restore(
    app: App,
    Path(stack): Path<String>,
    AnyJson(choice): AnyJson<RestoreChoice>,
) -> Result<Json<RestorePlan>, ApiError> {
    Ok(Json(restore_plan::plan(&app.backend, &stack, &choice).await?))
}
