//! `/skep/logins`: the logins to registries that the cluster stores.

use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{self, Query};
use skep_operations::logins;
use skep_proto::model::registry_auth::Login;
use skep_stack::is_stack_name;

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/logins", get(list).post(store).delete(remove))
}

/// `GET /skep/logins`: the stored logins, without their passwords.
async fn list(app: App) -> Result<Json<Vec<Login>>, ApiError> {
    let all = logins::stored(&*app.control()?.current_state().await?).logins;
    Ok(Json(all.into_iter().map(|login| Login { password: Default::default(), ..login }).collect()))
}

/// `POST /skep/logins`: stores a login for the cluster or for a stack (`skep registry login`).
async fn store(app: App, extract::Json(login): extract::Json<Login>) -> Result<StatusCode, ApiError> {
    if !login.stack.is_empty() && !is_stack_name(&login.stack) {
        return Err(ApiError::bad_request(format!("{:?} is not a valid name of a stack", login.stack)));
    }
    logins::put(&app.backend, login).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct LoginQuery {
    #[serde(default)]
    stack: String,
    registry: String,
}

/// `DELETE /skep/logins`: removes a login.
async fn remove(app: App, Query(query): Query<LoginQuery>) -> Result<StatusCode, ApiError> {
    logins::remove(&*app.control()?, &query.stack, &query.registry).await?;
    Ok(StatusCode::NO_CONTENT)
}
