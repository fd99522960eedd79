//! Expected values are those of Kubernetes' "Force Delete StatefulSet Pods" and "Node Shutdowns".

use std::time::Duration;

use skep_proto::model::kube::placement::{NO_EXECUTE, Taint};
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::{NodeId, ServiceId, ServiceMode, Task};

use super::*;
use crate::orchestrator::revision;
use crate::placement::holder::HeldMember;
use crate::reconcile::Env;
use crate::world::World;

const MINUTE: Duration = Duration::from_secs(60);

/// One member, and its task.
fn member() -> (World, ServiceId, Task) {
    let mut world = World::new().nodes(3).with_manager();
    let id = world.add_members("shop/db", 1, |_| {});
    world.settle();
    let task = world.running(id).remove(0);
    (world, id, task)
}

fn set_state(world: &mut World, node: Option<NodeId>, state: NodeState) {
    world.update_node(node.unwrap(), |node| node.state = state);
    world.pass(MINUTE);
}

/// The tasks that were asked to start, and have not ended.
fn holders(world: &World) -> Vec<TaskId> {
    let state = world.view();
    let rows = state.rows().filter(|(_, row)| row.occupies_node() && row.desired != TaskState::Ready);
    rows.map(|(_, row)| row.id).collect()
}

fn held(world: &World, id: ServiceId) -> Vec<HeldMember> {
    holder::held(&world.view(), id)
}

fn update(world: &mut World, id: ServiceId) {
    world.update_service(id, |service| service.spec.task.force_update += 1);
}

#[test]
fn a_member_waits_for_its_node_however_long_that_takes_and_is_not_interrupted() {
    let (mut world, id, first) = member();
    set_state(&mut world, first.node, NodeState::Down);
    world.now = world.now.after(Duration::from_hours(48));
    world.pass(MINUTE);
    assert_eq!(holders(&world), [first.id]);
    assert_eq!(held(&world, id), [HeldMember { slot: 1, node: first.node.unwrap() }]);
    set_state(&mut world, first.node, NodeState::Ready);
    assert_eq!((world.tasks(id), held(&world, id)), (vec![first], vec![]));
}

#[test]
fn a_member_is_replaced_when_an_operator_says_that_its_node_is_off() {
    let ways: [fn(&mut World, &Task); 3] = [
        |world, task| {
            let taint = Taint { key: OUT_OF_SERVICE, value: "nodeshutdown", effect: NO_EXECUTE };
            world.update_node(task.node.unwrap(), |node| node.spec.annotations.labels.extend([taint.label()]));
        },
        |world, task| world.apply(Change::delete(&**world.view().nodes().get(task.node.unwrap()).unwrap())),
        |world, task| drop(world.propose(abandon(&world.view(), task.id).into_iter().collect::<Vec<_>>())),
    ];
    for say in ways {
        let (mut world, id, first) = member();
        set_state(&mut world, first.node, NodeState::Down);
        say(&mut world, &first);
        world.pass(MINUTE);
        let next = world.running(id).remove(0);
        assert_ne!(next.node, first.node);
        assert_eq!((holders(&world), held(&world, id)), (vec![next.id], vec![]));
    }
}

#[test]
fn a_task_on_a_ready_node_is_not_abandoned() {
    let (world, _, first) = member();
    assert!(abandon(&world.view(), first.id).is_none());
}

#[test]
fn no_other_change_gives_a_lost_member_a_second_holder() {
    let changes: [fn(&mut World, ServiceId, &Task) -> ServiceId; 4] = [
        |world, id, _| {
            update(world, id);
            id
        },
        |world, id, task| {
            let stop = revision::stop_task(&world.view(), task.id, &mut Env { now: world.now, rng: &mut rand::rng() });
            world.propose(stop.into_iter().collect::<Vec<_>>());
            id
        },
        |world, id, _| {
            for replicas in [0, 1] {
                world.update_service(id, |service| service.spec.mode = ServiceMode::Replicated { replicas });
                world.settle();
            }
            id
        },
        |world, id, _| {
            world.update_service(id, |service| service.pending_delete = true);
            world.add_members("shop/db", 1, |_| {})
        },
    ];
    for change in changes {
        let (mut world, id, first) = member();
        set_state(&mut world, first.node, NodeState::Down);
        let id = change(&mut world, id, &first);
        world.pass(MINUTE);
        assert_eq!((holders(&world), held(&world, id).len()), (vec![first.id], 1));
        set_state(&mut world, first.node, NodeState::Ready);
        assert_eq!(holders(&world), [world.running(id)[0].id]);
    }
}

/// An update has placed its task on another node than the first one.
fn in_update() -> (World, ServiceId, Task, Task) {
    let (mut world, id, first) = member();
    world.agents_run = false;
    world.update_node(first.node.unwrap(), |node| node.spec.availability = skep_proto::model::Availability::Pause);
    world.update_service(id, |service| {
        service.spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    });
    update(&mut world, id);
    world.settle();
    world.agents_run = true;
    let next = world.tasks(id).into_iter().find(|task| task.id != first.id).unwrap();
    assert_eq!((next.status.state, next.desired), (TaskState::Assigned, TaskState::Ready));
    (world, id, first, next)
}

#[test]
fn a_prepared_task_does_not_start_beside_a_lost_one() {
    let (mut world, id, first, _) = in_update();
    set_state(&mut world, first.node, NodeState::Down);
    assert_eq!((holders(&world), held(&world, id).len()), (vec![first.id], 1));
}

#[test]
fn a_lost_task_that_was_only_prepared_holds_nothing() {
    let (mut world, id, first, next) = in_update();
    set_state(&mut world, next.node, NodeState::Down);
    let last = world.running(id).remove(0);
    assert_eq!(holders(&world), [last.id]);
    assert!(last.spec_version > first.spec_version);
}

#[test]
fn a_task_that_was_replaced_before_it_became_a_member_holds_nothing() {
    let (mut world, id, first) = member();
    let order = world.service(id).unwrap().spec.order;
    world.update_service(id, |service| service.spec.order = None);
    set_state(&mut world, first.node, NodeState::Down);
    assert_eq!(holders(&world).len(), 2);
    let second = world.running(id);
    world.update_service(id, |service| service.spec.order = order);
    world.pass(MINUTE);
    assert_eq!((holders(&world), world.running(id)), (vec![second[0].id], second));
}
