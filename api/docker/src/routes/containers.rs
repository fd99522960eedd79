//! `/containers` (Engine API, Container).

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::routing::{delete, get, post};
use futures_util::StreamExt;
use http::StatusCode;
use serde::Deserialize;
use skep_backend::engine::{AttachStreams, WaitCondition};
use skep_docker_json::detach::Detach;
use skep_docker_json::spec::{container_config, container_view};
use skep_docker_json::time;
use skep_docker_json::types::container as json;
use skep_proto::model::engine::{ContainerStatus, LogLine, LogQuery};
use skep_proto::signal;

use super::container_list::size_of;
use crate::error::ApiError;
use crate::extract::{ApiVersion, Filters, Flag, PruneFilter, Query, ResizeQuery};
use crate::log_lines;
use crate::state::{App, Local};
use crate::stream::{self, Content, Hijack, websocket};

/// Routes for all of this node's containers.
pub(crate) fn collection_routes() -> Router<App> {
    Router::new()
        .route("/containers/create", post(super::container_create::create))
        .route("/containers/json", get(super::container_list::list))
        .route("/containers/prune", post(prune))
}

/// Routes for one container. Every node serves them for its own containers.
pub(crate) fn container_routes() -> Router<Local> {
    Router::new()
        .route("/containers/{id}", delete(remove))
        .route("/containers/{id}/{alias}", delete(unlink))
        .route("/containers/{id}/json", get(inspect))
        .route("/containers/{id}/{alias}/json", get(inspect_linked))
        .route("/containers/{id}/start", post(start))
        .route("/containers/{id}/stop", post(stop))
        .route("/containers/{id}/restart", post(restart))
        .route("/containers/{id}/kill", post(kill))
        .route("/containers/{id}/pause", post(pause))
        .route("/containers/{id}/unpause", post(unpause))
        .route("/containers/{id}/rename", post(rename))
        .route("/containers/{id}/wait", post(wait))
        .route("/containers/{id}/attach", post(attach))
        .route("/containers/{id}/attach/ws", get(attach_websocket))
        .route("/containers/{id}/logs", get(logs))
        .route("/containers/{id}/resize", post(resize))
        .route("/containers/{id}/top", get(top))
        .merge(super::dial::routes())
        .merge(super::container_files::routes())
        .merge(super::container_resources::routes())
        .merge(super::unsupported::container_routes())
}

#[derive(Deserialize)]
struct PruneQuery {
    #[serde(default)]
    filters: Filters,
}

/// `POST /containers/prune` (Engine API, Container, "Delete stopped containers").
async fn prune(
    State(app): State<App>,
    Query(query): Query<PruneQuery>,
) -> Result<axum::Json<json::ContainersPruned>, ApiError> {
    query.filters.only(&PruneFilter::KEYS)?;
    let prune_filter = query.filters.prune_filter((app.local.clock)())?;
    let mut deleted = Vec::new();
    let mut reclaimed = 0;
    for container in app.engine().containers(true).await? {
        let ended = matches!(
            container.state.status,
            ContainerStatus::Created | ContainerStatus::Exited | ContainerStatus::Dead
        );
        let id = container.config.id.to_string();
        if !ended
            || container.config.task.is_some()
            || !prune_filter.matches(&container.process.labels, container.created_at)
        {
            continue;
        }
        let size = app.engine().container_size(&id).await.unwrap_or_default();
        // The engine refuses to remove a container that was started in the meantime.
        if app.engine().remove(&id, false, false).await.is_ok() {
            reclaimed += size;
            deleted.push(id);
        }
    }
    Ok(axum::Json(json::ContainersPruned {
        containers_deleted: (!deleted.is_empty()).then_some(deleted),
        space_reclaimed: reclaimed,
    }))
}

#[derive(Deserialize)]
struct RemoveQuery {
    #[serde(default)]
    v: Flag,
    #[serde(default)]
    force: Flag,
    #[serde(default)]
    link: Flag,
}

/// `DELETE /containers/{id}` (Engine API, Container, "Remove a container").
async fn remove(
    State(local): State<Local>,
    Path(id): Path<String>,
    headers: http::HeaderMap,
    Query(query): Query<RemoveQuery>,
) -> Result<StatusCode, ApiError> {
    if query.link.0 {
        return Err(ApiError::conflict("Conflict, cannot remove the default link name of the container"));
    }
    crate::one_host::check_removal(&local, &id, &headers).await?;
    local.engine.remove(&id, query.force.0, query.v.0).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `DELETE /containers/{id}/{alias}` (Engine API, Container, "Remove a link"). Removes the link `alias` of the
/// container; needs `link=true`.
async fn unlink(
    State(local): State<Local>,
    Path((id, alias)): Path<(String, String)>,
    Query(query): Query<RemoveQuery>,
) -> Result<StatusCode, ApiError> {
    if !query.link.0 {
        return Err(ApiError::not_found(format!("No such container: {id}/{alias}")));
    }
    local.engine.remove_link(&id, &alias).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct InspectQuery {
    #[serde(default)]
    size: Flag,
}

/// `GET /containers/{id}/json` (Engine API, Container, "Inspect a container").
async fn inspect(
    State(local): State<Local>,
    version: ApiVersion,
    Path(id): Path<String>,
    Query(query): Query<InspectQuery>,
) -> Result<axum::Json<json::ContainerInspect>, ApiError> {
    let container = local.engine.container(&id).await?;
    let size = match query.size.0 {
        true => size_of(&local.engine, &container).await,
        false => None,
    };
    let shown = container_view::inspect(&container, size);
    Ok(axum::Json(if version < ApiVersion(1, 45) { container_view::with_short_id(shown) } else { shown }))
}

/// `GET /containers/{id}/{alias}/json` (Engine API, Container, "Inspect a linked container").
async fn inspect_linked(
    State(local): State<Local>,
    version: ApiVersion,
    Path((id, alias)): Path<(String, String)>,
    query: Query<InspectQuery>,
) -> Result<axum::Json<json::ContainerInspect>, ApiError> {
    let links = local.engine.container(&id).await?.config.links;
    let link = links.iter().find(|link| link.alias == alias);
    let link = link.ok_or_else(|| ApiError::not_found(format!("No such container: {id}/{alias}")))?;
    inspect(State(local), version, Path(link.container.to_string()), query).await
}

/// 204, or 304 when nothing changed.
fn done(changed: bool) -> StatusCode {
    if changed { StatusCode::NO_CONTENT } else { StatusCode::NOT_MODIFIED }
}

#[derive(Deserialize)]
struct StartQuery {
    #[serde(default)]
    checkpoint: String,
}

/// `POST /containers/{id}/start` (Engine API, Container, "Start a container").
async fn start(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<StartQuery>,
) -> Result<StatusCode, ApiError> {
    if !query.checkpoint.is_empty() {
        return Err(ApiError::not_supported("a start from a checkpoint"));
    }
    Ok(done(local.engine.start(&id).await?))
}

#[derive(Deserialize)]
struct StopQuery {
    t: Option<i64>,
    #[serde(default)]
    signal: String,
}

impl StopQuery {
    /// Signal and grace period; a negative time means to wait forever.
    fn read(&self) -> Result<(Option<i32>, Option<u64>), ApiError> {
        let signal = if self.signal.is_empty() { None } else { Some(read_signal(&self.signal)?) };
        Ok((signal, self.t.map(|t| u64::try_from(t).unwrap_or(u64::MAX))))
    }
}

fn read_signal(text: &str) -> Result<i32, ApiError> {
    signal::parse(text).ok_or_else(|| ApiError::bad_request(format!("Invalid signal: {text}")))
}

/// `POST /containers/{id}/stop` (Engine API, Container, "Stop a container").
async fn stop(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<StopQuery>,
) -> Result<StatusCode, ApiError> {
    let (signal, grace) = query.read()?;
    Ok(done(local.engine.stop(&id, signal, grace).await?))
}

/// `POST /containers/{id}/restart` (Engine API, Container, "Restart a container").
async fn restart(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<StopQuery>,
) -> Result<StatusCode, ApiError> {
    let (signal, grace) = query.read()?;
    local.engine.restart(&id, signal, grace).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct KillQuery {
    #[serde(default)]
    signal: String,
}

/// `POST /containers/{id}/kill` (Engine API, Container, "Kill a container").
async fn kill(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<KillQuery>,
) -> Result<StatusCode, ApiError> {
    let signal = if query.signal.is_empty() { 9 } else { read_signal(&query.signal)? };
    local.engine.kill(&id, signal).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /containers/{id}/pause` (Engine API, Container, "Pause a container").
async fn pause(State(local): State<Local>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    local.engine.pause(&id, true).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /containers/{id}/unpause` (Engine API, Container, "Unpause a container").
async fn unpause(State(local): State<Local>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    local.engine.pause(&id, false).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct RenameQuery {
    #[serde(default)]
    name: String,
}

/// `POST /containers/{id}/rename` (Engine API, Container, "Rename a container").
async fn rename(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<RenameQuery>,
) -> Result<StatusCode, ApiError> {
    container_config::container_name(&query.name)?;
    local.engine.rename(&id, query.name.trim_start_matches('/')).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct WaitQuery {
    #[serde(default)]
    condition: String,
}

/// `POST /containers/{id}/wait` (Engine API, Container, "Wait for a container"). The headers come at once and the exit
/// code when the container has ended, so a client can send this request first and start the container then.
async fn wait(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<WaitQuery>,
) -> Result<Response, ApiError> {
    let condition = match query.condition.as_str() {
        "" | "not-running" => WaitCondition::NotRunning,
        "next-exit" => WaitCondition::NextExit,
        "removed" => WaitCondition::Removed,
        other => return Err(ApiError::bad_request(format!("invalid condition: \"{other}\""))),
    };
    let waiting = local.engine.wait(&id, condition).await?;
    Ok(stream::deferred(async move {
        let (status_code, message) = match waiting.await {
            Ok(ended) => ended,
            Err(error) => (-1, ApiError::from(error).message().to_owned()),
        };
        let error = (!message.is_empty()).then_some(json::WaitError { message });
        json::WaitResult { error, status_code }
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AttachQuery {
    #[serde(default)]
    stdin: Flag,
    #[serde(default)]
    stdout: Flag,
    #[serde(default)]
    stderr: Flag,
    #[serde(default)]
    logs: Flag,
    #[serde(default)]
    stream: Flag,
    #[serde(default)]
    detach_keys: String,
}

impl AttachQuery {
    fn streams(&self) -> AttachStreams {
        AttachStreams {
            stdin: self.stdin.0,
            stdout: self.stdout.0,
            stderr: self.stderr.0,
            logs: self.logs.0,
            stream: self.stream.0,
        }
    }
}

/// `POST /containers/{id}/attach` (Engine API, Container, "Attach to a container").
async fn attach(
    State(local): State<Local>,
    version: ApiVersion,
    Path(id): Path<String>,
    Query(query): Query<AttachQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let detach = Detach::parse(&query.detach_keys)?;
    let attached = local.engine.attach(&id, query.streams()).await?;
    Ok(Hijack::of(request).connect(Content::of(&attached), attached, detach, version, &local.stream_tasks))
}

/// `GET /containers/{id}/attach/ws` (Engine API, Container, "Attach to a container via a websocket"). API versions
/// before 1.42 connect all three streams, whatever the query says.
async fn attach_websocket(
    State(local): State<Local>,
    version: ApiVersion,
    Path(id): Path<String>,
    Query(query): Query<AttachQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let detach = Detach::parse(&query.detach_keys)?;
    // A missing container is reported before a missing handshake.
    local.engine.container(&id).await?;
    let answer = websocket::handshake(request.headers())?;
    let mut streams = query.streams();
    if version < ApiVersion(1, 42) {
        streams.stdin = true;
        streams.stdout = true;
        streams.stderr = true;
    }
    let attached = local.engine.attach(&id, streams).await?;
    websocket::connect(request, attached, detach, version, &local.stream_tasks);
    Ok(answer)
}

/// `POST /containers/{id}/resize` (Engine API, Container, "Resize a container TTY").
async fn resize(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<ResizeQuery>,
) -> Result<(), ApiError> {
    Ok(local.engine.resize(&id, query.read()?).await?)
}

#[derive(Deserialize)]
struct TopQuery {
    #[serde(default)]
    ps_args: String,
}

/// `GET /containers/{id}/top` (Engine API, Container, "List processes running inside a container").
async fn top(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<TopQuery>,
) -> Result<axum::Json<json::Top>, ApiError> {
    let (titles, processes) = local.engine.top(&id, &query.ps_args).await?;
    Ok(axum::Json(json::Top { processes, titles }))
}

/// The query of all log requests.
#[derive(Deserialize)]
pub(crate) struct LogsQuery {
    #[serde(default)]
    stdout: Flag,
    #[serde(default)]
    stderr: Flag,
    #[serde(default)]
    pub follow: Flag,
    #[serde(default)]
    pub timestamps: Flag,
    #[serde(default)]
    pub details: Flag,
    #[serde(default)]
    tail: String,
    #[serde(default)]
    since: String,
    #[serde(default)]
    until: String,
}

impl LogsQuery {
    ///
    /// # Errors
    /// 400 when no stream is selected, or a time is invalid.
    pub(crate) fn read(&self) -> Result<LogQuery, ApiError> {
        if !self.stdout.0 && !self.stderr.0 {
            return Err(ApiError::bad_request("Bad parameters: you must choose at least one stream"));
        }
        let moment = |text: &str| time::parse_time(text).map_err(ApiError::bad_request);
        Ok(LogQuery {
            stdout: self.stdout.0,
            stderr: self.stderr.0,
            follow: self.follow.0,
            // As in Docker, anything but a number means all lines.
            tail: self.tail.parse().ok(),
            since_nanos: moment(&self.since)?,
            until_nanos: moment(&self.until)?,
        })
    }
}

/// `GET /containers/{id}/logs` (Engine API, Container, "Get container logs").
async fn logs(
    State(local): State<Local>,
    version: ApiVersion,
    Path(id): Path<String>,
    Query(query): Query<LogsQuery>,
) -> Result<Response, ApiError> {
    let wanted = query.read()?;
    let tty = local.engine.container(&id).await?.config.spec.tty;
    let lines = local.engine.logs(&id, wanted).await?;
    let stamps = query.timestamps.0;
    let details = query.details.0;
    let frame = move |line: LogLine| {
        let details = details.then(|| log_lines::details(&line.attributes));
        log_lines::encode(&line, stamps, details.as_deref(), tty)
    };
    let frames = lines.map(move |line| line.map(frame));
    Ok(stream::logs(frames.boxed(), tty, version))
}
