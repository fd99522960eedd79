//! `GET /storage`: asks every node, at most every minute.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use futures_util::StreamExt;
use http::HeaderMap;
use skep_observe::observer::Snapshot;
use skep_operations::Backend;
use skep_proto::model::storage::StorageReport;
use skep_proto::model::volume::VolumeCopy;
use skep_proto::model::{NodeId, Timestamp};

use super::failed;
use super::page::respond_once;
use crate::App;
use crate::session::Session;
use crate::view::storage::{self, Reports};
use crate::view::{self, Context};

/// Counting volumes reads the nodes' disks.
const FRESH: Duration = Duration::from_secs(60);
const PARALLEL: usize = 16;
/// Nodes that are asked; in a larger cluster, those that come first.
const MAX_NODES: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(10);
/// For the leader to confirm the state, and for nodes to report their progress.
const COPIES_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest answers, and their time.
pub type Latest = parking_lot::Mutex<Option<(Timestamp, Arc<Reports>)>>;

pub async fn show(State(app): State<App>, Extension(session): Extension<Session>, headers: HeaderMap) -> Response {
    let snapshot = match app.observer.snapshot(Duration::from_secs(1)).await {
        Ok(snapshot) => snapshot,
        Err(error) => return failed(&error),
    };
    let (reports, copies) = tokio::join!(reports(&app, &snapshot), copies(app.observer.backend()));
    let loads = view::ContainerLoads::new();
    let cx = Context {
        snapshot: &snapshot,
        role: session.role,
        limit: session.limit.as_ref(),
        path: "/storage",
        loads: &loads,
    };
    respond_once(&headers, view::shell(&cx, "Storage", false, &storage::page(&reports, &copies, &snapshot.findings)))
}

/// Without a leader, what this manager knows.
pub async fn copies(backend: &Backend) -> Vec<VolumeCopy> {
    match tokio::time::timeout(COPIES_TIMEOUT, backend.volume_copies()).await {
        Ok(Ok(copies)) => copies,
        Ok(Err(_)) | Err(_) => {
            backend.control().map(|control| skep_operations::volumes::copies(&control.state())).unwrap_or_default()
        }
    }
}

async fn reports(app: &App, snapshot: &Snapshot) -> Arc<Reports> {
    let known = app.shared.storage.lock().clone();
    if let Some((_, reports)) = known.filter(|(at, _)| snapshot.made_at.since(*at) < FRESH) {
        return reports;
    }
    let backend = app.observer.backend();
    let nodes = snapshot.overview.nodes.iter().filter(|node| node.is_ready()).take(MAX_NODES);
    let nodes: Vec<(String, NodeId)> = nodes.map(|node| (node.name().to_owned(), node.node.id)).collect();
    let asking = nodes.into_iter().map(|(name, id)| async move { (name, ask(backend, id).await) });
    let reports: Reports = futures_util::stream::iter(asking).buffered(PARALLEL).collect().await;
    let reports = Arc::new(reports);
    *app.shared.storage.lock() = Some((snapshot.made_at, reports.clone()));
    reports
}

async fn ask(backend: &Backend, node: NodeId) -> Result<StorageReport, String> {
    let asking = async {
        if backend.node() == Some(node) {
            return backend.engine.storage().await.map_err(|error| error.to_string());
        }
        backend.remote.storage(node).await.map_err(|error| error.to_string())
    };
    tokio::time::timeout(TIMEOUT, asking).await.unwrap_or_else(|_| Err("no answer in time".into()))
}
