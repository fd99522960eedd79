use skep_proto::model::container::MountKind;
use skep_proto::model::feature::CLUSTER_VERSION;
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::service::{PreviousSpec, UpdateConfig, UpdateOrder, UpdateState};
use skep_proto::model::status::{ContainerRun, PodContainerStatus, PodStatus};
use skep_proto::model::{NodeState, ServiceId, ServiceMode, ServiceSpec, Task, TaskStatus};

use super::*;
use crate::orchestrator::rollout;
use crate::world::World;

fn cluster() -> World {
    let mut world = World::new().nodes(1);
    world.add_node("m1", |node| {
        node.manager = Some(ManagerMembership { raft_id: 1, address: "192.0.2.1:2377".parse().unwrap() });
        node.description.cluster_version = CLUSTER_VERSION;
    });
    world
}

fn add(world: &mut World, name: &str, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    let id = world.add_service(name, ServiceMode::Replicated { replicas: 1 }, |spec| {
        spec.task.restarts_in_place = true;
        spec.update = Some(UpdateConfig::of_apply(UpdateOrder::StopFirst));
        change(spec);
    });
    world.settle();
    id
}

fn data(read_only: bool) -> Mount {
    Mount {
        kind: MountKind::Bind,
        source: "/srv/db".into(),
        target: "/db".into(),
        read_only,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    }
}

fn release(world: &mut World, id: ServiceId) {
    world.update_service(id, |service| {
        service.previous =
            Some(Box::new(PreviousSpec { spec: service.spec.clone(), spec_version: service.spec_version }));
        service.spec.task.force_update += 1;
    });
    world.settle();
}

fn newest(world: &World, id: ServiceId) -> Task {
    world.tasks(id).into_iter().max_by_key(|task| task.spec_version).unwrap()
}

fn report(world: &mut World, id: ServiceId, pod: PodStatus, reason: Option<Reason>) {
    let (task, state) = (newest(world, id), world.view());
    let reached = task.status.state.max(TaskState::Starting);
    let status = TaskStatus { state: reached, pod: Some(pod), reason, ..task.status };
    world.apply(state.report_status(state.reference(task.id).unwrap(), &status).unwrap());
    world.settle();
}

/// So many seconds after the task's first start.
fn crash(world: &mut World, id: ServiceId, restarts: u32, seconds: u64) {
    let at = newest(world, id).status.at.after(Duration::from_secs(seconds));
    let last_run = Some(ContainerRun { exit_code: 1, is_out_of_memory: false, started_at: at, finished_at: at });
    let containers = vec![PodContainerStatus { restarts, last_run, ..PodContainerStatus::default() }];
    let reason = Reason::Exited { exit_code: 1, is_out_of_memory: false, detail: String::new() };
    report(world, id, PodStatus { phase: PodPhase::BackingOff, containers }, Some(reason));
}

fn is_rolled_back(world: &World, id: ServiceId) -> bool {
    let state = world.service(id).unwrap().update_status.as_ref().unwrap().state;
    matches!(state, UpdateState::RollbackStarted | UpdateState::RollbackCompleted)
}

#[test]
fn a_release_sees_a_crash_loop_and_its_end_within_one_task() {
    let mut world = cluster();
    let id = add(&mut world, "web", |_| {});
    let seen = |world: &World| {
        let rollout = rollout::of(&world.view(), &world.service(id).unwrap(), world.view().now());
        (rollout.ready, rollout.looping_at.is_some())
    };
    crash(&mut world, id, 3, 1);
    assert_eq!(seen(&world), (0, false));
    crash(&mut world, id, 7, 13);
    assert_eq!(seen(&world), (0, true));
    report(&mut world, id, PodPhase::Ready.into(), None);
    assert_eq!(seen(&world), (1, false));
    assert_eq!((world.tasks(id).len(), newest(&world, id).status.reason), (1, None));
}

#[test]
fn a_crash_rolls_an_update_back() {
    let mut world = cluster();
    let id = add(&mut world, "web", |_| {});
    release(&mut world, id);
    crash(&mut world, id, 0, 1);
    assert!(is_rolled_back(&world, id));
}

#[test]
fn an_unhealthy_start_rolls_an_update_back_unless_it_has_data() {
    for read_only in [false, true] {
        let mut world = cluster();
        let id = add(&mut world, "db", |spec| spec.task.containers[0].mounts.push(data(read_only)));
        let old = newest(&world, id);
        world.agents_run = false;
        release(&mut world, id);
        world.end(&old, TaskState::Shutdown, "");
        world.settle();
        let reason = Reason::Unhealthy { is_out_of_memory: false, detail: String::new() };
        report(&mut world, id, PodPhase::Unready.into(), Some(reason));
        assert_eq!(is_rolled_back(&world, id), read_only);
    }
}

#[test]
fn a_stopped_task_stays_on_its_lost_node_until_the_next_release() {
    let mut world = cluster();
    let id = add(&mut world, "web", |_| {});
    report(&mut world, id, PodPhase::Stopped.into(), None);
    let stopped = newest(&world, id);
    world.update_node(stopped.node.unwrap(), |node| node.state = NodeState::Down);
    world.settle();
    assert_eq!(world.tasks(id).len(), 1);
    release(&mut world, id);
    assert_ne!(world.running(id)[0].node, stopped.node);
}

#[test]
fn crashes_fail_no_update_while_its_new_database_may_be_starting() {
    let mut world = cluster();
    let db = add(&mut world, "db", |spec| spec.task.containers[0].mounts.push(data(false)));
    let app = add(&mut world, "app", |spec| {
        spec.annotations.labels.insert(skep_proto::labels::DEPENDS_ON_LABEL.into(), "db:service_started".into());
    });
    release(&mut world, db);
    release(&mut world, app);
    for (restarts, seconds, has_failed) in [(0, 1, false), (8, 30, false), (10, 100, true)] {
        crash(&mut world, app, restarts, seconds);
        assert_eq!(is_rolled_back(&world, app), has_failed);
    }
}
