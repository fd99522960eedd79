//! `/tasks` (Engine API, Task).

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::try_join_all;
use serde::Deserialize;
use skep_backend::swarm::TaskView;
use skep_control::TaskFilter;
use skep_core::view::View;
use skep_docker_json::spec::task;
use skep_docker_json::time::rfc3339;
use skep_docker_json::types::task as json;
use skep_proto::model::node::LEFT;
use skep_proto::model::{NodeState, TaskState};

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
    let tasks = control.tasks(&filter).await?;
    let state = control.state();
    Ok(crate::list::answer(tasks, move |view| show(view, &state)).await)
}

/// A node that leaves stops its tasks after its last report. The store keeps them as running, since it may return.
fn show(view: &TaskView, state: &View) -> json::Task {
    let mut shown = task::show(view);
    if view.task.status.state == TaskState::Running
        && let Some(node) = view.task.node.and_then(|id| state.node(id))
        && node.state == NodeState::Down
        && node.message == LEFT
    {
        TaskState::Shutdown.as_str().clone_into(&mut shown.status.state);
        LEFT.clone_into(&mut shown.status.message);
        shown.status.timestamp = rfc3339(node.meta.updated_at);
    }
    shown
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
    let control = app.control()?;
    let view = control.task(&id).await?;
    Ok(axum::Json(show(&view, &control.state())))
}

#[cfg(test)]
mod tests {
    use skep_core::world::sample::Sample;
    use skep_proto::model::session::TaskVitals;

    use super::*;

    #[test]
    fn a_task_has_ended_with_a_node_that_left_but_not_with_a_lost_one() {
        for (message, stored, expected) in [
            ("no heartbeat", TaskState::Running, ["running", "running"]),
            (LEFT, TaskState::Running, ["running", "shutdown"]),
            (LEFT, TaskState::Orphaned, ["shutdown", "orphaned"]),
        ] {
            let mut world = Sample::new(&["w1"]);
            world.add_service("web", 1).task(1, "w1", stored);
            world.node("w1").state = NodeState::Down;
            world.node("w1").message = message.into();
            world.tasks[0].desired = TaskState::Running;
            let task = world.tasks[0].clone().into();
            let vitals = TaskVitals::default();
            let view = TaskView { task, container: None, vitals, networks: Vec::new(), job_iteration: None };
            let shown = show(&view, &world.state());
            assert_eq!([shown.desired_state, shown.status.state], expected);
        }
    }
}
