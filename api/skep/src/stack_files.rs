//! The files in the storage of stacks. A manager finds their node, and passes the call on.

use axum::body::Body;
use axum::extract::{FromRequestParts, Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use serde::Deserialize;
use skep_backend::engine::FileAnswer;
use skep_docker::error::ApiError;
use skep_docker::extract::{Flag, Query, body_stream};
use skep_docker::{remote, stream};
use skep_proto::model::stack::files::{FileOperation, IN_USE_HEADER};
use skep_proto::percent;
use skep_stack::StackLimit;
use skep_stack::inventory::{self, FileName};

use crate::state::{App, Local};

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/skep/stacks/{name}/storage/files", get(list).delete(reset))
        .route("/skep/stacks/{name}/storage/archive", get(read).put(write))
        .route("/skep/stacks/{name}/storage/owner", post(set_owner))
}

pub(super) fn node_routes() -> Router<Local> {
    Router::new().route("/skep/stack-files/node", post(on_node))
}

/// `GET /skep/stacks/{name}/storage/files`: the entries of a folder, by its path in the Compose file.
///
/// Query: `path`, `node`.
async fn list(file: File) -> Result<Response, ApiError> {
    file.call(FileOperation::List, Body::empty()).await
}

/// `GET /skep/stacks/{name}/storage/archive`: a file or folder as a tar archive.
///
/// Query: `path`, `node`.
async fn read(file: File) -> Result<Response, ApiError> {
    file.call(FileOperation::Read, Body::empty()).await
}

#[derive(Deserialize)]
struct WriteQuery {
    #[serde(default)]
    owners: Flag,
}

/// `PUT /skep/stacks/{name}/storage/archive`: writes the one file or folder of a tar archive.
///
/// Query: `path`, `node`, `owners`.
async fn write(file: File, Query(query): Query<WriteQuery>, archive: Body) -> Result<Response, ApiError> {
    file.call(FileOperation::Write { keeps_owners: query.owners.0 }, archive).await
}

#[derive(Deserialize)]
struct OwnerQuery {
    uid: Option<u32>,
    gid: Option<u32>,
    #[serde(default)]
    recursive: Flag,
}

/// `POST /skep/stacks/{name}/storage/owner`: changes the owner of a file or folder.
///
/// Query: `path`, `node`, `uid`, `gid`, `recursive`.
async fn set_owner(file: File, Query(query): Query<OwnerQuery>) -> Result<Response, ApiError> {
    let OwnerQuery { uid, gid, recursive } = query;
    file.call(FileOperation::SetOwner { uid, gid, is_recursive: recursive.0 }, Body::empty()).await
}

#[derive(Deserialize)]
struct ResetQuery {
    #[serde(default)]
    empty: Flag,
}

/// `DELETE /skep/stacks/{name}/storage/files`: deletes what containers have written to a path.
///
/// Query: `path`, `node`, `empty`.
async fn reset(file: File, Query(query): Query<ResetQuery>) -> Result<Response, ApiError> {
    let control = file.app.control()?;
    let stack = file.stack.clone();
    let response = file.call(FileOperation::Reset { stays_empty: query.empty.0 }, Body::empty()).await?;
    if response.status().is_success() {
        inventory::note_reset(&*control, &stack).await?;
    }
    Ok(response)
}

#[derive(Deserialize)]
struct NodeQuery {
    /// JSON, since the body is the archive.
    call: String,
}

/// `POST /skep/stack-files/node`: between nodes: reads or changes files in a stack's storage.
async fn on_node(State(local): State<Local>, Query(query): Query<NodeQuery>, body: Body) -> Result<Response, ApiError> {
    let call = serde_json::from_str(&query.call).map_err(|error| ApiError::bad_request(error.to_string()))?;
    Ok(match local.engine.storage_files(call, body_stream(body)).await? {
        FileAnswer::Entries(entries) => Json(entries).into_response(),
        FileAnswer::Archive(stat, archive, is_in_use) => {
            let mut response = stream::tar(&stat, Body::from_stream(archive));
            if is_in_use {
                response.headers_mut().insert(IN_USE_HEADER, HeaderValue::from_static("true"));
            }
            response
        }
        FileAnswer::Done => StatusCode::NO_CONTENT.into_response(),
    })
}

/// What an admin's request names.
struct File {
    app: App,
    stack: String,
    name: FileName,
}

impl FromRequestParts<App> for File {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ApiError> {
        if parts.extensions.get::<StackLimit>().is_some() {
            return Err(ApiError::forbidden(
                "a token that is limited to stacks reaches no files: ask an admin".to_owned(),
            ));
        }
        let stack = Path::<String>::from_request_parts(parts, app).await;
        let Path(stack) = stack.map_err(|error| ApiError::bad_request(error.to_string()))?;
        let Query(name) = Query::from_request_parts(parts, app).await?;
        Ok(Self { app: app.clone(), stack, name })
    }
}

impl File {
    async fn call(self, operation: FileOperation, body: Body) -> Result<Response, ApiError> {
        let control = self.app.control()?;
        let (node, call) = inventory::locate(&*control.current_state().await?, &self.stack, &self.name, operation)?;
        let call = percent::encode(&serde_json::to_string(&call).expect("texts and numbers are JSON"));
        let request = http::Request::post(format!("/skep/stack-files/node?call={call}")).body(body);
        let request = request.map_err(|error| ApiError::bad_request(format!("the path is not valid: {error}")))?;
        Ok(remote::send(self.app.backend.remote.connect(node).await?, node, request).await?)
    }
}
