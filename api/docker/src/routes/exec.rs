//! `/exec` (Engine API, Exec).

use axum::Router;
use axum::extract::{FromRequest, Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::StreamExt;
use http::StatusCode;
use skep_backend::EngineError;
use skep_backend::engine::{Attached, TerminalSize};
use skep_docker_json::detach::Detach;
use skep_docker_json::spec::container_config;
use skep_docker_json::types::container as json;
use skep_proto::model::engine::{ExecConfig, Output, OutputStream};

use crate::error::ApiError;
use crate::extract::{AnyJson, ApiVersion, Json, Query, ResizeQuery};
use crate::state::Local;
use crate::stream::{Content, Hijack};

pub(crate) fn routes() -> Router<Local> {
    Router::new()
        .route("/containers/{id}/exec", post(create))
        .route("/exec/{id}/start", post(start))
        .route("/exec/{id}/json", get(inspect))
        .route("/exec/{id}/resize", post(resize))
}

/// `POST /containers/{id}/exec` (Engine API, Exec, "Create an exec instance").
async fn create(
    State(local): State<Local>,
    Path(id): Path<String>,
    Json(body): Json<json::ExecCreate>,
) -> Result<(StatusCode, axum::Json<json::ExecCreated>), ApiError> {
    let json::ExecCreate {
        user,
        privileged,
        tty,
        attach_stdin,
        attach_stdout,
        attach_stderr,
        detach_keys,
        env,
        working_dir,
        cmd,
        console_size,
    } = body;
    if cmd.0.is_empty() {
        return Err(ApiError::bad_request("No exec command specified"));
    }
    Detach::parse(&detach_keys)?;
    let config = ExecConfig {
        command: cmd.0,
        env: container_config::environment(env)?,
        user,
        dir: working_dir,
        tty,
        privileged,
        attach_stdin,
        attach_stdout,
        attach_stderr,
        detach_keys,
        console_size: console_size.map(Into::into),
    };
    let id = local.engine.exec_create(&id, config).await?;
    Ok((StatusCode::CREATED, axum::Json(json::ExecCreated { id })))
}

/// `POST /exec/{id}/start` (Engine API, Exec, "Start an exec instance"). After the JSON body, the connection carries
/// the process's input and output.
async fn start(
    State(local): State<Local>,
    version: ApiVersion,
    Path(id): Path<String>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let hijack = Hijack::after_body(&mut request);
    let AnyJson(body) = AnyJson::<json::ExecStart>::from_request(request, &()).await?;
    let json::ExecStart { detach: is_detached, tty, console_size } = body;
    let state = local.engine.exec(&id).await?;
    let detach = Detach::parse(&state.config.detach_keys)?;
    let size = console_size
        .map(|[height, width]| TerminalSize { height, width })
        .filter(|size| *size != TerminalSize::default());
    let attached = match local.engine.exec_start(&id, is_detached, tty, size).await {
        // The start decides whether the output has frames, whatever the process has.
        Ok(Some(attached)) => Attached { tty, ..attached },
        Ok(None) => return Ok(StatusCode::OK.into_response()),
        // dockerd upgrades the connection before the process starts, so an attached client reads the reason from the
        // stream and then asks for the exit code.
        Err(EngineError::StartFailed(reason)) if !is_detached => one_line(&reason, tty),
        Err(error) => return Err(error.into()),
    };
    Ok(hijack.connect(Content::of(&attached), attached, detach, version, &local.stream_tasks))
}

/// The streams of a process that printed one line and exited.
fn one_line(line: &str, tty: bool) -> Attached {
    let bytes = bytes::Bytes::from(format!("{line}\r\n"));
    let output = Output { stream: OutputStream::Stdout, bytes };
    Attached { tty, input: None, output: futures_util::stream::iter([Ok(output)]).boxed() }
}

/// `GET /exec/{id}/json` (Engine API, Exec, "Inspect an exec instance").
async fn inspect(
    State(local): State<Local>,
    Path(id): Path<String>,
) -> Result<axum::Json<json::ExecInspect>, ApiError> {
    let state = local.engine.exec(&id).await?;
    let config = state.config;
    let mut words = config.command.into_iter();
    Ok(axum::Json(json::ExecInspect {
        id: state.id,
        running: state.running,
        exit_code: state.exit_code,
        process_config: json::ExecProcess {
            tty: config.tty,
            entrypoint: words.next().unwrap_or_default(),
            arguments: words.collect(),
            privileged: config.privileged,
            user: config.user,
        },
        open_stdin: config.attach_stdin,
        open_stderr: config.attach_stderr,
        open_stdout: config.attach_stdout,
        can_remove: false,
        container_id: state.container.to_string(),
        detach_keys: config.detach_keys,
        pid: state.pid,
    }))
}

/// `POST /exec/{id}/resize` (Engine API, Exec, "Resize an exec instance").
async fn resize(
    State(local): State<Local>,
    Path(id): Path<String>,
    Query(query): Query<ResizeQuery>,
) -> Result<(), ApiError> {
    Ok(local.engine.exec_resize(&id, query.read()?).await?)
}
