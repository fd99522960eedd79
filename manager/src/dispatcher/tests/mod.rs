use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_identity::Identity;
use skep_proto::model::network::INGRESS_VNI;
use skep_proto::model::session::*;
use skep_proto::model::view::NetworkView;
use skep_proto::model::*;
use tokio::sync::watch;
use tokio::time::{Instant, advance, timeout};
use tokio_util::sync::CancellationToken;

use self::agent::{FakeAgent, assemble};
use self::log::{Log, START};
use self::managers::FakeManagers;
use self::objects::*;
use super::*;

mod agent;
mod assignments;
mod costs;
mod files;
mod grpc;
mod keys;
mod large;
pub(super) mod log;
mod managers;
mod model;
mod nodes;
pub(super) mod objects;
mod properties;
mod records;
mod sessions;
mod sharing;
mod silence;
mod statuses;

const N1: NodeId = NodeId(1);
const LEADER: &str = "10.0.0.9:2377";

/// A manager that leads, and the ready nodes 1 and 2.
struct World {
    log: Arc<Log>,
    dispatcher: Arc<Dispatcher>,
    leadership: watch::Sender<Leadership>,
    stop: CancellationToken,
}

impl World {
    async fn new() -> Self {
        let log = Log::new();
        log.put_node(node(1));
        log.put_node(node(2));
        Self::with(log).await
    }

    async fn with(log: Arc<Log>) -> Self {
        let world = Self::start(log, Leadership::Leading { term: 1 }, FakeManagers::alone(), Timing::default());
        eventually(|| world.dispatcher.is_leading()).await;
        world
    }

    fn start(log: Arc<Log>, leadership: Leadership, managers: Arc<FakeManagers>, timing: Timing) -> Self {
        let leadership = watch::Sender::new(leadership);
        let clock = clocks_at(START);
        let dispatcher =
            Arc::new(Dispatcher::new(log.store.clone(), log.clone(), leadership.subscribe(), managers, timing, clock));
        let stop = CancellationToken::new();
        let run = dispatcher.clone();
        let until = stop.clone();
        tokio::spawn(async move { run.run(until).await });
        Self { log, dispatcher, leadership, stop }
    }

    fn connect(&self, node: u128, role: NodeRole) -> FakeAgent {
        let (agent, transport) = FakeAgent::connect();
        let identity = Identity { node: NodeId(node), cluster: ClusterId(1), role };
        let dispatcher = self.dispatcher.clone();
        tokio::spawn(async move { dispatcher.serve(identity, address(node), transport).await });
        agent
    }

    /// A session that has sent its hello.
    async fn agent(&self, node: u128) -> FakeAgent {
        let agent = self.connect(node, NodeRole::Worker);
        agent.send(hello(node)).await;
        agent
    }

    fn statuses(&self) -> Vec<Vec<(TaskId, TaskState)>> {
        self.log.statuses.lock().clone()
    }

    fn node_states(&self) -> Vec<(NodeId, NodeState)> {
        self.log.node_records.lock().iter().map(|node| (node.id, node.state)).collect()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn hello(node: u128) -> AgentMessage {
    AgentMessage::Hello(Hello { description: description(node), ..Hello::default() })
}

fn status(task: u32, state: TaskState) -> StatusReport {
    StatusReport {
        task: task_id(task),
        status: TaskStatus::new(state, Timestamp(1)),
        vitals: TaskVitals { pid: task, ..TaskVitals::default() },
        mesh: None,
        unready: false,
    }
}

/// The state of an agent, which applies sets as the real one does.
#[derive(Debug, Default, PartialEq)]
struct AgentState {
    tasks: BTreeMap<TaskId, AssignedTask>,
    specs: BTreeMap<SpecKey, Arc<AssignedSpec>>,
    view: NetworkView,
    files: BTreeMap<FileId, Option<FileContent>>,
    positions: BTreeMap<ServiceId, u64>,
}

impl AgentState {
    fn apply(&mut self, set: &Assignments) {
        if set.complete {
            let before = std::mem::take(self);
            self.specs = before.specs;
            for Position { service, digest } in &set.kept {
                assert_eq!(before.positions.get(service), Some(digest));
                self.positions.insert(*service, *digest);
                for endpoint in before.view.endpoints.values().filter(|endpoint| endpoint.service == Some(*service)) {
                    self.view.endpoints.insert(endpoint.task, endpoint.clone());
                    self.view.peers.extend(before.view.peers.get(&endpoint.node).map(|peer| (peer.node, peer.clone())));
                }
            }
        }
        self.positions.extend(set.positions.iter().map(|position| (position.service, position.digest)));
        self.positions.retain(|_, digest| *digest != 0);
        for change in set.changes.clone() {
            match change {
                AssignmentChange::PutSpec(spec) => drop(self.specs.insert(spec.key, spec)),
                AssignmentChange::PutTask(task) => {
                    assert!(self.specs.contains_key(&task.spec), "a task before its spec");
                    self.tasks.insert(task.id, task);
                }
                AssignmentChange::RemoveTask(id) => assert!(self.tasks.remove(&id).is_some()),
                AssignmentChange::PutPeer(peer) => drop(self.view.peers.insert(peer.node, peer)),
                AssignmentChange::RemovePeer(id) => assert!(self.view.peers.remove(&id).is_some()),
                AssignmentChange::PutNetwork(network) => drop(self.view.networks.insert(network.id, network)),
                AssignmentChange::RemoveNetwork(id) => assert!(self.view.networks.remove(&id).is_some()),
                AssignmentChange::PutService(service) => drop(self.view.services.insert(service.id, service)),
                AssignmentChange::RemoveService(id) => assert!(self.view.services.remove(&id).is_some()),
                AssignmentChange::PutEndpoint(end) => drop(self.view.endpoints.insert(end.task, end)),
                AssignmentChange::RemoveEndpoint(id) => assert!(self.view.endpoints.remove(&id).is_some()),
                AssignmentChange::PutFile(file) => drop(self.files.insert(file.id, file.content)),
                AssignmentChange::RemoveFile(id) => assert!(self.files.remove(&id).is_some()),
                AssignmentChange::SetVolumes(_) => unreachable!("these tests create no volumes"),
                AssignmentChange::Gateway(_)
                | AssignmentChange::PutNamespace(_)
                | AssignmentChange::RemoveNamespace(_) => {
                    unreachable!("these tests create no routes and no namespaces")
                }
            }
        }
        if set.prune_specs {
            self.specs.retain(|key, _| self.tasks.values().any(|task| task.spec == *key));
        }
    }
}

async fn eventually(mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !done() {
        assert!(Instant::now() < deadline, "the condition was not met within a minute");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The time of day stands, and the cluster's time runs on from it.
fn clocks_at(time: Timestamp) -> Clocks {
    let began = Instant::now();
    Clocks { cluster: Arc::new(move || time.after(began.elapsed())), wall: Arc::new(move || time) }
}
