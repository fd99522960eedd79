//! `/tasks` (Engine API, Task).

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::try_join_all;
use serde::Deserialize;
use skep_backend::control::TaskFilter;
use skep_docker_json::spec::task;
use skep_docker_json::types::task as json;
use skep_proto::model::TaskState;

use crate::error::ApiError;
use crate::extract::{Filters, Query};
use crate::state::App;

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/tasks", get(list))
        .route("/tasks/{id}", get(inspect))
        .route("/tasks/{id}/logs", get(super::logs::task))
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    filters: Filters,
}

/// `GET /tasks` (Engine API, Task, "List tasks").
async fn list(State(app): State<App>, Query(query): Query<ListQuery>) -> Result<Response, ApiError> {
    let control = app.control()?;
    let filter = read_filter(&query.filters)?;
    // A service that does not exist is an error, even while its last tasks stop.
    try_join_all(filter.services.iter().map(|service| control.service(service))).await?;
    if !query.filters.any("runtime", |runtime| runtime == "container") {
        return Ok(axum::Json([(); 0]).into_response());
    }
    Ok(crate::list::answer(control.tasks(&filter).await?, task::show).await)
}

/// `_up-to-date` is used by clients that wait for an update.
fn read_filter(filters: &Filters) -> Result<TaskFilter, ApiError> {
    filters.only(&["_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service"])?;
    let desired = filters
        .get("desired-state")
        .iter()
        .map(|word| {
            let lower = word.to_lowercase();
            TaskState::ALL
                .into_iter()
                .find(|state| state.as_str() == lower)
                .ok_or_else(|| ApiError::bad_request(format!("invalid filter 'desired-state={word}'")))
        })
        .collect::<Result<_, _>>()?;
    Ok(TaskFilter {
        ids: filters.get("id"),
        names: filters.get("name"),
        labels: filters.get("label"),
        services: filters.get("service"),
        nodes: filters.get("node"),
        desired,
        up_to_date: filters.flag("_up-to-date")?.unwrap_or(false),
    })
}

/// `GET /tasks/{id}` (Engine API, Task, "Inspect a task"). `Status.Reason` is skep's extension: `Status.Err` as a code
/// with its subjects.
async fn inspect(State(app): State<App>, Path(id): Path<String>) -> Result<axum::Json<json::Task>, ApiError> {
    Ok(axum::Json(task::show(&app.control()?.task(&id).await?)))
}
