//! A shell in a container on any node. Its output is the body of one answer and keys are small requests, so that it works
//! through every proxy that does not hold answers back.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use serde::Deserialize;
use skep_backend::engine::{Attached, TerminalSize};
use skep_proto::model::ContainerId;
use skep_proto::model::engine::ExecConfig;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::page::respond_once;
use super::{failed, html};
use crate::App;
use crate::session::Session;
use crate::view::{self, Context, messages};

/// bash where the image has it.
const SHELL: &str = "if command -v bash >/dev/null 2>&1; then exec bash; else exec sh; fi";
/// Requests with keys that wait for the shell.
const WAITING: usize = 64;
/// Ctrl-C and Ctrl-D end a shell whose window was closed.
const END: &[u8] = b"\x03\x04";

/// Open terminals by a secret that only their window has.
#[derive(Clone, Default)]
pub struct Terminals(Arc<Mutex<HashMap<String, Terminal>>>);

struct Terminal {
    exec: String,
    input: mpsc::Sender<Bytes>,
}

impl Terminals {
    fn open(&self) -> MutexGuard<'_, HashMap<String, Terminal>> {
        // Changed by single inserts and removals.
        self.0.lock()
    }
}

/// Closes a terminal when its output is no longer read.
struct Guard(Terminals, String);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.open().remove(&self.1);
    }
}

/// `GET /terminal/CONTAINER`.
pub async fn show(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(container): Path<String>,
    headers: HeaderMap,
) -> Response {
    if let Some(refused) = refuse(&session) {
        return refused;
    }
    let snapshot = match app.observer.snapshot(Duration::from_secs(1)).await {
        Ok(snapshot) => crate::developer::visible(snapshot, session.limit.as_ref()),
        Err(error) => return failed(&error),
    };
    let found = snapshot.overview.tasks().find(|task| ContainerId::of_task(task.id, 0).to_string() == container);
    let Some(task) = found else {
        let text = "The container no longer exists. A replaced task has another one.";
        return html(StatusCode::NOT_FOUND, &messages::error("Not found", text)).into_response();
    };
    let path = format!("/services/{}", task.service_name);
    let loads = view::ContainerLoads::new();
    let cx =
        Context { snapshot: &snapshot, role: session.role, limit: session.limit.as_ref(), path: &path, loads: &loads };
    let page = view::shell(&cx, "Terminal", false, &view::terminal::page(&cx, task, &container));
    respond_once(&headers, page)
}

/// Whoever has a shell in a container that mounts a node's disk is root there. The guard has checked the
/// container of a developer.
fn refuse(session: &Session) -> Option<Response> {
    let text = "A terminal needs the role admin.";
    let page = || html(StatusCode::FORBIDDEN, &messages::error("Not allowed", text)).into_response();
    (!session.may_deploy()).then(page)
}

/// The window's size in characters.
#[derive(Deserialize)]
pub struct Size {
    #[serde(default)]
    w: u16,
    #[serde(default)]
    h: u16,
}

/// `POST /terminal/CONTAINER/open`: starts a shell. The header `x-session` names the terminal, the body is its output.
pub async fn open(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(container): Path<String>,
    Query(size): Query<Size>,
) -> Response {
    if let Some(refused) = refuse(&session) {
        return refused;
    }
    let Ok(container) = container.parse::<ContainerId>() else {
        return (StatusCode::BAD_REQUEST, "this is no id of a container").into_response();
    };
    let Some(permit) = app.shared.streams.begin(&session.name) else {
        return (StatusCode::TOO_MANY_REQUESTS, "too many open pages").into_response();
    };
    let config = ExecConfig {
        command: ["sh", "-c", SHELL].map(str::to_owned).into(),
        env: vec!["TERM=xterm".into()],
        tty: true,
        attach_stdin: true,
        attach_stdout: true,
        attach_stderr: true,
        console_size: Some(TerminalSize { height: size.h, width: size.w })
            .filter(|size| *size != TerminalSize::default()),
        ..ExecConfig::default()
    };
    let (exec, Attached { input, output, .. }) =
        match app.observer.backend().by(&session.name).exec(container, config).await {
            Ok(started) => started,
            Err(error) => return (StatusCode::BAD_GATEWAY, error.to_string()).into_response(),
        };
    tracing::info!(by = %session.name, container.id = %container, "a terminal was opened");
    let (sender, receiver) = mpsc::channel(WAITING);
    skep_io::task::spawn(write_keys(input.unwrap_or_else(|| Box::new(tokio::io::sink())), receiver));
    let secret = hex::encode(rand::rng().random::<[u8; 16]>());
    app.shared.terminals.open().insert(secret.clone(), Terminal { exec, input: sender });
    let guard = Guard(app.shared.terminals.clone(), secret.clone());
    let body = output.map(move |piece| {
        let _open = (&guard, &permit);
        Ok::<_, !>(piece.map_or_else(|error| format!("\r\nskep: {error}\r\n").into(), |piece| piece.bytes))
    });
    let mut response = Response::new(Body::from_stream(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response
        .headers_mut()
        .extend(HeaderValue::from_str(&secret).ok().map(|secret| (http::HeaderName::from_static("x-session"), secret)));
    response
}

async fn write_keys(mut shell: impl AsyncWrite + Unpin, mut keys: mpsc::Receiver<Bytes>) {
    while let Some(keys) = keys.recv().await {
        if shell.write_all(&keys).await.is_err() || shell.flush().await.is_err() {
            return;
        }
    }
    // The window is closed. The shell may have ended already.
    let _ = shell.write_all(END).await;
    let _ = shell.shutdown().await;
}

/// `POST /terminal/SESSION/in`: keys as the body, or a new size.
pub async fn send(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(secret): Path<String>,
    Query(size): Query<Size>,
    keys: Bytes,
) -> Response {
    if let Some(refused) = refuse(&session) {
        return refused;
    }
    let found =
        app.shared.terminals.open().get(&secret).map(|terminal| (terminal.exec.clone(), terminal.input.clone()));
    let Some((exec, input)) = found else { return (StatusCode::GONE, "the terminal is closed").into_response() };
    if size.w > 0 && size.h > 0 {
        // The shell may have ended at the same time.
        let _ = app.observer.backend().resize_exec(&exec, TerminalSize { height: size.h, width: size.w }).await;
    }
    if !keys.is_empty() && input.send(keys).await.is_err() {
        return (StatusCode::GONE, "the terminal is closed").into_response();
    }
    StatusCode::NO_CONTENT.into_response()
}
