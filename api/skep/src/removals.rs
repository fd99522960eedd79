//! `/skep/removals`: removals of whole stacks, which only an admin may plan or run. They are not below `/skep/stacks`,
//! which a stack's limited token may call.

use axum::extract::Path;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use skep_docker::error::ApiError;
use skep_docker::extract::{self, Flag, Query};
use skep_stack::Stacks;
use skep_stack::removal::{RemovalAnswer, RemovalPlan, RemovalRequest, StackRemoval};

use crate::state::App;

pub(super) fn routes() -> Router<App> {
    Router::new().route("/skep/removals/{stack}", get(plan).post(remove))
}

#[derive(Deserialize)]
struct RemovalQuery {
    #[serde(default)]
    storage: Flag,
    #[serde(default)]
    is_environment: Flag,
}

/// `GET /skep/removals/{stack}`: the objects that a removal would take, and with `storage` the data at stake.
async fn plan(
    app: App,
    Path(stack): Path<String>,
    Query(query): Query<RemovalQuery>,
) -> Result<Json<RemovalPlan>, ApiError> {
    let stacks = Stacks::new(app.backend.clone())?;
    if query.is_environment.0 {
        stacks.check_environment(&stack).await?;
    }
    let removal = StackRemoval::new(&stacks, &app.backend, &stack);
    Ok(Json(removal.plan(query.storage.0).await?))
}

/// `POST /skep/removals/{stack}`: removes a stack (`skep stack rm`, `skep down`). With `volumes` it deletes the data,
/// whose keys must all be in `accepted_losses`. A preview always loses its data.
async fn remove(
    app: App,
    Path(stack): Path<String>,
    extract::Json(request): extract::Json<RemovalRequest>,
) -> Result<Json<RemovalAnswer>, ApiError> {
    let stacks = Stacks::new(app.backend.clone())?;
    let removal = StackRemoval::new(&stacks, &app.backend, &stack);
    Ok(Json(removal.run(&request).await?))
}
