//! The dispatcher on the real store, whose log applies entries at once.

use parking_lot::Mutex;
use skep_identity::Revoked;
use skep_proto::model::cluster::{JoinTokens, RootCa};

use super::*;
use crate::ca::{StoreRoles, refuse_removed};
use crate::raft::machine::Machine;
use crate::rpc::Roles;
use crate::store::{Change, Entry, Group, Outcome, Propose, ProposeError, Reference, Replica, Store};

/// A log that applies entries at once.
struct Log {
    replica: Mutex<(Replica, u64)>,
    store: Arc<Store>,
}

impl Log {
    fn new() -> Arc<Self> {
        let (replica, store) = Replica::new();
        let log = Arc::new(Self { replica: Mutex::new((replica, 0)), store });
        log.commit(Change::create(&Cluster {
            root_ca: RootCa { certificates: "-".into(), key: "-".into() },
            join_tokens: JoinTokens::default(),
            ..cluster()
        }));
        log
    }

    fn entry(&self, group: Group) -> Outcome {
        let (replica, index) = &mut *self.replica.lock();
        *index += 1;
        let entry = Entry { at_ms: 1000 + *index, proposer: NodeId(9), groups: vec![group] };
        let reply = replica.apply(*index, &entry.encode()).unwrap();
        replica.publish();
        let outcomes: Vec<Outcome> = postcard::from_bytes(&reply).unwrap();
        outcomes.into_iter().next().unwrap()
    }

    fn commit(&self, change: Change) -> Outcome {
        let outcome = self.entry(Group::of(change.clone()));
        assert!(matches!(outcome, Outcome::Applied { .. }), "{change:?}: {outcome:?}");
        outcome
    }

    /// A task of service 5 on node `on`, as planners make it.
    fn assigned(&self, slot: u32, on: u128) -> TaskId {
        let state = self.store.view();
        let service = state.services().reference(ServiceId(5)).unwrap();
        let spec_version = state.services().get(ServiceId(5)).unwrap().spec_version;
        let id = TaskId(1000 + u128::from(slot));
        let create = Change::CreateTask {
            id,
            service,
            spec_version,
            slot,
            node: None,
            desired: TaskState::Running,
            start_ms: 0,
            restarts: vec![],
            after: None,
        };
        self.commit(create);
        let task = self.store.view().reference(id).unwrap();
        let version = || self.store.view().row(task).unwrap().version;
        self.commit(Change::Allocate { task, if_version: version(), addresses: vec![] });
        let node = self.store.view().nodes().reference(NodeId(on)).unwrap();
        self.commit(Change::Assign { task, if_version: version(), node });
        id
    }
}

#[async_trait::async_trait]
impl Propose for Log {
    async fn propose(&self, group: Group) -> Result<Outcome, ProposeError> {
        Ok(self.entry(group))
    }
}

/// The dispatcher of a leader on `log`, with nodes 1 and 2, and service 5, which is published on port 8080.
async fn world(log: &Arc<Log>) -> (Arc<Dispatcher>, watch::Sender<Leadership>) {
    log.commit(Change::create(&node(1)));
    log.commit(Change::create(&node(2)));
    log.commit(Change::create(&service(5, &[], Some(8080))));
    let store = Arc::new(StoreAdapter::new(log.store.clone(), log.clone()));
    let leadership = watch::Sender::new(Leadership::Leading { term: 1 });
    let dispatcher = Arc::new(Dispatcher::new(
        store,
        leadership.subscribe(),
        FakeManagers::alone(),
        Timing::default(),
        super::clocks_at(Timestamp(1)),
    ));
    let run = dispatcher.clone();
    tokio::spawn(async move { run.run(CancellationToken::new()).await });
    eventually(|| dispatcher.is_leading()).await;
    (dispatcher, leadership)
}

fn connect(dispatcher: &Arc<Dispatcher>, node: u128) -> FakeAgent {
    let (agent, transport) = FakeAgent::connect();
    let identity = Identity { node: NodeId(node), cluster: ClusterId(1), role: NodeRole::Worker };
    let dispatcher = dispatcher.clone();
    tokio::spawn(async move { dispatcher.serve(identity, address(node), transport).await });
    agent
}

async fn until(agent: &mut FakeAgent, state: &mut AgentState, done: impl Fn(&AgentState) -> bool) {
    while !done(state) {
        state.apply(&agent.set().await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_s_status_and_mesh_address_reach_the_other_nodes() {
    let log = Log::new();
    let (dispatcher, _leadership) = world(&log).await;
    let mut one = connect(&dispatcher, 1);
    let mut two = connect(&dispatcher, 2);
    one.send(hello(1)).await;
    two.send(hello(2)).await;
    let mut state_one = AgentState::default();
    let mut state_two = AgentState::default();
    let task = log.assigned(1, 1);
    until(&mut one, &mut state_one, |state| state.tasks.contains_key(&task)).await;
    let mesh: std::net::IpAddr = "100.64.1.9".parse().unwrap();
    let report = StatusReport { task, mesh: Some(mesh), ..status(1, TaskState::Running) };
    one.send(AgentMessage::Statuses(vec![report])).await;
    // The node receives the recorded state, and the other node receives the endpoint.
    until(&mut one, &mut state_one, |state| state.tasks[&task].observed == TaskState::Running).await;
    until(&mut two, &mut state_two, |state| {
        state.view.endpoints.get(&task).is_some_and(|end| end.serving && end.mesh == Some(mesh))
    })
    .await;
    assert!(state_two.tasks.is_empty());
    // The task ends, and its record is deleted.
    one.send(AgentMessage::Statuses(vec![status(1, TaskState::Complete)])).await;
    until(&mut two, &mut state_two, |state| state.view.endpoints.is_empty()).await;
    until(&mut one, &mut state_one, |state| state.tasks[&task].observed == TaskState::Complete).await;
    let row = log.store.view().reference(task).unwrap();
    let if_version = log.store.view().row_at(row.handle()).unwrap().version;
    log.commit(Change::DeleteTask { task: row, if_version });
    until(&mut one, &mut state_one, |state| state.tasks.is_empty()).await;
}

/// The node's former manager may still propose what it was sent.
#[tokio::test(start_paused = true)]
async fn a_late_status_leaves_the_mesh_address_alone() {
    let log = Log::new();
    let _world = world(&log).await;
    let task = log.assigned(1, 1);
    let store = StoreAdapter::new(log.store.clone(), log.clone());
    let statuses = [
        (TaskState::Running, Some(address(66))),
        (TaskState::Starting, None),
        (TaskState::Starting, Some(address(65))),
        (TaskState::Running, None),
    ];
    for (state, mesh) in statuses {
        let update = store_api::StatusUpdate { task, node: NodeId(1), status: status(1, state).status, mesh };
        store.record_statuses(vec![update]).await.unwrap();
        assert_eq!(store.view().task(task).unwrap().mesh, Some(address(66)), "after {state:?} at {mesh:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn many_statuses_need_few_entries() {
    let log = Log::new();
    let (dispatcher, _leadership) = world(&log).await;
    let mut one = connect(&dispatcher, 1);
    one.send(hello(1)).await;
    let tasks: Vec<TaskId> = (1..=600).map(|slot| log.assigned(slot, 1)).collect();
    one.set().await;
    let before = log.store.view().index();
    let reports = (1..=600).map(|slot| status(slot, TaskState::Running)).collect();
    one.send(AgentMessage::Statuses(reports)).await;
    let drain = tokio::spawn(async move { while one.next().await.is_some() {} });
    let running = |id: &TaskId| log.store.view().task(*id).unwrap().status.state == TaskState::Running;
    eventually(|| tasks.iter().all(running)).await;
    let entries = log.store.view().index() - before;
    assert!(entries <= 4, "{entries} entries for 600 statuses");
    drain.abort();
}

#[tokio::test(start_paused = true)]
async fn a_node_without_heartbeats_is_down_in_the_store_and_keeps_its_description() {
    let log = Log::new();
    let (dispatcher, _leadership) = world(&log).await;
    let mut one = connect(&dispatcher, 1);
    let bigger = NodeDescription { memory: 1 << 30, ..description(1) };
    one.send(AgentMessage::Hello(Hello { description: bigger.clone(), ..Hello::default() })).await;
    let record = || log.store.view().nodes().get(N1).cloned().unwrap();
    eventually(|| record().description == bigger).await;
    while one.next().await.is_some() {}
    // The other node is silent too, so the leader first suspects itself.
    tokio::time::sleep(Duration::from_secs(300)).await;
    eventually(|| record().state == NodeState::Down).await;
    assert_eq!((record().message.as_str(), &record().description), ("heartbeat failure", &bigger));
}

#[tokio::test]
async fn a_node_whose_record_is_deleted_is_refused_and_has_no_role() {
    let log = Log::new();
    log.commit(Change::create(&node(1)));
    let revoked = Revoked::default();
    let stop = CancellationToken::new();
    let watching = tokio::spawn(refuse_removed(log.store.clone(), revoked.clone(), stop.clone()));
    log.commit(Change::create(&Node { spec: NodeSpec { role: NodeRole::Manager, ..node(2).spec }, ..node(2) }));
    let roles = StoreRoles { store: log.store.clone(), leader: tokio::sync::watch::channel(None).1 };
    let role = |node| roles.role(&Identity { node, cluster: ClusterId(1), role: NodeRole::Manager });
    assert_eq!((role(N1), role(NodeId(2)), role(NodeId(3))), (Some(NodeRole::Worker), Some(NodeRole::Manager), None));
    tokio::task::yield_now().await;
    log.commit(Change::delete(&**log.store.view().nodes().get(N1).unwrap()));
    revoked.wait_for(N1).await;
    assert_eq!((role(N1), revoked.contains(NodeId(2))), (None, false));
    stop.cancel();
    watching.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_task_that_is_rolled_back_keeps_waiting_for_its_ports() {
    let log = Log::new();
    let _world = world(&log).await;
    let release = |awaited_ports: Vec<u16>| {
        let mut service = Service::clone(log.store.view().services().get(ServiceId(5)).unwrap());
        service.spec.task.force_update += 1;
        service.spec.update.get_or_insert_default().awaited_ports = awaited_ports;
        log.commit(Change::update(&service));
    };
    release(vec![80]);
    let task = log.assigned(1, 1);
    release(Vec::new());
    let view: Arc<dyn crate::dispatcher::store_api::ClusterView> = log.store.view();
    let assigned = crate::dispatcher::session::derive::assigned(&*view, &view.task(task).unwrap(), NodeId(1));
    assert_eq!(assigned.unwrap().awaited.map(|awaited| awaited.ports), Some(vec![80]));
}
