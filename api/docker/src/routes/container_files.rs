//! Files of containers: `archive`, `changes`, `export`, and `/commit` (Engine API, Container, Image).

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::routing::{get, post};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};
use skep_docker_json::spec::{commit, files};
use skep_docker_json::types::container::ContainerCreate;
use skep_docker_json::types::files as json;
use skep_proto::model::files::{Commit, Extraction};

use super::images::full_reference;
use crate::error::ApiError;
use crate::extract::{AnyJson, Flag, Query, body_stream};
use crate::state::Local;
use crate::stream::{tar, with_stat};

const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");

pub(crate) fn routes() -> Router<Local> {
    Router::new()
        .route("/containers/{id}/archive", get(read).head(stat).put(write))
        .route("/containers/{id}/changes", get(changes))
        .route("/containers/{id}/export", get(export))
        .route("/commit", post(make_image))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchiveQuery {
    #[serde(default)]
    path: String,
    #[serde(default)]
    no_overwrite_dir_non_dir: Flag,
    #[serde(default, rename = "copyUIDGID")]
    copy_uid_gid: Flag,
}

impl ArchiveQuery {
    fn path(&self) -> Result<&str, ApiError> {
        match self.path.as_str() {
            "" => Err(ApiError::bad_request("bad parameter: 'path' cannot be empty")),
            path if path.contains('\0') => Err(ApiError::bad_request("bad parameter: 'path' contains a NUL byte")),
            path => Ok(path),
        }
    }
}

/// `HEAD /containers/{id}/archive` (Engine API, Container, "Get information about files in a container").
async fn stat(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<ArchiveQuery>,
) -> Result<Response, ApiError> {
    let stat = local.engine.path_stat(&id, query.path()?).await?;
    Ok(with_stat(&stat, Body::empty()))
}

/// `GET /containers/{id}/archive` (Engine API, Container, "Get an archive of a filesystem resource in a container").
async fn read(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<ArchiveQuery>,
) -> Result<Response, ApiError> {
    let (stat, archive) = local.engine.read_files(&id, query.path()?).await?;
    Ok(tar(&stat, Body::from_stream(archive)))
}

/// `PUT /containers/{id}/archive` (Engine API, Container, "Extract an archive of files or folders to a directory in a
/// container").
async fn write(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<ArchiveQuery>,
    request: Request,
) -> Result<(), ApiError> {
    let options = Extraction { keep_kinds: query.no_overwrite_dir_non_dir.0, to_user: query.copy_uid_gid.0 };
    let archive = body_stream(request.into_body());
    Ok(local.engine.write_files(&id, query.path()?, archive, options).await?)
}

/// `GET /containers/{id}/changes` (Engine API, Container, "Get changes on a container's filesystem").
async fn changes(
    State(local): State<Local>,
    Path(id): Path<String>,
) -> Result<axum::Json<Vec<json::FilesystemChange>>, ApiError> {
    Ok(axum::Json(files::show_changes(local.engine.changes(&id).await?)))
}

/// `GET /containers/{id}/export` (Engine API, Container, "Export a container").
async fn export(State(local): State<Local>, Path(id): Path<String>) -> Result<Response, ApiError> {
    let mut response = Response::new(Body::from_stream(local.engine.export(&id).await?));
    response.headers_mut().insert(CONTENT_TYPE, BYTES);
    Ok(response)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Committed {
    id: String,
}

/// `POST /commit` (Engine API, Image, "Create a new image from a container"). `changes` may be given several times,
/// each with one instruction of a Dockerfile.
///
/// Query: `container`, `repo`, `tag`, `author`, `comment`, `changes`, `pause`.
async fn make_image(
    State(local): State<Local>,
    Query(pairs): Query<Vec<(String, String)>>,
    AnyJson(config): AnyJson<ContainerCreate>,
) -> Result<(StatusCode, axum::Json<Committed>), ApiError> {
    let first = |key: &str| pairs.iter().find(|(name, _)| name == key).map_or("", |(_, value)| value.as_str());
    let container = first("container");
    let repository = first("repo");
    if container.is_empty() {
        return Err(ApiError::bad_request("bad parameter: 'container' cannot be empty"));
    }
    let pause = first("pause").to_lowercase();
    let commit = Commit {
        reference: (!repository.is_empty()).then(|| full_reference(repository, first("tag"), true)),
        author: first("author").to_owned(),
        message: first("comment").to_owned(),
        config: commit::read_config(config)?,
        changes: pairs.iter().filter(|(key, _)| key == "changes").map(|(_, value)| value.clone()).collect(),
        pause: !matches!(pause.as_str(), "0" | "no" | "false" | "none"),
    };
    let id = local.engine.commit(container, commit).await?;
    Ok((StatusCode::CREATED, axum::Json(Committed { id })))
}
