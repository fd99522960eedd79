//! Logs of services and tasks (Engine API, Service and Task, "Get … logs").

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::{Path, State};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use skep_docker_json::stdcopy::{self, Kind};
use skep_operations::logs::ServiceLogItem;

use super::containers::LogsQuery;
use crate::error::ApiError;
use crate::extract::{ApiVersion, Query};
use crate::log_lines::{self, encode};
use crate::state::App;
use crate::stream;

/// `GET /services/{id}/logs` (Engine API, Service, "Get service logs").
pub(crate) async fn service(
    State(app): State<App>,
    version: ApiVersion,
    Path(id): Path<String>,
    Query(query): Query<LogsQuery>,
) -> Result<Response, ApiError> {
    let wanted = query.read()?;
    let service = app.control()?.service(&id).await?.service;
    let tty = service.spec.task.containers.first().is_some_and(|c| c.tty);
    let lines = app.backend.service_logs(service.id, wanted).await?;
    Ok(respond(lines, &query, tty, version))
}

/// `GET /tasks/{id}/logs` (Engine API, Task, "Get task logs").
pub(crate) async fn task(
    State(app): State<App>,
    version: ApiVersion,
    Path(id): Path<String>,
    Query(query): Query<LogsQuery>,
) -> Result<Response, ApiError> {
    let wanted = query.read()?;
    let task = app.control()?.task(&id).await?;
    let tty = task.task.spec.containers.first().is_some_and(|c| c.tty);
    let lines = app.backend.task_logs(task, wanted).await;
    Ok(respond(lines, &query, tty, version))
}

fn respond(lines: BoxStream<'static, ServiceLogItem>, query: &LogsQuery, tty: bool, version: ApiVersion) -> Response {
    let stamps = query.timestamps.0;
    let details = query.details.0;
    // A terminal's log has no frame for errors: it has the warning as a line, and breaks off at its end.
    let is_incomplete = Arc::new(AtomicBool::new(false));
    let was_incomplete = Arc::clone(&is_incomplete);
    let end = std::iter::from_fn(move || {
        was_incomplete.swap(false, Ordering::Relaxed).then(|| Err(std::io::ErrorKind::UnexpectedEof.into()))
    });
    let frames = lines.map(move |item| {
        Ok(match item {
            ServiceLogItem::Line(line, origin) if details && !line.attributes.is_empty() => {
                let all = format!("{},{origin}", log_lines::details(&line.attributes));
                encode(&line, stamps, Some(&all), tty)
            }
            ServiceLogItem::Line(line, origin) => encode(&line, stamps, details.then_some(&*origin), tty),
            ServiceLogItem::Missing(reason) if tty => {
                is_incomplete.store(true, Ordering::Relaxed);
                Bytes::from(format!("{reason}\r\n"))
            }
            ServiceLogItem::Missing(reason) => stdcopy::frame(Kind::SystemError, reason.as_bytes()),
        })
    });
    stream::logs(frames.chain(futures_util::stream::iter(end)).boxed(), tty, version)
}
