//! Three managers that all serve sessions.

use std::sync::atomic::Ordering;

use skep_proto::model::node::{ManagerMembership, WireGuard};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::managers::FakeNet;
use super::*;

const SECOND: Duration = Duration::from_secs(1);
const TASK: TaskId = TaskId(1001);

/// The managers 101 to 103, of which the first leads, and the workers 1 and 2. Task 1 runs on node 1, behind a published
/// port.
struct Cluster {
    log: Arc<Log>,
    net: Arc<FakeNet>,
    managers: Vec<World>,
}

/// An agent that sends heartbeats, and applies and acknowledges each set.
struct Worker {
    seen: watch::Receiver<Seen>,
    to_manager: tokio::sync::mpsc::Sender<AgentMessage>,
    acknowledges: watch::Sender<bool>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Seen {
    state: AgentState,
    sets: u64,
    key_known: bool,
    redirect: Option<SocketAddr>,
}

fn at(manager: usize) -> SocketAddr {
    SocketAddr::new(address(101 + manager as u128), 2377)
}

fn with_key(id: u8, next: Option<[u8; 32]>) -> NodeDescription {
    NodeDescription { wireguard: Some(WireGuard { port: 51820, key: [id; 32], next }), ..description(id.into()) }
}

impl Cluster {
    async fn new() -> Self {
        let log = Log::new();
        let net = Arc::<FakeNet>::default();
        (1..=2).for_each(|id| log.put_node(node(id)));
        log.put_service(service(5, &[], Some(8080)));
        log.add_task(NewTask { state: TaskState::Running, mesh: Some(address(66)), ..task(1, 5, 1, &[]) });
        let start = |number: usize| {
            let id = 101 + number as u128;
            let membership = ManagerMembership { raft_id: 1, address: at(number) };
            // Their own agents are left out.
            log.put_node(Node { manager: Some(membership), state: NodeState::Down, ..node(id) });
            let leadership = if number == 0 {
                Leadership::Leading { term: 1 }
            } else {
                Leadership::Following { leader: Some(at(0)) }
            };
            let others = FakeManagers(NodeId(id), net.clone());
            let timing = Timing { unshared_nodes: 4, ..Timing::default() };
            let world = World::start(log.clone(), leadership, Arc::new(others), timing);
            net.dispatchers.lock().insert(at(number), world.dispatcher.clone());
            world
        };
        let managers = (0..3).map(start).collect();
        sleep(SECOND).await;
        Self { log, net, managers }
    }

    async fn worker(&self, node: u128, manager: usize) -> Worker {
        let worker = Worker::run(self.managers[manager].agent(node).await);
        sleep(SECOND / 10).await;
        worker
    }

    async fn kill(&self, manager: usize) {
        self.net.dispatchers.lock().remove(&at(manager));
        self.managers[manager].stop.cancel();
        sleep(SECOND / 10).await;
    }

    fn down(&self) -> Vec<u128> {
        let changes = self.managers[0].node_states();
        changes.into_iter().filter(|(_, state)| *state == NodeState::Down).map(|(node, _)| node.0).collect()
    }
}

impl Worker {
    fn run(mut agent: FakeAgent) -> Self {
        let (see, seen) = watch::channel(Seen::default());
        let (acknowledges, mut may) = watch::channel(true);
        let to_manager = agent.to_manager.clone().unwrap();
        let sender = to_manager.clone();
        let task = tokio::spawn(async move {
            let mut heartbeat = tokio::time::interval(2 * SECOND);
            loop {
                tokio::select! {
                    message = agent.from_manager.recv() => match message {
                        Some(message) => see.send_modify(|seen| seen.receive(message)),
                        None => return,
                    },
                    _ = heartbeat.tick() => drop(sender.send(AgentMessage::Heartbeat { at: Timestamp(7) }).await),
                    _ = may.changed() => {}
                }
                let sets = see.borrow().sets;
                let may = *may.borrow();
                if may {
                    let _ = sender.send(AgentMessage::Applied { sets, busy: Vec::new() }).await;
                }
            }
        });
        Self { seen, to_manager, acknowledges, task }
    }

    async fn send(&self, message: AgentMessage) {
        self.to_manager.send(message).await.unwrap();
        sleep(SECOND / 10).await;
    }

    fn has_session(&self) -> bool {
        !self.task.is_finished()
    }

    fn routes_to_task(&self) -> bool {
        self.seen.borrow().state.view.endpoints[&TASK].serving
    }

    fn must_stop_task(&self) -> bool {
        self.seen.borrow().state.tasks[&TASK].desired > TaskState::Running
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Seen {
    fn receive(&mut self, message: ManagerMessage) {
        match message {
            ManagerMessage::Assignments(set) => {
                self.state.apply(&set);
                self.sets += 1;
            }
            ManagerMessage::KeyKnown { .. } => self.key_known = true,
            ManagerMessage::Redirect { to } => self.redirect = to,
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_hears_the_nodes_of_followers() {
    let cluster = Cluster::new().await;
    let _first = cluster.worker(1, 1).await;
    let second = cluster.worker(2, 2).await;
    sleep(60 * SECOND).await;
    assert_eq!(cluster.down(), []);
    let last_heartbeat = Instant::now() - SECOND / 10;
    drop(second);
    eventually(|| cluster.down() == [2]).await;
    assert_eq!(last_heartbeat.elapsed().as_secs(), 6);
}

#[tokio::test(start_paused = true)]
async fn sessions_on_followers_outlast_the_leader() {
    let cluster = Cluster::new().await;
    let workers = [cluster.worker(1, 1).await, cluster.worker(2, 2).await];
    cluster.kill(0).await;
    sleep(2 * SECOND).await;
    cluster.managers[1].leadership.send_replace(Leadership::Leading { term: 2 });
    sleep(60 * SECOND).await;
    assert!(workers.iter().all(|worker| worker.has_session() && worker.seen.borrow().sets == 1));
    assert_eq!(cluster.down(), []);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_cut_off_ends_its_sessions_before_their_nodes_are_down() {
    let cluster = Cluster::new().await;
    let first = cluster.worker(1, 1).await;
    let _second = cluster.worker(2, 1).await;
    sleep(60 * SECOND).await;
    let cut = Instant::now();
    *cluster.net.cut_off.lock() = Some(NodeId(102));
    eventually(|| !first.has_session()).await;
    assert!(cut.elapsed() <= 5 * SECOND + SECOND / 10);
    assert_eq!(first.seen.borrow().redirect, Some(at(0)));
    sleep(5 * SECOND).await;
    let _first = cluster.worker(1, 2).await;
    sleep(60 * SECOND).await;
    assert_eq!(cluster.down(), [2], "only the one that did not return");
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_the_nodes_of_other_managers() {
    let cluster = Cluster::new().await;
    let owner = cluster.worker(1, 1).await;
    let other = cluster.worker(2, 2).await;
    other.acknowledges.send_replace(false);
    cluster.log.set_desired(task_id(1), TaskState::Shutdown);
    sleep(2 * SECOND).await;
    assert!(!other.routes_to_task() && !owner.must_stop_task());
    other.acknowledges.send_replace(true);
    sleep(SECOND / 20).await;
    assert!(owner.must_stop_task());
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_the_routes_to_a_task_that_is_not_ready() {
    for state in [TaskState::Starting, TaskState::Running] {
        let cluster = Cluster::new().await;
        let mut web = service(5, &[], Some(8080));
        web.spec.task.restarts_in_place = true;
        cluster.log.put_service(web);
        cluster.log.remove_task(TASK);
        cluster.log.add_task(NewTask { state, mesh: Some(address(66)), ..task(1, 5, 1, &[]) });
        let owner = cluster.worker(1, 1).await;
        let other = cluster.worker(2, 2).await;
        let report = StatusReport { unready: true, mesh: Some(address(66)), ..status(1, state) };
        owner.send(AgentMessage::Statuses(vec![report])).await;
        assert!(!other.routes_to_task() && other.seen.borrow().state.view.endpoints[&TASK].is_starting);
        other.acknowledges.send_replace(false);
        cluster.log.set_desired(task_id(1), TaskState::Shutdown);
        // The clock is paused. Waiting for the stop would prove nothing: it comes after three seconds in any case.
        sleep(2 * SECOND).await;
        assert!(!owner.must_stop_task(), "{state:?}");
        other.acknowledges.send_replace(true);
        sleep(SECOND / 20).await;
        assert!(owner.must_stop_task(), "{state:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_the_nodes_of_a_lost_manager_until_they_have_another() {
    let cluster = Cluster::new().await;
    let owner = cluster.worker(1, 1).await;
    let _other = cluster.worker(2, 2).await;
    cluster.kill(2).await;
    cluster.log.set_desired(task_id(1), TaskState::Shutdown);
    sleep(2 * SECOND).await;
    assert!(!owner.must_stop_task());
    let other = cluster.worker(2, 0).await;
    assert!(!other.routes_to_task() && owner.must_stop_task());
}

#[tokio::test(start_paused = true)]
async fn a_manager_gives_up_a_node_that_has_moved() {
    let cluster = Cluster::new().await;
    let owner = cluster.worker(1, 0).await;
    let former = cluster.worker(2, 1).await;
    former.acknowledges.send_replace(false);
    let _moved = cluster.worker(2, 2).await;
    assert!(!former.has_session());
    cluster.log.set_desired(task_id(1), TaskState::Shutdown);
    sleep(SECOND / 10).await;
    assert!(owner.must_stop_task());
}

#[tokio::test(start_paused = true)]
async fn a_manager_does_not_retry_the_statuses_of_a_node_that_has_moved() {
    let cluster = Cluster::new().await;
    let report = |host| {
        AgentMessage::Statuses(vec![StatusReport { mesh: Some(address(host)), ..status(1, TaskState::Running) }])
    };
    cluster.log.refuses.store(true, Ordering::SeqCst);
    cluster.worker(1, 1).await.send(report(67)).await;
    cluster.log.refuses.store(false, Ordering::SeqCst);
    let moved = cluster.worker(1, 2).await;
    moved.send(report(68)).await;
    // Nothing must happen when the retry is due. The clock is paused.
    sleep(2 * Timing::default().retry).await;
    assert_eq!(moved.seen.borrow().state.view.endpoints[&TASK].mesh, Some(address(68)));
}

#[tokio::test(start_paused = true)]
async fn readiness_reaches_the_nodes_of_other_managers() {
    let cluster = Cluster::new().await;
    let owner = cluster.worker(1, 1).await;
    let other = cluster.worker(2, 2).await;
    let report = |unready| {
        AgentMessage::Statuses(vec![StatusReport { unready, mesh: Some(address(66)), ..status(1, TaskState::Running) }])
    };
    assert!(other.routes_to_task());
    owner.send(report(true)).await;
    assert!(!other.routes_to_task());
    drop(owner);
    cluster.worker(1, 0).await.send(report(false)).await;
    assert!(other.routes_to_task(), "what its former manager knew no longer counts");
}

#[tokio::test(start_paused = true)]
async fn a_key_waits_for_the_peers_of_other_managers() {
    let cluster = Cluster::new().await;
    let changing = cluster.worker(1, 1).await;
    let peer = cluster.worker(2, 2).await;
    peer.send(AgentMessage::Describe(with_key(2, None))).await;
    peer.acknowledges.send_replace(false);
    changing.send(AgentMessage::Describe(with_key(1, Some([9; 32])))).await;
    sleep(30 * SECOND).await;
    assert!(!changing.seen.borrow().key_known);
    peer.acknowledges.send_replace(true);
    sleep(SECOND / 10).await;
    assert!(changing.seen.borrow().key_known);
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_node_is_sent_to_the_manager_of_the_original() {
    let cluster = Cluster::new().await;
    let original = cluster.worker(1, 1).await;
    let mut copy = cluster.managers[2].connect(1, NodeRole::Worker);
    copy.send(AgentMessage::Hello(Hello { description: description(9), instance: 9, ..Hello::default() })).await;
    assert_eq!(copy.next().await, Some(ManagerMessage::Redirect { to: Some(at(1)) }));
    assert!(original.has_session());
}

#[tokio::test(start_paused = true)]
async fn a_manager_with_too_many_sessions_redirects_a_node_once() {
    let cluster = Cluster::new().await;
    let mut workers = Vec::new();
    for id in 1..=18 {
        cluster.log.put_node(node(id));
        workers.push(cluster.worker(id, 0).await);
    }
    let redirects: Vec<_> = workers.iter().filter_map(|worker| worker.seen.borrow().redirect).collect();
    assert_eq!(redirects, [at(1)]);
    assert!(cluster.worker(18, 0).await.has_session(), "it may be unable to reach the other one");
}

#[tokio::test(start_paused = true)]
async fn the_leader_takes_all_sessions_when_the_cluster_becomes_small() {
    let cluster = Cluster::new().await;
    let worker = cluster.worker(1, 1).await;
    let _other = cluster.worker(2, 0).await;
    sleep(60 * SECOND).await;
    cluster.log.remove_node(NodeId(2));
    eventually(|| !worker.has_session()).await;
    assert_eq!(cluster.worker(1, 2).await.seen.borrow().redirect, Some(at(0)));
    assert_eq!(cluster.down(), []);
}
