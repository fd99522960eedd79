//! What the dispatcher writes to the store, and what it reads back.

use skep_identity::Revoked;

use super::*;
use crate::ca::{StoreRoles, refuse_removed};
use crate::dispatcher::session::derive;
use crate::dispatcher::status::StatusUpdate;
use crate::rpc::Roles;
use crate::store::Change;

/// With service 5, which is published on port 8080.
async fn world() -> World {
    let w = World::new().await;
    w.log.put_service(service(5, &[], Some(8080)));
    w
}

/// A task of service 5 on node 1.
fn assigned(log: &Log, slot: u32) -> TaskId {
    log.add_task(task(slot, 5, 1, &[]));
    task_id(slot)
}

async fn until(agent: &mut FakeAgent, state: &mut AgentState, done: impl Fn(&AgentState) -> bool) {
    while !done(state) {
        state.apply(&agent.set().await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_s_status_and_mesh_address_reach_the_other_nodes() {
    let w = world().await;
    let log = &w.log;
    let mut one = w.connect(1, NodeRole::Worker);
    let mut two = w.connect(2, NodeRole::Worker);
    one.send(hello(1)).await;
    two.send(hello(2)).await;
    let mut state_one = AgentState::default();
    let mut state_two = AgentState::default();
    let task = assigned(log, 1);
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
    log.remove_task(task);
    until(&mut one, &mut state_one, |state| state.tasks.is_empty()).await;
}

/// The node's former manager may still propose what it was sent.
#[tokio::test(start_paused = true)]
async fn a_late_status_leaves_the_mesh_address_alone() {
    let w = world().await;
    let log = &w.log;
    let task = assigned(log, 1);
    let recorder = Recorder::new(log.store.clone(), log.clone());
    let statuses = [
        (TaskState::Running, Some(address(66))),
        (TaskState::Starting, None),
        (TaskState::Starting, Some(address(65))),
        (TaskState::Running, None),
    ];
    for (state, mesh) in statuses {
        let update = StatusUpdate { task, node: NodeId(1), status: status(1, state).status, mesh };
        recorder.record_statuses(vec![update]).await.unwrap();
        assert_eq!(log.task(task).mesh, Some(address(66)), "after {state:?} at {mesh:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn many_statuses_need_few_entries() {
    let w = world().await;
    let log = &w.log;
    let mut one = w.connect(1, NodeRole::Worker);
    one.send(hello(1)).await;
    let tasks: Vec<TaskId> = (1..=600).map(|slot| assigned(log, slot)).collect();
    one.set().await;
    let before = log.view().index();
    let reports = (1..=600).map(|slot| status(slot, TaskState::Running)).collect();
    one.send(AgentMessage::Statuses(reports)).await;
    let drain = tokio::spawn(async move { while one.next().await.is_some() {} });
    let running = |id: &TaskId| log.view().task(*id).unwrap().status.state == TaskState::Running;
    eventually(|| tasks.iter().all(running)).await;
    let entries = log.view().index() - before;
    assert!(entries <= 4, "{entries} entries for 600 statuses");
    drain.abort();
}

#[tokio::test(start_paused = true)]
async fn a_node_without_heartbeats_is_down_in_the_store_and_keeps_its_description() {
    let w = world().await;
    let log = &w.log;
    let mut one = w.connect(1, NodeRole::Worker);
    let bigger = NodeDescription { memory: 1 << 30, ..description(1) };
    one.send(AgentMessage::Hello(Hello { description: bigger.clone(), ..Hello::default() })).await;
    let record = || log.node(N1);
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
    log.remove_node(N1);
    revoked.wait_for(N1).await;
    assert_eq!((role(N1), revoked.contains(NodeId(2))), (None, false));
    stop.cancel();
    watching.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_task_that_is_rolled_back_keeps_waiting_for_its_ports() {
    let w = world().await;
    let log = &w.log;
    let release = |awaited_ports: Vec<u16>| {
        let mut service = Service::clone(log.view().services().get(ServiceId(5)).unwrap());
        service.spec.task.force_update += 1;
        service.spec.update.get_or_insert_default().awaited_ports = awaited_ports;
        log.commit(Change::update(&service));
    };
    release(vec![80]);
    let task = assigned(log, 1);
    release(Vec::new());
    let assigned = derive::assigned(&log.view(), &log.task(task), NodeId(1));
    assert_eq!(assigned.unwrap().awaited.map(|awaited| awaited.ports), Some(vec![80]));
}
