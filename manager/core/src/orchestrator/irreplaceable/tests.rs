use skep_proto::model::service::{PortConfig, Protocol, PublishMode, UpdateConfig, UpdateOrder};
use skep_proto::model::task::Reservations;
use skep_proto::model::{NodeId, NodeState, ServiceId, ServiceMode, ServiceSpec, TaskId, TaskState};

use super::why_kept;
use crate::world::World;

fn settled(nodes: usize, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> (World, ServiceId) {
    let mut world = World::new().nodes(nodes);
    let id = world.add_service("web", ServiceMode::Replicated { replicas }, change);
    world.settle();
    assert_eq!(world.running(id).len() as u64, replicas);
    (world, id)
}

fn set_state(world: &mut World, nodes: &[NodeId], state: NodeState) {
    nodes.iter().for_each(|node| world.update_node(*node, |node| node.state = state));
    world.settle();
}

fn running(world: &World, id: ServiceId) -> Vec<TaskId> {
    world.running(id).iter().map(|task| task.id).collect()
}

fn one_per_node(spec: &mut ServiceSpec) {
    spec.task.placement.max_replicas = 1;
}

/// Three of the four CPUs of a node.
fn reserve_most(spec: &mut ServiceSpec) {
    spec.task.resources.reservations = Some(Reservations { nano_cpus: 3_000_000_000, ..Reservations::default() });
}

fn publish_on_host(spec: &mut ServiceSpec) {
    let port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(80),
        mode: PublishMode::Host,
        address: None,
    };
    spec.endpoint.get_or_insert_default().ports.push(port);
}

#[test]
fn a_task_outlives_the_absence_of_its_node_whichever_filter_refuses_the_other_nodes() {
    for (change, why) in [
        (one_per_node as fn(&mut ServiceSpec), "max replicas"),
        (reserve_most as fn(&mut ServiceSpec), "insufficient resources"),
        (publish_on_host as fn(&mut ServiceSpec), "host-mode port"),
    ] {
        let (mut world, id) = settled(4, 4, change);
        let before = running(&world, id);
        let task = world.running(id).remove(0);
        set_state(&mut world, &[task.node.unwrap()], NodeState::Down);
        assert!(why_kept(&world.view(), task.id).is_some_and(|reason| reason.to_string().contains(why)), "{why}");
        set_state(&mut world, &[task.node.unwrap()], NodeState::Ready);
        assert_eq!((running(&world, id), world.tasks(id).len()), (before, 4), "{why}");
    }
}

#[test]
fn crashes_of_a_kept_task_are_no_crash_loop_of_the_next_spec() {
    let (mut world, id) = settled(1, 1, |_| {});
    for _ in 0..4 {
        world.end(&world.running(id)[0], TaskState::Failed, "exit");
        world.settle();
        for _ in 0..60 {
            if world.running(id).is_empty() {
                world.pass(std::time::Duration::from_secs(1));
            }
        }
    }
    let task = world.running(id).remove(0);
    set_state(&mut world, &[task.node.unwrap()], NodeState::Down);
    world.update_service(id, |service| service.spec.task.containers[0].args = vec!["fixed".into()]);
    world.settle();
    let rollout = crate::orchestrator::rollout::of(&world.view(), &world.service(id).unwrap(), world.now);
    assert!(rollout.waiting.is_some(), "the standby has the new spec");
    assert_eq!(rollout.looping_at, None);
}

#[test]
fn an_update_keeps_its_parallelism_and_order_when_a_lost_node_returns() {
    use UpdateOrder::{StartFirst, StopFirst};
    for (order, parallelism, least) in [(StopFirst, 1, 3), (StopFirst, 2, 2), (StopFirst, 0, 0), (StartFirst, 1, 4)] {
        let config = UpdateConfig { parallelism, order, ..UpdateConfig::default() };
        let (mut world, id) = settled(1, 4, |spec| spec.update = Some(config));
        let before = running(&world, id);
        let node = world.running(id)[0].node.unwrap();
        set_state(&mut world, &[node], NodeState::Down);
        world.update_service(id, |service| service.spec.task.containers[0].args = vec!["next".into()]);
        world.settle();
        world.update_node(node, |node| node.state = NodeState::Ready);
        let serving = (0..100).map(|_| {
            let groups = world.plans().groups.into_iter().chain(world.agent_reports()).collect();
            world.propose(groups);
            world.running(id).len()
        });
        assert_eq!(serving.min(), Some(least), "{order:?}, {parallelism} at a time");
        assert_eq!(running(&world, id).iter().filter(|task| !before.contains(task)).count(), 4);
    }
}

#[test]
fn a_node_with_a_full_disk_is_no_reason_to_stop_a_task() {
    let (mut world, id) = settled(1, 1, |_| {});
    world.add_node("full", |node| node.description.health.get_or_insert_default().disk_full = true);
    let task = world.running(id).remove(0);
    set_state(&mut world, &[task.node.unwrap()], NodeState::Down);
    assert_eq!(running(&world, id), [task.id]);
}

#[test]
fn of_two_lost_tasks_only_the_one_that_gets_the_last_room_is_stopped() {
    let (mut world, id) = settled(3, 2, reserve_most);
    let before = world.running(id);
    let lost: Vec<_> = before.iter().filter_map(|task| task.node).collect();
    set_state(&mut world, &lost, NodeState::Down);
    let stopped = world.tasks(id).into_iter().filter(|task| task.desired == TaskState::Shutdown);
    assert_eq!(stopped.count(), 1);
    set_state(&mut world, &lost, NodeState::Ready);
    let after = running(&world, id);
    assert_eq!((after.len(), before.iter().filter(|task| after.contains(&task.id)).count()), (2, 1));
}

#[test]
fn a_kept_task_is_replaced_when_room_appears() {
    let (mut world, id) = settled(2, 2, reserve_most);
    let first = world.view().nodes().values().next().unwrap().id;
    set_state(&mut world, &[first], NodeState::Down);
    world.add_node("n3", |_| {});
    world.settle();
    assert_eq!(world.nodes_of(id), "n2 n3");
}

#[test]
fn a_task_on_a_host_that_answers_is_stopped_only_when_a_replacement_runs() {
    let (mut world, id) = settled(2, 1, |_| {});
    let old = world.running(id).remove(0);
    let starting = |world: &World| world.tasks(id).into_iter().find(|task| task.status.state == TaskState::Assigned);
    let desired = |world: &World| world.tasks(id).iter().find(|task| task.id == old.id).unwrap().desired;
    world.agents_run = false;
    world.update_node(old.node.unwrap(), |node| node.description.health.get_or_insert_default().host_answers = true);
    set_state(&mut world, &[old.node.unwrap()], NodeState::Down);
    let first = starting(&world).unwrap();
    assert_eq!((first.desired, desired(&world)), (TaskState::Running, TaskState::Running));
    world.end(&first, TaskState::Failed, "it crashed");
    world.settle();
    assert_eq!((starting(&world), desired(&world)), (None, TaskState::Running), "the restart delay applies");
    world.agents_run = true;
    world.pass(std::time::Duration::from_secs(10));
    assert_eq!(desired(&world), TaskState::Shutdown);
}

#[test]
fn a_replacement_that_has_failed_is_dropped_when_the_node_returns() {
    let (mut world, id) = settled(2, 1, |_| {});
    let old = world.running(id).remove(0);
    world.agents_run = false;
    world.update_node(old.node.unwrap(), |node| node.description.health.get_or_insert_default().host_answers = true);
    set_state(&mut world, &[old.node.unwrap()], NodeState::Down);
    let next = world.tasks(id).into_iter().find(|task| task.id != old.id).unwrap();
    world.end(&next, TaskState::Failed, "no space left");
    set_state(&mut world, &[old.node.unwrap()], NodeState::Ready);
    let wanted = world.tasks(id).into_iter().filter(|task| task.desired <= TaskState::Running);
    assert_eq!(wanted.map(|task| task.id).collect::<Vec<_>>(), [old.id]);
}
