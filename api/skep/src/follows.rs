//! `/skep/follows` and `/skep/hooks`: stacks that the cluster deploys from git. They are not below `/skep/stacks`, which
//! a stack's limited token may call.

use axum::body::Body;
use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use futures_util::StreamExt;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{self, Flag, Query};
use skep_proto::model::follow::Retry;
use skep_stack::follow::hook::{MAX_BYTES, Verifier};
use skep_stack::follow::{self, FollowRequest, Followed, Following};
use skep_stack::settings::{self, Settings, SettingsChange};
use skep_stack::{StackLimit, Stacks, VariablesAnswer, VariablesRequest};

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/follows", get(list))
        .route("/skep/follows/{stack}", post(start).delete(stop))
        .route("/skep/follows/{stack}/retry", post(retry))
        .route("/skep/follows/{stack}/settings", get(show_settings).post(change_settings))
        .route("/skep/follows/{stack}/variables", post(change_variables))
        .route("/skep/hooks/{stack}", post(hook))
}

/// `GET /skep/follows`: the followed stacks, each with its last commit and what became of it.
async fn list(app: App, limit: Option<Extension<StackLimit>>) -> Result<Json<Vec<Following>>, ApiError> {
    let mut all = follow::list(&*app.control()?.current_state().await?);
    all.retain(|one| limit.as_ref().is_none_or(|limit| limit.has(&one.stack)));
    Ok(Json(all))
}

/// `POST /skep/follows/{stack}`: deploys each new commit of a repository (`skep stack follow`).
async fn start(
    app: App,
    Path(stack): Path<String>,
    extract::Json(request): extract::Json<FollowRequest>,
) -> Result<Json<Followed>, ApiError> {
    Ok(Json(follow::follow(&*app.control()?, &stack, request).await?))
}

#[derive(Deserialize)]
struct StopQuery {
    #[serde(default)]
    settings: Flag,
}

/// `DELETE /skep/follows/{stack}`: deploys no further commit. With `settings`, the variables and rights end too.
async fn stop(app: App, Path(stack): Path<String>, Query(query): Query<StopQuery>) -> Result<StatusCode, ApiError> {
    if !query.settings.0 {
        follow::unfollow(&*app.control()?, &stack).await?;
    } else if !settings::end(&*app.control()?, &stack).await? {
        return Err(ApiError::not_found(format!("the stack {stack} has no repository, variables or rights")));
    }
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/follows/{stack}/retry`: deploys the newest commit again (`skep stack retry`).
async fn retry(
    app: App,
    Path(stack): Path<String>,
    extract::Json(retry): extract::Json<Retry>,
) -> Result<StatusCode, ApiError> {
    follow::retry(&*app.control()?, &stack, retry).await?;
    Ok(StatusCode::ACCEPTED)
}

/// `GET /skep/follows/{stack}/settings`: the names of the stack's variables, and its approved rights.
async fn show_settings(app: App, Path(stack): Path<String>) -> Result<Json<Settings>, ApiError> {
    Ok(Json(settings::show(&*app.control()?.current_state().await?, &stack)?))
}

/// `POST /skep/follows/{stack}/settings`: changes the stack's variables and rights.
async fn change_settings(
    app: App,
    Path(stack): Path<String>,
    extract::Json(change): extract::Json<SettingsChange>,
) -> Result<StatusCode, ApiError> {
    settings::change(&*app.control()?, &stack, &change).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /skep/follows/{stack}/variables`: changes the variables of any stack, and releases them (`skep env set`).
async fn change_variables(
    app: App,
    limit: Option<Extension<StackLimit>>,
    Path(stack): Path<String>,
    extract::Json(request): extract::Json<VariablesRequest>,
) -> Result<Json<VariablesAnswer>, ApiError> {
    Ok(Json(Stacks::new(app.backend)?.within(limit.map(|limit| limit.0)).change_variables(&stack, request).await?))
}

/// `POST /skep/hooks/{stack}`: has the leader look at the repository now. Signed with the stack's secret.
async fn hook(app: App, Path(stack): Path<String>, headers: HeaderMap, body: Body) -> Result<StatusCode, ApiError> {
    // The same answer for a stack that follows nothing, so that strangers learn no names.
    let refusal =
        || ApiError::unauthorized("the request is not signed with the secret that `skep stack follow` printed");
    let control = app.control()?;
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let mut verifier = Verifier::of(&control.state(), &stack, header).ok_or_else(refusal)?;
    let mut parts = body.into_data_stream();
    let mut bytes = 0;
    while let Some(part) = parts.next().await {
        let part = part.map_err(|_| refusal())?;
        bytes += part.len();
        if bytes > MAX_BYTES {
            return Err(refusal());
        }
        verifier.update(&part);
    }
    if !verifier.accepts() {
        return Err(refusal());
    }
    follow::wake(&*control, &stack).await?;
    Ok(StatusCode::ACCEPTED)
}
