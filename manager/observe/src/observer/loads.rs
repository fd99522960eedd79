//! The loads of nodes and containers, read from the nodes while somebody looks.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::NodeId;
use skep_proto::model::load::{INTERVAL, KEPT, LoadPoint, LoadQuery, LoadReport};

use crate::overview::Overview;
use skep_operations::Backend;

/// Nodes that are asked at the same time.
const PARALLEL: usize = 16;
/// Nodes that are asked in one round: in a larger cluster, readings are older.
const MAX_NODES: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(5);

/// What nodes reported. Nodes that did not answer lately are missing.
#[derive(Debug, Clone, Default)]
pub struct Loads {
    /// Oldest first.
    pub nodes: HashMap<NodeId, Arc<Vec<LoadPoint>>>,
    /// The newest point of running containers, by id.
    pub containers: HashMap<String, LoadPoint>,
}

impl Loads {
    pub fn of_node(&self, id: NodeId) -> &[LoadPoint] {
        self.nodes.get(&id).map_or(&[], |points| points)
    }
}

/// Reads loads in the background: the next snapshot has them.
#[derive(Default)]
pub struct LoadReader(Arc<Mutex<State>>);

struct Answer {
    node: NodeId,
    /// The report has the node's whole history, and not only its newest points.
    is_whole: bool,
    report: LoadReport,
}

#[derive(Default)]
struct State {
    latest: Arc<Loads>,
    /// When each node answered last, and the containers that it reported.
    answered: BTreeMap<NodeId, (Instant, Vec<String>)>,
    round: Option<Instant>,
    is_reading: bool,
    /// Nobody has looked for a while, so this round reads the whole hour.
    is_first: bool,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    // A half-made change is only a missing reading.
    state.lock()
}

impl LoadReader {
    pub fn latest(&self) -> Arc<Loads> {
        lock(&self.0).latest.clone()
    }

    pub fn is_reading(&self) -> bool {
        lock(&self.0).is_reading
    }

    /// The last hour is being read, and the latest loads are outdated.
    pub fn is_catching_up(&self) -> bool {
        let state = lock(&self.0);
        state.is_reading && state.is_first
    }

    /// Begins a round, unless the last one is recent.
    pub fn start(&self, backend: &Backend, overview: &Overview) {
        let mut state = lock(&self.0);
        if state.is_reading || state.round.is_some_and(|round| round.elapsed() < INTERVAL) {
            return;
        }
        state.is_first = state.round.is_none_or(|round| round.elapsed() > INTERVAL * 3);
        state.is_reading = true;
        state.round = Some(Instant::now());
        let mut nodes: Vec<NodeId> = overview.nodes.iter().filter(|n| n.is_ready()).map(|n| n.node.id).collect();
        state.forget_others(&nodes);
        nodes.sort_by_key(|id| state.answered.get(id).map(|(at, _)| *at));
        nodes.truncate(MAX_NODES);
        // A node that was read lately has one new point; of others the whole hour is wanted.
        let queries = nodes.into_iter().map(|id| {
            let is_known = state.answered.get(&id).is_some_and(|(at, _)| at.elapsed() < INTERVAL * 2);
            (id, LoadQuery { history: !is_known, ..LoadQuery::default() })
        });
        let queries: Vec<(NodeId, LoadQuery)> = queries.collect();
        drop(state);
        let backend = backend.clone();
        let state = self.0.clone();
        skep_io::task::spawn(async move {
            let asking = queries.into_iter().map(|(id, query)| {
                let backend = &backend;
                async move { (id, query.history, ask(backend, id, &query).await) }
            });
            let mut answers = futures_util::stream::iter(asking).buffer_unordered(PARALLEL);
            let mut reports = Vec::new();
            while let Some((id, is_whole, report)) = answers.next().await {
                reports.extend(report.map(|report| Answer { node: id, is_whole, report }));
            }
            let mut state = lock(&state);
            state.add(reports);
            state.is_reading = false;
        });
    }
}

impl State {
    fn forget_others(&mut self, nodes: &[NodeId]) {
        let nodes: HashSet<&NodeId> = nodes.iter().collect();
        let gone: Vec<NodeId> = self.answered.keys().filter(|id| !nodes.contains(id)).copied().collect();
        let loads = Arc::make_mut(&mut self.latest);
        for id in gone {
            loads.nodes.remove(&id);
            for container in self.answered.remove(&id).map(|(_, containers)| containers).unwrap_or_default() {
                loads.containers.remove(&container);
            }
        }
    }

    fn add(&mut self, answers: Vec<Answer>) {
        let loads = Arc::make_mut(&mut self.latest);
        for Answer { node: id, is_whole, report } in answers {
            let points = Arc::make_mut(loads.nodes.entry(id).or_default());
            if is_whole {
                points.clear();
            }
            points.extend(report.node);
            points.drain(..points.len().saturating_sub(KEPT));
            let containers: Vec<String> = report.containers.iter().map(|container| container.id.clone()).collect();
            let before = self.answered.insert(id, (Instant::now(), containers));
            for container in before.map(|(_, containers)| containers).unwrap_or_default() {
                loads.containers.remove(&container);
            }
            let newest = report.containers.into_iter().filter_map(|c| Some((c.id, *c.points.last()?)));
            loads.containers.extend(newest);
        }
    }
}

/// `None` when the node does not answer.
async fn ask(backend: &Backend, node: NodeId, query: &LoadQuery) -> Option<LoadReport> {
    let asking = async {
        if backend.node() == Some(node) {
            return backend.engine.node_load(query.clone()).await.ok();
        }
        backend.remote.node_load(node, query).await.ok()
    };
    tokio::time::timeout(TIMEOUT, asking).await.ok().flatten()
}

/// The newest loads of these nodes and all their containers; nodes that do not answer are missing.
pub async fn newest_loads(backend: &Backend, nodes: Vec<NodeId>) -> Vec<(NodeId, LoadReport)> {
    let asking = nodes.into_iter().map(|id| async move { (id, ask(backend, id, &LoadQuery::default()).await) });
    let answers: Vec<_> = futures_util::stream::iter(asking).buffer_unordered(PARALLEL).collect().await;
    answers.into_iter().filter_map(|(id, report)| Some((id, report?))).collect()
}

pub async fn of_containers(backend: &Backend, containers: &[(NodeId, String)]) -> Vec<(String, Vec<LoadPoint>)> {
    let mut by_node: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for (node, id) in containers {
        by_node.entry(*node).or_default().push(id.clone());
    }
    let asking = by_node.into_iter().take(MAX_NODES).map(|(node, containers)| async move {
        let query = LoadQuery { history: false, containers };
        let report = ask(backend, node, &query).await.unwrap_or_default();
        let wanted = report.containers.into_iter().filter(|c| query.containers.contains(&c.id));
        wanted.map(|c| (c.id, c.points)).collect::<Vec<_>>()
    });
    futures_util::stream::iter(asking).buffer_unordered(PARALLEL).collect::<Vec<_>>().await.concat()
}

#[cfg(test)]
mod tests {
    use skep_proto::model::load::ContainerLoad;

    use super::*;

    fn report(node: &[u32], containers: &[&str]) -> LoadReport {
        let point = |cpu: &u32| LoadPoint { cpu: *cpu, memory: 1 };
        let of =
            |id: &&str| ContainerLoad { id: (*id).into(), name: String::new(), cpu_nanos: 0, points: vec![point(&7)] };
        LoadReport { node: node.iter().map(point).collect(), containers: containers.iter().map(of).collect() }
    }

    #[test]
    fn reports_extend_the_hour_and_replace_containers() {
        let mut state = State::default();
        let id = NodeId(1);
        state.add(vec![Answer { node: id, is_whole: true, report: report(&[1, 2], &["a", "b"]) }]);
        state.add(vec![Answer { node: id, is_whole: false, report: report(&[3], &["b"]) }]);
        assert_eq!(state.latest.of_node(id).iter().map(|p| p.cpu).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(state.latest.containers.keys().collect::<Vec<_>>(), ["b"]);
        state.forget_others(&[]);
        assert!(state.latest.nodes.is_empty() && state.latest.containers.is_empty());
    }
}
