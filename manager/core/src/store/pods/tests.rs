use std::time::Duration;

use skep_proto::model::node::ManagerMembership;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Availability, NodeId, NodeState, ServiceId, ServiceMode, Task, TaskId, TaskState};

use crate::store::Change;
use crate::world::World;

const ONE: ServiceMode = ServiceMode::Replicated { replicas: 1 };

/// Two nodes, one of them a manager of this version.
fn world(version: u32) -> (World, NodeId) {
    let mut world = World::new().nodes(1);
    let manager = world.add_node("m1", |node| {
        node.manager = Some(ManagerMembership { raft_id: 1, address: "192.0.2.1:2377".parse().unwrap() });
        node.description.cluster_version = version;
    });
    (world, manager)
}

fn running(world: &World, id: ServiceId) -> Task {
    let [task] = world.running(id).try_into().unwrap();
    task
}

/// Ends the service's task and waits for its replacement.
fn fail(world: &mut World, id: ServiceId) -> Task {
    let task = running(world, id);
    world.end(&task, TaskState::Failed, "exit 1");
    world.pass(Duration::from_secs(301));
    running(world, id)
}

fn pod(task: &Task) -> (TaskId, u32) {
    (task.pod_id(), task.restart.map_or(0, |restart| restart.count))
}

#[test]
fn a_restarted_task_continues_its_pod_beyond_the_history() {
    let (mut world, _) = world(CLUSTER_VERSION);
    let id = world.add_service("web", ONE, |_| {});
    world.settle();
    let first = running(&world, id);
    assert_eq!(pod(&first), (first.id, 0));
    for count in 1..=8 {
        let now = fail(&mut world, id);
        assert_eq!(pod(&now), (first.id, count));
        assert_eq!(now.restart.unwrap().created_at, first.meta.created_at);
    }
    assert!(world.view().task(first.id).is_none(), "it has left the history");
    let found = world.view().restarted_tasks(&first.id.to_string()[..10]);
    assert!(found.contains(&running(&world, id).id));
    world.view().check().unwrap();
    assert_eq!(pod(&world.reopened().task(running(&world, id).id).unwrap()), (first.id, 8));
}

#[test]
fn a_task_that_could_not_be_started_is_no_restart() {
    let (mut world, _) = world(CLUSTER_VERSION);
    let id = world.add_service("web", ONE, |_| {});
    world.agents_run = false;
    world.settle();
    let first = world.tasks(id).remove(0);
    world.end(&first, TaskState::Rejected, "no such image");
    world.agents_run = true;
    world.pass(Duration::from_secs(10));
    assert_eq!(pod(&running(&world, id)), (first.id, 0));
}

#[test]
fn an_update_a_removal_and_a_move_begin_another_pod() {
    type Act = fn(&mut World, ServiceId, &Task);
    let stop: Act = |world, _, task| {
        let task = world.view().reference(task.id).unwrap();
        let if_version = world.view().row(task).unwrap().version;
        world.apply(Change::Desire { task, if_version, to: TaskState::Shutdown });
    };
    let update: Act = |world, id, _| world.update_service(id, |service| service.spec.task.force_update += 1);
    let lose: Act = |world, _, task| world.update_node(task.node.unwrap(), |node| node.state = NodeState::Down);
    let drain: Act =
        |world, _, task| world.update_node(task.node.unwrap(), |node| node.spec.availability = Availability::Drain);
    for act in [stop, update, lose, drain] {
        let (mut world, _) = world(CLUSTER_VERSION);
        let id = world.add_service("web", ONE, |_| {});
        world.settle();
        let before = fail(&mut world, id);
        act(&mut world, id, &before);
        world.pass(Duration::from_secs(10));
        let after = running(&world, id);
        assert_eq!(pod(&after), (after.id, 0));
        assert_eq!(pod(&fail(&mut world, id)), (after.id, 1));
    }
}

#[test]
fn attempts_of_a_job_are_pods_of_their_own() {
    let (mut world, _) = world(CLUSTER_VERSION);
    let id = world.add_service("job", ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 }, |_| {});
    world.settle();
    let again = fail(&mut world, id);
    assert_eq!(pod(&again), (again.id, 0));
}

#[test]
fn restarts_continue_to_be_counted_after_an_upgrade() {
    let (mut world, manager) = world(2);
    let id = world.add_service("web", ONE, |_| {});
    world.settle();
    fail(&mut world, id);
    let old = fail(&mut world, id);
    assert_eq!(pod(&old), (old.id, 2), "counted from the history");
    assert!(world.view().pods.is_empty(), "version 2 has no records of pods");
    world.update_node(manager, |node| node.description.cluster_version = CLUSTER_VERSION);
    assert_eq!(pod(&fail(&mut world, id)), (old.id, 3));
    world.view().check().unwrap();
}
