//! The lines of one node. Its failures become parts of the stream, and a followed log continues when the node is back.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use skep_backend::engine::LogBatches;
use skep_control::RemoteError;
use skep_proto::model::Node;
use skep_proto::model::history::{HistoryQuery, LogBatch};
use tokio::sync::Semaphore;

use super::{Batches, RETRY, SILENCE, for_node, missing, refusal, silence, within};
use crate::Backend;

pub(super) struct NodeLogs {
    backend: Backend,
    node: Arc<Node>,
    query: HistoryQuery,
    /// One for each connection that is being opened.
    permits: Arc<Semaphore>,
    connection: Option<Connection>,
    has_connected: bool,
    /// The time from which a later connection wants lines.
    resume_at: Option<u64>,
    /// The client knows that lines are missing, and no complete answer has come since.
    is_reported: bool,
}

struct Connection {
    batches: LogBatches,
    is_caught_up: bool,
}

impl NodeLogs {
    /// A batch is caught up at the latest when the first connection has ended.
    pub fn start(backend: Backend, node: Arc<Node>, query: HistoryQuery, permits: Arc<Semaphore>) -> Batches {
        let now = (backend.clock)().0.saturating_mul(1_000_000);
        let resume_at = query.tail.map(|_| now).max(query.since);
        let query = for_node(&query, &node);
        let logs = Self {
            backend,
            node,
            query,
            permits,
            connection: None,
            has_connected: false,
            resume_at,
            is_reported: false,
        };
        stream::unfold(logs, |mut logs| async { Some((logs.next().await?, logs)) }).boxed()
    }

    async fn next(&mut self) -> Option<LogBatch> {
        loop {
            let Some(connection) = &mut self.connection else {
                if std::mem::replace(&mut self.has_connected, true) {
                    self.wait_to_resume().await?;
                }
                match self.connect().await {
                    Ok(connection) => self.connection = Some(connection),
                    Err(error) => return Some(self.fail(&error)),
                }
                continue;
            };
            let broken = |text: &str| RemoteError::Broken(text.to_owned());
            let may_end = connection.is_caught_up && !self.query.follow;
            let error = match tokio::time::timeout(SILENCE, connection.batches.next()).await {
                Ok(Some(Ok(batch))) if batch.is_valid() => {
                    connection.is_caught_up |= batch.is_caught_up;
                    return Some(self.accept(batch));
                }
                Ok(None) if may_end => {
                    self.connection = None;
                    continue;
                }
                Ok(Some(Ok(_))) => broken("its answer has a line without an origin"),
                Ok(Some(Err(error))) => broken(&format!("its answer broke off: {error}")),
                Ok(None) => broken("its answer broke off"),
                Err(_) => silence(),
            };
            return Some(self.fail(&error));
        }
    }

    /// `None` if there is nothing more to ask for.
    async fn wait_to_resume(&mut self) -> Option<()> {
        if !self.query.follow || self.resume_at.zip(self.query.until).is_some_and(|(at, until)| at > until) {
            return None;
        }
        tokio::time::sleep(RETRY).await;
        if let Ok(control) = self.backend.control() {
            self.node = control.state().node(self.node.id)?;
        }
        self.query.tail = None;
        self.query.since = self.resume_at;
        Some(())
    }

    async fn connect(&mut self) -> Result<Connection, RemoteError> {
        let backend = &self.backend;
        let node = &self.node;
        let query = &self.query;
        let _permit = self.permits.acquire().await;
        let opened = match backend.node() == Some(node.id) {
            true => backend.engine.search_logs(query.clone()).await.map_err(refusal),
            false => within(node, backend.remote.search_logs(node.id, query)).await,
        };
        Ok(Connection { batches: opened?, is_caught_up: false })
    }

    fn accept(&mut self, mut batch: LogBatch) -> LogBatch {
        let name = &self.node.description.hostname;
        batch.origins.iter_mut().for_each(|origin| origin.node.clone_from(name));
        for missing in &mut batch.missing {
            missing.node_id = self.query.node_id.clone();
            missing.node = name.clone();
        }
        self.is_reported &= !batch.is_caught_up;
        self.resume_at = self.resume_at.max(batch.lines.iter().map(|line| line.at.saturating_add(1)).max());
        batch
    }

    fn fail(&mut self, error: &RemoteError) -> LogBatch {
        self.connection = None;
        let mut batch = LogBatch::caught_up();
        if !std::mem::replace(&mut self.is_reported, true) {
            let state = self.backend.control().map(|control| control.state());
            batch.missing.push(missing(state.ok().as_deref(), &self.node, &self.query, error));
        }
        batch
    }
}
