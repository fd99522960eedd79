//! Logs, failures and load of present and past tasks. Every node is asked, since any may have run an earlier release
//! of a service, and each one that does not answer is named.

mod merge;
mod node_logs;
mod removed;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use skep_backend::EngineError;
use skep_control::RemoteError;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::history::{Failures, HistoryQuery, LoadHistory, LogBatch, MissingNode, Origin, thin};
use skep_proto::model::{Node, NodeState, Task, Timestamp};
use tokio::sync::Semaphore;

use self::node_logs::NodeLogs;
use crate::Backend;

/// Nodes that are asked at the same time.
const PARALLEL: usize = 64;
/// How long a node may be silent.
const SILENCE: Duration = Duration::from_secs(15);
/// While a log is followed: the time between two looks for new nodes, and for those that are back.
const RETRY: Duration = Duration::from_secs(2);
/// Bytes of the failures in an answer, roughly.
const MAX_FAILURES: usize = 4 << 20;

pub type Batches = BoxStream<'static, LogBatch>;

impl Backend {
    /// The selected lines of all nodes. Past lines are sorted by time; later ones come as they arrive.
    ///
    /// # Errors
    /// An invalid query, and those of [`Self::control`].
    pub fn search_logs(&self, mut query: HistoryQuery) -> Result<Batches, ControlError> {
        let nodes = self.state_for(&query)?.nodes();
        let left = query.until.map(|until| Timestamp(until / 1_000_000).since((self.clock)()));
        query.follow &= left.is_none_or(|left| !left.is_zero());
        let follow = query.follow;
        let tail = query.tail;
        let backend = self.clone();
        let removed =
            stream::once(removed::nodes(self.clone(), query.since)).flat_map(stream::iter).map(LogBatch::lacking);
        let permits = Arc::new(Semaphore::new(PARALLEL));
        let feed = move |node: Arc<Node>| NodeLogs::start(backend.clone(), node, query.clone(), Arc::clone(&permits));
        let known: BTreeSet<_> = nodes.iter().map(|node| node.id).collect();
        let feeds = nodes.into_iter().map(&feed).collect();
        if !follow {
            return Ok(removed.chain(merge::by_time(feeds, tail, None)).boxed());
        }
        let joined = stream::unfold((self.clone(), known), |(backend, mut known)| async {
            tokio::time::sleep(RETRY).await;
            let mut nodes = backend.control().map(|control| control.state().nodes()).unwrap_or_default();
            nodes.retain(|node| node.state == NodeState::Ready && known.insert(node.id));
            Some((stream::iter(nodes), (backend, known)))
        });
        let batches = removed.chain(merge::by_time(feeds, tail, Some(joined.flatten().map(feed).boxed()))).boxed();
        Ok(match left {
            // The last lines need a moment to arrive.
            Some(left) => batches.take_until(tokio::time::sleep(left.saturating_add(RETRY))).boxed(),
            None => batches,
        })
    }

    /// # Errors
    /// As [`Self::search_logs`].
    pub async fn failures(&self, query: &HistoryQuery) -> Result<Failures, ControlError> {
        let state = self.state_for(query)?;
        let ask = |node: Arc<Node>| async move {
            let query = for_node(query, &node);
            let answer = match self.node() == Some(node.id) {
                true => within(&node, async { self.engine.failures(query).await.map_err(refusal) }).await,
                false => within(&node, self.remote.failures(node.id, &query)).await,
            };
            (node, answer)
        };
        let mut answers = stream::iter(state.nodes()).map(ask).buffer_unordered(PARALLEL);
        let mut all = Failures::default();
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(Failures { mut failures, omitted, .. }) => {
                    failures.iter_mut().for_each(|failure| failure.origin.node.clone_from(&node.description.hostname));
                    all.failures.append(&mut failures);
                    all.failures.sort_by_key(|failure| failure.at);
                    all.omitted =
                        all.omitted.saturating_add(omitted).saturating_add(thin(&mut all.failures, MAX_FAILURES));
                }
                Err(error) => all.missing.push(missing(Some(&*state), &node, query, &error)),
            }
        }
        all.missing.extend(removed::nodes(self.clone(), query.since).await);
        all.missing.sort_by(|a, b| a.node.cmp(&b.node));
        Ok(all)
    }

    /// # Errors
    /// As [`Self::search_logs`], and when the answer would be too large.
    pub async fn load_history(&self, query: &HistoryQuery) -> Result<LoadHistory, ControlError> {
        let state = self.state_for(query)?;
        let ask = |node: Arc<Node>| async move {
            let query = for_node(query, &node);
            let answer = match self.node() == Some(node.id) {
                true => within(&node, async { self.engine.load_history(query).await.map_err(refusal) }).await,
                false => within(&node, self.remote.load_history(node.id, &query)).await,
            };
            (node, answer)
        };
        let mut answers = stream::iter(state.nodes()).map(ask).buffer_unordered(PARALLEL);
        let mut all = LoadHistory::default();
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(load) => all.add(load),
                Err(RemoteError::Refused(text)) => return Err(ControlError::InvalidArgument(text)),
                Err(error) => all.missing.push(missing(Some(&*state), &node, query, &error)),
            }
        }
        all.missing.extend(removed::nodes(self.clone(), query.since).await);
        all.missing.sort_by(|a, b| a.node.cmp(&b.node));
        Ok(all)
    }

    /// This manager's own state: the history must also be readable while there is no leader.
    fn state_for(&self, query: &HistoryQuery) -> Result<Arc<View>, ControlError> {
        query.check().map_err(ControlError::invalid_argument)?;
        Ok(self.control()?.state())
    }
}

fn for_node(query: &HistoryQuery, node: &Node) -> HistoryQuery {
    HistoryQuery { node_id: node.id.to_string(), ..query.clone() }
}

/// Does not wait for a node that is known to be down.
async fn within<T>(node: &Node, answer: impl Future<Output = Result<T, RemoteError>>) -> Result<T, RemoteError> {
    match node.state {
        NodeState::Down => Err(RemoteError::Broken("it is down".to_owned())),
        NodeState::Disconnected => Err(RemoteError::Broken("it has left the cluster".to_owned())),
        NodeState::Ready | NodeState::Unknown => {
            tokio::time::timeout(SILENCE, answer).await.unwrap_or_else(|_| Err(silence()))
        }
    }
}

fn silence() -> RemoteError {
    RemoteError::Broken(format!("it has not answered for {} s", SILENCE.as_secs()))
}

fn refusal(error: EngineError) -> RemoteError {
    match error {
        EngineError::Invalid(text) => RemoteError::Refused(text),
        error => error.into(),
    }
}

/// Without a state the node may have had any task.
fn missing(state: Option<&View>, node: &Node, query: &HistoryQuery, error: &RemoteError) -> MissingNode {
    MissingNode {
        node_id: node.id.to_string(),
        node: node.description.hostname.clone(),
        lacks_tasks: state.is_none_or(|state| has_selected_tasks(state, node, query)),
        detail: error.to_string(),
    }
}

/// Whether the managers know a selected task on the node.
fn has_selected_tasks(state: &View, node: &Node, query: &HistoryQuery) -> bool {
    let query = for_node(query, node);
    let origin = |task: Task| {
        let service = state.service(task.service?)?;
        Some(Origin {
            service: service.spec.annotations.name.clone(),
            service_id: service.id.to_string(),
            stack: task.service_labels.get(STACK_LABEL).cloned().unwrap_or_default(),
            version: task.spec_version,
            task_id: task.id.to_string(),
            slot: task.slot,
            image: task.spec.containers.first()?.image.clone(),
            node_id: query.node_id.clone(),
            ..Origin::default()
        })
    };
    state.tasks_on(node.id).into_iter().filter_map(origin).any(|origin| query.selects(&origin))
}
