//! `/nodes` (Engine API, Node).

use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::{get, post};
use serde::Deserialize;
use skep_backend::swarm::NodeStatus;
use skep_docker_json::spec::node;
use skep_docker_json::types::swarm as json;

use crate::error::ApiError;
use crate::extract::{Filters, Flag, Json, Query, object_version};
use crate::state::App;

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/nodes", get(list))
        .route("/nodes/{id}", get(inspect).delete(remove))
        .route("/nodes/{id}/update", post(update))
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    filters: Filters,
}

/// `GET /nodes` (Engine API, Node, "List nodes").
async fn list(app: App, Query(query): Query<ListQuery>) -> Result<Response, ApiError> {
    let control = app.control()?;
    query.filters.only(&["id", "label", "membership", "name", "node.label", "role"])?;
    let mut nodes = control.nodes().await?;
    nodes.retain(|node| matches(node, &query.filters));
    Ok(crate::list::answer(nodes, node::show).await)
}

fn matches(status: &NodeStatus, filters: &Filters) -> bool {
    let node = &status.node;
    filters.any("id", |id| node.id.to_string().starts_with(id))
        && filters.any("name", |name| node.description.hostname.starts_with(name))
        && filters.any("role", |role| node::role_word(node.spec.role) == role)
        // A node is accepted as soon as it has a certificate.
        && filters.any("membership", |m| m == "accepted")
        && filters.labels("label", &node.description.engine_labels)
        && filters.labels("node.label", &node.spec.annotations.labels)
}

/// `GET /nodes/{id}` (Engine API, Node, "Inspect a node").
async fn inspect(app: App, Path(id): Path<String>) -> Result<axum::Json<json::Node>, ApiError> {
    let control = app.control()?;
    let status = control.node(&id).await?;
    Ok(axum::Json(node::show(&status)))
}

#[derive(Deserialize)]
struct RemoveQuery {
    #[serde(default)]
    force: Flag,
}

/// `DELETE /nodes/{id}` (Engine API, Node, "Delete a node").
async fn remove(app: App, Path(id): Path<String>, Query(query): Query<RemoveQuery>) -> Result<(), ApiError> {
    Ok(app.control()?.remove_node(&id, query.force.0).await?)
}

#[derive(Deserialize)]
struct UpdateQuery {
    version: Option<String>,
}

/// `POST /nodes/{id}/update` (Engine API, Node, "Update a node").
async fn update(
    app: App,
    Path(id): Path<String>,
    Query(query): Query<UpdateQuery>,
    Json(body): Json<json::NodeSpec>,
) -> Result<(), ApiError> {
    let control = app.control()?;
    let version = object_version("node", query.version.as_deref())?;
    let spec = node::read(body)?;
    let node = control.node(&id).await?.node.id;
    Ok(control.update_node(node, version, spec).await?)
}
