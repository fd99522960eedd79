use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::service::{PreviousSpec, UpdateConfig, UpdateOrder, UpdateState};
use skep_proto::model::status::{ContainerRun, PodContainerStatus, PodStatus};
use skep_proto::model::version::CLUSTER_VERSION;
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

fn depend(spec: &mut ServiceSpec, on: &str) {
    spec.annotations.labels.insert(skep_proto::labels::DEPENDS_ON_LABEL.into(), on.into());
}

fn join_vpn(spec: &mut ServiceSpec) {
    let target = format!("{}vpn", skep_proto::model::task_network::SHARED_NETWORK);
    spec.task.networks.push(skep_proto::model::task::NetworkAttachmentSpec { target, ..Default::default() });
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
    let task = newest(world, id);
    let state = world.view();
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
    report(world, id, PodStatus { phase: TaskPhase::BackingOff, containers }, Some(reason));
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
    report(&mut world, id, TaskPhase::Ready.into(), None);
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

/// A service with that mount, whose new task is about to start.
fn releasing(mount: Mount, change: impl FnOnce(&mut ServiceSpec)) -> (World, ServiceId) {
    let mut world = cluster();
    let id = add(&mut world, "db", |spec| {
        spec.task.containers[0].mounts.push(mount);
        change(spec);
    });
    let old = newest(&world, id);
    world.agents_run = false;
    release(&mut world, id);
    world.end(&old, TaskState::Shutdown, "");
    world.settle();
    (world, id)
}

#[test]
fn a_late_or_unhealthy_start_rolls_an_update_back_unless_it_has_data() {
    let unhealthy = Reason::Unhealthy { is_out_of_memory: false, detail: String::new() };
    let clock = Mount { source: "/etc/localtime".into(), ..data(false) };
    for reason in [unhealthy, Reason::NotListening { port: 80, seconds: 180, has_ended: false }] {
        for (mount, has_data) in [(data(false), true), (data(true), false), (clock.clone(), false)] {
            let (mut world, id) = releasing(mount, |_| {});
            report(&mut world, id, TaskPhase::Unready.into(), Some(reason.clone()));
            let rollout = rollout::of(&world.view(), &world.service(id).unwrap(), world.view().now());
            assert_eq!((!is_rolled_back(&world, id), rollout.may_be_converting), (has_data, has_data), "{reason}");
            assert_eq!(rollout.looping_at, None);
        }
    }
}

#[test]
fn a_service_with_data_returns_when_it_keeps_crashing_or_as_its_file_says() {
    let (mut world, id) = releasing(data(false), |_| {});
    for (restarts, seconds, has_failed) in [(0, 1, false), (7, 13, true)] {
        crash(&mut world, id, restarts, seconds);
        assert_eq!(is_rolled_back(&world, id), has_failed);
    }
    let (mut world, id) = releasing(data(false), |spec| spec.update.as_mut().unwrap().monitor *= 2);
    crash(&mut world, id, 0, 1);
    assert!(is_rolled_back(&world, id));
}

#[test]
fn a_short_dependency_waits_for_the_start_and_not_for_health() {
    for (condition, desired) in [("service_started", TaskState::Running), ("service_healthy", TaskState::Ready)] {
        let mut world = cluster();
        world.agents_run = false;
        let db = add(&mut world, "db", |_| {});
        let app = add(&mut world, "app", |spec| depend(spec, &format!("db:{condition}")));
        assert_eq!(newest(&world, app).desired, TaskState::Ready);
        report(&mut world, db, TaskPhase::Unready.into(), None);
        assert_eq!(newest(&world, app).desired, desired);
    }
}

#[test]
fn the_owner_of_a_shared_network_stops_first_and_counts_the_data_of_those_in_it() {
    let mut world = cluster();
    let vpn = add(&mut world, "vpn", |spec| spec.update = Some(UpdateConfig::of_apply(UpdateOrder::StartFirst)));
    add(&mut world, "torrent", |spec| {
        join_vpn(spec);
        spec.task.containers[0].mounts.push(data(false));
    });
    world.agents_run = false;
    release(&mut world, vpn);
    assert_eq!(newest(&world, vpn).desired, TaskState::Ready);
    let late = Reason::NotListening { port: 80, seconds: 180, has_ended: false };
    report(&mut world, vpn, TaskPhase::Unready.into(), Some(late));
    assert!(!is_rolled_back(&world, vpn));
}

#[test]
fn a_stopped_task_stays_on_its_lost_node_until_the_next_release() {
    let mut world = cluster();
    let id = add(&mut world, "web", |_| {});
    report(&mut world, id, TaskPhase::Stopped.into(), None);
    let stopped = newest(&world, id);
    world.update_node(stopped.node.unwrap(), |node| node.state = NodeState::Down);
    world.settle();
    assert_eq!(world.tasks(id).len(), 1);
    release(&mut world, id);
    assert_ne!(world.running(id)[0].node, stopped.node);
}

#[test]
fn a_task_with_data_that_is_starting_outlives_the_silence_of_its_node() {
    let mut world = cluster();
    world.agents_run = false;
    let id = add(&mut world, "db", |spec| {
        spec.task.containers[0].mounts.push(data(false));
        spec.task.placement.constraints.push("node.hostname==m1".into());
    });
    report(&mut world, id, TaskPhase::Unready.into(), None);
    let converting = newest(&world, id);
    for state in [NodeState::Down, NodeState::Ready] {
        world.update_node(converting.node.unwrap(), |node| node.state = state);
        world.settle();
    }
    let wanted = world.tasks(id).into_iter().filter(|task| task.desired <= TaskState::Running);
    assert_eq!(wanted.map(|task| task.id).collect::<Vec<_>>(), [converting.id]);
}

#[test]
fn a_task_in_a_shared_network_follows_its_owner_and_its_replacements_are_no_failures() {
    let mut world = cluster();
    let other = world.add_node("w2", |node| node.description.cluster_version = CLUSTER_VERSION);
    let place = |node: &str| vec![format!("node.hostname=={node}")];
    let vpn = add(&mut world, "vpn", |spec| spec.task.placement.constraints = place("m1"));
    let torrent = add(&mut world, "torrent", join_vpn);
    let live = |world: &World| world.tasks(torrent).into_iter().find(|task| !task.status.state.is_terminal()).unwrap();
    for round in 1..=4 {
        // The last replacement has not started when the owner moves.
        world.agents_run = round < 4;
        world.end(&live(&world), TaskState::Shutdown, "");
        world.settle();
    }
    assert_eq!(rollout::of(&world.view(), &world.service(torrent).unwrap(), world.view().now()).looping_at, None);
    let old = newest(&world, vpn);
    world.update_service(vpn, |service| service.spec.task.placement.constraints = place("w2"));
    world.settle();
    world.end(&old, TaskState::Shutdown, "");
    world.settle();
    let wanted = world.tasks(torrent).into_iter().filter(|task| task.desired == TaskState::Running);
    assert_eq!(
        wanted.filter(|task| !task.status.state.is_terminal()).map(|task| task.node).collect::<Vec<_>>(),
        [Some(other)]
    );
}
