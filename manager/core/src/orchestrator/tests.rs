mod operator;
mod placement;
mod updates;

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use skep_proto::model::service::{
    EndpointSpec, FailureAction, PortConfig, PreviousSpec, Protocol, PublishMode, UpdateConfig, UpdateOrder,
    UpdateState,
};
use skep_proto::model::task::{Reservations, RestartCondition, RestartPolicy};
use skep_proto::model::{Availability, NodeId, NodeState, ServiceId, ServiceMode, ServiceSpec, TaskState};

use super::Orchestrator;
use crate::reconcile::Planner;
use crate::store::{State, Touched};
use crate::world::World;

fn replicated(world: &mut World, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    world.add_service("web", ServiceMode::Replicated { replicas }, change)
}

fn scale(world: &mut World, id: ServiceId, replicas: u64) {
    world.update_service(id, |s| s.spec.mode = ServiceMode::Replicated { replicas });
    world.settle();
}

fn change_args(world: &mut World, id: ServiceId, args: &str) {
    world.update_service(id, |s| {
        s.previous = Some(Box::new(PreviousSpec { spec: s.spec.clone(), spec_version: s.spec_version }));
        s.spec.task.containers[0].args = vec![args.into()];
    });
}

#[test]
fn a_service_gets_its_tasks_spread_evenly() {
    let mut world = World::new().nodes(3);
    let id = replicated(&mut world, 6, |_| {});
    world.settle();
    assert_eq!(world.spread(id).into_values().collect::<Vec<_>>(), [2, 2, 2]);
}

#[test]
fn scaling_down_removes_tasks_from_the_fullest_nodes() {
    let mut world = World::new().nodes(2);
    let id = replicated(&mut world, 3, |_| {});
    world.settle();
    scale(&mut world, id, 2);
    assert_eq!(world.spread(id).into_values().collect::<Vec<_>>(), [1, 1]);
    assert_eq!(world.tasks(id).len(), 2);
    scale(&mut world, id, 0);
    assert_eq!(world.tasks(id).len(), 0);
}

#[test]
fn a_failed_task_is_replaced_after_the_delay_and_stays_in_the_history() {
    let mut world = World::new().nodes(1);
    let id = replicated(&mut world, 1, |_| {});
    world.settle();
    world.end(&world.running(id)[0], TaskState::Failed, "task: non-zero exit (1)");
    world.settle();
    assert_eq!(world.running(id).len(), 0);
    world.pass(Duration::from_secs(4));
    assert_eq!(world.running(id).len(), 0);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.running(id).len(), 1);
    let old: Vec<_> = world.tasks(id).into_iter().filter(|t| t.status.state == TaskState::Failed).collect();
    assert_eq!(
        (old.len(), old[0].desired, old[0].status.error().as_str()),
        (1, TaskState::Shutdown, "task: non-zero exit (1)")
    );
}

#[test]
fn a_new_spec_does_not_inherit_the_back_off_of_the_one_that_kept_crashing() {
    for mode in [ServiceMode::Replicated { replicas: 1 }, ServiceMode::Global] {
        let mut world = World::new().nodes(1);
        let id = replicated(&mut world, 1, |spec| spec.mode = mode);
        world.settle();
        let seconds_to_restart = |world: &mut World| {
            world.end(&world.running(id)[0], TaskState::Failed, "exit");
            world.settle();
            let mut seconds = 0;
            while world.running(id).is_empty() && seconds < 300 {
                world.pass(Duration::from_secs(1));
                seconds += 1;
            }
            seconds
        };
        let pauses = [(); 6].map(|()| seconds_to_restart(&mut world));
        assert!(pauses[5] > 10, "{pauses:?}");
        change_args(&mut world, id, "fixed");
        assert_eq!([(); 2].map(|()| seconds_to_restart(&mut world)), [0, 5], "{mode:?}");
    }
}

#[test]
fn attempts_are_limited_by_the_restart_policy() {
    let mut world = World::new().nodes(1);
    let policy = RestartPolicy {
        condition: RestartCondition::OnFailure,
        delay: Some(Duration::ZERO),
        max_attempts: Some(2),
        window: None,
    };
    let id = replicated(&mut world, 1, |s| s.task.restart = Some(policy));
    for _ in 0..5 {
        world.pass(Duration::from_secs(1));
        if let Some(task) = world.running(id).first() {
            world.end(task, TaskState::Failed, "exit");
        }
    }
    world.settle();
    assert_eq!(world.tasks(id).len(), 3, "the first and two attempts more");
}

#[test]
fn history_is_limited_by_the_cluster_s_setting() {
    let mut world = World::new().nodes(1);
    let policy = RestartPolicy { delay: Some(Duration::ZERO), max_attempts: Some(99), ..RestartPolicy::default() };
    let id = replicated(&mut world, 1, |s| s.task.restart = Some(policy));
    for _ in 0..12 {
        world.pass(Duration::from_secs(1));
        world.end(&world.running(id)[0], TaskState::Failed, "exit");
    }
    world.pass(Duration::from_secs(1));
    assert_eq!(world.tasks(id).len(), 5, "the one that runs and four before it");
}

#[test]
fn a_lost_node_s_tasks_are_replaced_at_once_and_stop_when_it_returns() {
    let mut world = World::new().nodes(2);
    let id = replicated(&mut world, 4, |_| {});
    world.settle();
    let lost = world.running(id)[0].node.unwrap();
    world.update_node(lost, |n| n.state = NodeState::Down);
    world.settle();
    assert_eq!(world.spread(id).into_values().filter(|n| *n == 4).count(), 1);
    world.update_node(lost, |n| n.state = NodeState::Ready);
    world.settle();
    assert_eq!(world.running(id).len(), 4);
    assert!(world.tasks(id).iter().all(|t| t.desired <= TaskState::Running || t.status.state.is_terminal()));
}

#[test]
fn draining_moves_tasks_and_pausing_keeps_them() {
    let mut world = World::new().nodes(2);
    let id = replicated(&mut world, 4, |_| {});
    world.settle();
    let node = world.running(id)[0].node.unwrap();
    world.update_node(node, |n| n.spec.availability = Availability::Pause);
    scale(&mut world, id, 6);
    let on = |world: &World, node: NodeId| world.running(id).iter().filter(|t| t.node == Some(node)).count();
    assert_eq!(on(&world, node), 2);
    world.update_node(node, |n| n.spec.availability = Availability::Drain);
    world.settle();
    assert_eq!((on(&world, node), world.running(id).len()), (0, 6));
}

#[test]
fn a_global_service_follows_the_nodes() {
    let mut world = World::new().nodes(2);
    let id = world.add_service("agent", ServiceMode::Global, |s| {
        s.task.placement.constraints = vec!["node.labels.no!=yes".into()];
    });
    world.settle();
    assert_eq!(world.running(id).len(), 2);
    let new = world.add_node("n3", |_| {});
    world.settle();
    assert_eq!(world.running(id).len(), 3);
    world.update_node(new, |n| drop(n.spec.annotations.labels.insert("no".into(), "yes".into())));
    world.settle();
    assert_eq!(world.running(id).len(), 2);
    let lost = world.running(id)[0].node.unwrap();
    world.update_node(lost, |n| n.state = NodeState::Down);
    world.settle();
    assert_eq!(world.tasks(id).iter().filter(|t| t.desired == TaskState::Running).count(), 2, "it may still run there");
}

#[test]
fn a_node_with_a_late_clock_does_not_shorten_the_restart_delay() {
    let mut world = World::new().nodes(1);
    let id = replicated(&mut world, 1, |_| {});
    world.settle();
    let task = world.view().reference(world.running(id)[0].id).unwrap();
    world.apply(crate::store::Change::Status { task, state: TaskState::Failed, at_ms: 1, exit: Some(1) });
    world.pass(Duration::from_millis(4900));
    assert_eq!(world.running(id).len(), 0);
    world.pass(Duration::from_millis(200));
    assert_eq!(world.running(id).len(), 1);
}

#[test]
fn a_removed_service_is_deleted_with_its_tasks_and_its_name_is_free_at_once() {
    let mut world = World::new().nodes(2);
    let id = replicated(&mut world, 3, |_| {});
    world.settle();
    world.update_service(id, |s| s.pending_delete = true);
    let second = replicated(&mut world, 1, |_| {});
    world.settle();
    assert!(world.service(id).is_none());
    assert_eq!(world.running(second).len(), 1);
}

/// Events in a cluster.
#[derive(Debug, Clone)]
enum Event {
    Scale(u64),
    Change(u8),
    Fail(usize),
    Node(usize, u8),
    Pass(u16),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        (0u64..8).prop_map(Event::Scale),
        any::<u8>().prop_map(Event::Change),
        (0usize..8).prop_map(Event::Fail),
        (0usize..3, 0u8..4).prop_map(|(n, s)| Event::Node(n, s)),
        (0u16..8000).prop_map(Event::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn after_any_events_the_planners_settle_with_the_wanted_tasks(
        events in prop::collection::vec(event(), 1..25), start_first: bool, parallelism in 0u64..4,
    ) {
        let mut world = World::new().nodes(3);
        let nodes: Vec<NodeId> = world.view().nodes().values().map(|n| n.id).collect();
        let order = if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
        let config = UpdateConfig { order, parallelism, failure_action: FailureAction::Continue, ..UpdateConfig::default() };
        let network = world.add_network("net");
        let id = replicated(&mut world, 3, |s| {
            s.update = Some(config);
            let target = network.to_string();
            s.task.networks = vec![skep_proto::model::task::NetworkAttachmentSpec { target, ..Default::default() }];
        });
        let mut wanted = 3;
        for event in events {
            match event {
                Event::Scale(n) => { wanted = n; world.update_service(id, |s| s.spec.mode = ServiceMode::Replicated { replicas: n }); }
                Event::Change(n) => change_args(&mut world, id, &n.to_string()),
                Event::Fail(n) => if let Some(task) = world.running(id).get(n) { world.end(&task.clone(), TaskState::Failed, "x") },
                Event::Node(n, state) => world.update_node(nodes[n], |node| match state {
                    0 => node.state = NodeState::Down,
                    1 => node.state = NodeState::Ready,
                    2 => node.spec.availability = Availability::Drain,
                    _ => node.spec.availability = Availability::Active,
                }),
                Event::Pass(ms) => world.pass(Duration::from_millis(ms.into())),
            }
        }
        for node in nodes {
            world.update_node(node, |n| { n.state = NodeState::Ready; n.spec.availability = Availability::Active; });
        }
        world.pass(Duration::from_secs(60));
        let version = world.service(id).unwrap().spec_version;
        let running = world.running(id);
        prop_assert_eq!(running.len() as u64, wanted);
        prop_assert!(running.iter().all(|t| t.spec_version == version));
        let addresses: std::collections::BTreeSet<_> = running.iter().flat_map(|t| &t.attachments).flat_map(|a| a.addresses.clone()).collect();
        prop_assert_eq!(addresses.len() as u64, wanted, "each task has an address of its own");
        prop_assert_eq!(world.plans().groups, vec![]);
        world.view().check().map_err(TestCaseError::fail)?;
        // A snapshot restores the same state: same digest, same objects.
        let reopened = world.reopened();
        prop_assert_eq!(reopened.digest(), world.view().digest());
        prop_assert_eq!(crate::world::ids(reopened.services()), crate::world::ids(world.view().services()));
        prop_assert_eq!(reopened.tasks().collect::<Vec<_>>(), world.view().tasks().collect::<Vec<_>>());
    }
}

#[test]
fn a_changed_node_concerns_services_with_tasks_there_and_those_that_follow_nodes() {
    let mut world = World::new().nodes(2);
    let on = |node: &str| vec![format!("node.hostname=={node}")];
    replicated(&mut world, 1, |s| s.task.placement.constraints = on("n1"));
    world
        .add_service("elsewhere", ServiceMode::Replicated { replicas: 1 }, |s| s.task.placement.constraints = on("n2"));
    world.add_service("everywhere", ServiceMode::Global, |_| {});
    world.settle();
    let mut state = State::clone(&world.view());
    let first = state.nodes().values().find(|node| node.description.hostname == "n1").unwrap().id;
    world.update_node(first, |node| node.state = NodeState::Down);
    let (index, entry) = world.log.last().unwrap();
    let mut touched = Touched::default();
    state.apply(*index, &crate::store::Entry::decode(entry).unwrap(), &mut touched);
    let keys = Orchestrator::default().touched(&touched, &state).into_iter();
    let names: BTreeSet<String> =
        keys.map(|key| state.services().at(key).unwrap().spec.annotations.name.clone()).collect();
    assert_eq!(names, ["everywhere", "web"].map(str::to_owned).into());
}
