//! `/images/{name}/…` (Engine API, Image). Names have slashes, so that one route takes all paths.

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, Method, StatusCode};
use serde::Deserialize;
use skep_docker_json::spec::history;
use skep_docker_json::types::image as json;
use skep_proto::model::engine::RemovedImages;

use super::transfer::{self, check_platform};
use crate::api_version::page_not_found;
use crate::error::ApiError;
use crate::extract::{ApiVersion, Flag, Query};
use crate::state::App;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ImageQuery {
    force: Flag,
    /// Keeps untagged parent images, which skep does not have.
    #[allow(dead_code, reason = "clients may send it")]
    noprune: Flag,
    repo: String,
    tag: String,
    platform: String,
}

pub(crate) async fn route(
    State(app): State<App>,
    version: ApiVersion,
    Path(rest): Path<String>,
    Query(query): Query<ImageQuery>,
    method: Method,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    match (method, rest.rsplit_once('/')) {
        (Method::GET, Some((name, "json"))) => inspect(&app, name, &query, version).await,
        (Method::GET, Some((name, "history"))) => show_history(&app, name, &query).await,
        (Method::GET, Some((name, "get"))) => save(&app, name, &query).await,
        (Method::POST, Some((name, "push"))) => transfer::push(&app, name, &query.tag, &query.platform, &headers).await,
        (Method::POST, Some((name, "tag"))) => tag(&app, name, &query).await,
        (Method::DELETE, _) => remove(&app, &rest, &query).await,
        _ => Ok(page_not_found().await),
    }
}

/// `GET /images/{name}/json` (Engine API, Image, "Inspect an image").
///
/// Query: `platform`.
async fn inspect(app: &App, name: &str, query: &ImageQuery, version: ApiVersion) -> Result<Response, ApiError> {
    let image = app.engine().image(name).await.map_err(|e| ApiError::inspecting_image(name, e))?;
    check_platform(&image, name, &query.platform)?;
    let document = history::read(&app.engine().image_document(name).await?);
    let folders = app.engine().image_folders(name).await?;
    let shown = super::inspect(&image, document, &folders, version);
    if version < ApiVersion(1, 52) {
        return Ok(axum::Json(shown).into_response());
    }
    let mut shown = serde_json::json!(shown);
    omit_empty(&mut shown, &["Parent", "Comment", "DockerVersion", "Author"]);
    let optional = ["Cmd", "Entrypoint", "Env", "Labels", "OnBuild", "User", "Volumes", "WorkingDir"];
    omit_empty(&mut shown["Config"], &optional);
    Ok(axum::Json(shown).into_response())
}

fn omit_empty(object: &mut serde_json::Value, keys: &[&str]) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|key, value| !(keys.contains(&key.as_str()) && (value.is_null() || *value == "")));
    }
}

/// `GET /images/{name}/history` (Engine API, Image, "Get the history of an image").
///
/// Query: `platform`.
async fn show_history(app: &App, name: &str, query: &ImageQuery) -> Result<Response, ApiError> {
    let image = app.engine().image(name).await?;
    let document = app.engine().image_document(name).await?;
    check_platform(&image, name, &query.platform)?;
    Ok(axum::Json(history::read(&document).show(&image, &document.layer_sizes)).into_response())
}

/// `GET /images/{name}/get` (Engine API, Image, "Export an image").
///
/// Query: `platform`.
async fn save(app: &App, name: &str, query: &ImageQuery) -> Result<Response, ApiError> {
    transfer::save(app, &[name.to_owned()], &query.platform).await
}

/// `POST /images/{name}/tag` (Engine API, Image, "Tag an image").
///
/// Query: `repo`, `tag`.
async fn tag(app: &App, name: &str, query: &ImageQuery) -> Result<Response, ApiError> {
    app.engine().tag(name, &super::full_reference(&query.repo, &query.tag, true)).await?;
    Ok(StatusCode::CREATED.into_response())
}

/// `DELETE /images/{name}` (Engine API, Image, "Remove an image").
///
/// Query: `force`, `noprune`.
async fn remove(app: &App, name: &str, query: &ImageQuery) -> Result<Response, ApiError> {
    let RemovedImages { untagged, deleted } = app.engine().remove_image(name, query.force.0).await?;
    let untagged = untagged.into_iter().map(json::ImageDeleted::Untagged);
    let lines: Vec<_> = untagged.chain(deleted.into_iter().map(json::ImageDeleted::Deleted)).collect();
    Ok(axum::Json(lines).into_response())
}
