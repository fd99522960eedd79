//! `GET /logs/SERVICE?q=TEXT`: log lines of all tasks of a service as server-sent events, new ones included.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use http::StatusCode;
use serde::{Deserialize, Serialize, Serializer};
use skep_observe::overview::Overview;
use skep_operations::logs::ServiceLogItem;
use skep_proto::model::engine::{LogQuery, OutputStream};

use super::failed;
use super::live::events;
use crate::App;
use crate::session::Session;

/// Lines of each task that are shown first.
const LINES: usize = 200;
/// Lines of each task that are searched.
const SEARCHED: usize = 100_000;
/// Lines in one message.
const BATCH: usize = 200;
/// Longest line in characters; more is cut.
const LINE: usize = 4000;

#[derive(Deserialize)]
pub struct LogsQuery {
    /// Only lines with this text, whatever its case.
    #[serde(default)]
    q: String,
}

/// Slot and node of a task, for display.
#[derive(Clone, Default)]
struct Origin {
    slot: String,
    node: String,
}

struct ShownLine {
    /// Milliseconds since 1970.
    at: u64,
    origin: Origin,
    is_stderr: bool,
    text: String,
}

/// The page's script reads an array.
impl Serialize for ShownLine {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.at, &self.origin.slot, &self.origin.node, &self.is_stderr, &self.text).serialize(serializer)
    }
}

pub async fn follow(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(service): Path<String>,
    Query(query): Query<LogsQuery>,
) -> Response {
    let Some(permit) = app.shared.streams.begin(&session.name) else {
        return (StatusCode::TOO_MANY_REQUESTS, "too many open pages").into_response();
    };
    let snapshot = match app.observer.snapshot(Duration::from_secs(1)).await {
        Ok(snapshot) => snapshot,
        Err(error) => return failed(&error),
    };
    let Some(found) = snapshot.overview.service(&service) else {
        return (StatusCode::NOT_FOUND, "no such service").into_response();
    };
    let wanted = query.q.to_lowercase();
    let tail = if wanted.is_empty() { LINES } else { SEARCHED };
    let since_nanos = None;
    let until_nanos = None;
    let query = LogQuery { stdout: true, stderr: true, follow: true, tail: Some(tail), since_nanos, until_nanos };
    let items = match app.observer.backend().service_logs(found.service.id, query).await {
        Ok(items) => items,
        Err(error) => return failed(&error),
    };
    let mut names = Names { app, origins: origins(&snapshot.overview) };
    let messages = items.ready_chunks(BATCH).map(move |items| {
        let _permit = &permit;
        let lines: Vec<ShownLine> =
            items.into_iter().filter_map(|item| line(item, &mut names)).filter(|line| matches(line, &wanted)).collect();
        // A comment where nothing matched, so that the connection is not silent for long.
        let json = serde_json::to_string(&lines).unwrap_or_default();
        let text = if lines.is_empty() { ": \n\n".to_owned() } else { format!("data: {json}\n\n") };
        Ok::<_, !>(Bytes::from(text))
    });
    events(Body::from_stream(messages))
}

fn matches(line: &ShownLine, wanted: &str) -> bool {
    wanted.is_empty() || line.text.to_lowercase().contains(wanted)
}

fn line(item: ServiceLogItem, names: &mut Names) -> Option<ShownLine> {
    match item {
        ServiceLogItem::Line(line, origin) => {
            let origin = names.of(&origin);
            let text = String::from_utf8_lossy(&line.bytes);
            let text: String = text.trim_end_matches(['\r', '\n']).chars().take(LINE).collect();
            let is_stderr = line.stream == OutputStream::Stderr;
            Some(ShownLine { at: line.at_nanos / 1_000_000, origin, is_stderr, text })
        }
        ServiceLogItem::Missing(warning) => {
            Some(ShownLine { at: 0, origin: Origin::default(), is_stderr: true, text: warning })
        }
    }
}

/// Names of the tasks that write, by id.
struct Names {
    app: App,
    origins: HashMap<String, Origin>,
}

impl Names {
    /// `origin` is `com.docker.swarm.node.id=…,…,com.docker.swarm.task.id=…`.
    fn of(&mut self, origin: &Arc<str>) -> Origin {
        let task = origin.rsplit('=').next().unwrap_or_default();
        if !self.origins.contains_key(task)
            && let Ok(control) = self.app.observer.backend().control()
            && let Some(found) = task.parse().ok().and_then(|id| control.state().task(id))
        {
            // It started after the stream.
            let node = found.node.and_then(|id| control.state().node(id));
            let node = node.map(|node| node.description.hostname.clone()).unwrap_or_default();
            self.origins.insert(task.to_owned(), Origin { slot: found.slot.to_string(), node });
        }
        self.origins.get(task).cloned().unwrap_or_default()
    }
}

fn origins(overview: &Overview) -> HashMap<String, Origin> {
    let name = |task: &skep_proto::model::Task| {
        let node = task.node.and_then(|id| overview.node_of(id)).map(|node| node.name().to_owned());
        (task.id.to_string(), Origin { slot: task.slot.to_string(), node: node.unwrap_or_default() })
    };
    overview.tasks().map(name).collect()
}
