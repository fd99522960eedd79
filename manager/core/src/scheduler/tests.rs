use std::time::Duration;

use proptest::prelude::*;
use skep_proto::labels::ALLOW_LABEL;
use skep_proto::model::container::{ContainerSpec, Driver, Privileges};
use skep_proto::model::isolation::DeviceMapping;
use skep_proto::model::service::{EndpointSpec, PortConfig, Protocol, PublishMode};
use skep_proto::model::task::{Platform, Reservations};
use skep_proto::model::{Availability, ServiceMode, ServiceSpec, TaskState};

use super::window::{self, EXPIRY, MIN_SIZE};
use super::{Cache, Scheduler, plan};
use crate::reconcile::{Env, Planner};
use crate::store::Change;
use crate::world::World;

fn error_of(world: &World, id: skep_proto::model::ServiceId) -> String {
    world.tasks(id).iter().map(|t| t.status.error()).find(|e| !e.is_empty()).unwrap_or_default()
}

fn place(world: &mut World, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> skep_proto::model::ServiceId {
    let id = world.add_service("web", ServiceMode::Replicated { replicas }, change);
    world.settle();
    id
}

#[test]
fn a_pending_task_explains_how_many_nodes_each_filter_refused() {
    let mut world = World::new().nodes(3);
    world.add_node("n4", |n| n.spec.availability = Availability::Drain);
    let id = place(&mut world, 1, |s| s.task.placement.constraints = vec!["node.labels.disk==ssd".into()]);
    assert_eq!(
        error_of(&world, id),
        "no suitable node (scheduling constraints not satisfied on 3 nodes; 1 node not available for new tasks)"
    );
    let node = world.view().nodes().values().next().unwrap().id;
    world.update_node(node, |n| drop(n.spec.annotations.labels.insert("disk".into(), "ssd".into())));
    world.settle();
    assert_eq!((error_of(&world, id), world.running(id).len()), (String::new(), 1));
}

#[test]
fn an_image_for_32_bit_arm_runs_on_arm64_only() {
    let mut world = World::new();
    world.add_node("pc", |n| n.description.platform.architecture = "x86_64".into());
    let arm = Platform { architecture: "arm".into(), ..Platform::default() };
    let id = place(&mut world, 1, |s| s.task.placement.platforms = vec![arm]);
    assert_eq!(error_of(&world, id), "no suitable node (unsupported platform on 1 node)");
    world.add_node("pi", |n| n.description.platform.architecture = "aarch64".into());
    world.settle();
    assert_eq!(world.running(id).len(), 1);
}

#[test]
fn privileged_tasks_and_devices_run_only_on_nodes_that_allow_them() {
    let mut world = World::new().nodes(3);
    let asked = |privileges: Privileges| {
        move |s: &mut ServiceSpec| {
            let container = ContainerSpec { privileges: Some(privileges), ..s.task.containers[0].clone() };
            s.task.containers = vec![container];
        }
    };
    let all = Privileges { privileged: true, devices: vec![DeviceMapping::default()], ..Privileges::default() };
    let id = place(&mut world, 1, asked(all));
    assert_eq!(error_of(&world, id), "no suitable node (3 nodes do not allow privileged containers)");
    let nodes: Vec<_> = world.view().nodes().values().map(|n| n.id).collect();
    let mut allow = |node, words: &str| {
        world.update_node(node, |n| drop(n.spec.annotations.labels.insert(ALLOW_LABEL.into(), words.into())));
        world.settle();
        (error_of(&world, id), world.running(id).len())
    };
    let text = "no suitable node (2 nodes do not allow privileged containers; 1 node does not allow devices in tasks)";
    assert_eq!(allow(nodes[0], "privileged"), (text.to_owned(), 0));
    assert_eq!(allow(nodes[1], "device, privileged"), (String::new(), 1));
}

#[test]
fn the_socket_of_a_node_needs_its_allowance_and_is_a_managers_if_possible() {
    let mut world = World::new();
    let nodes = ["worker", "manager"].map(|name| {
        world.add_node(name, |node| {
            node.description.engine_labels.insert(skep_proto::labels::DOCKER_SOCKET_LABEL.into(), "false".into());
            let address = "192.0.2.1:2377".parse().unwrap();
            node.manager =
                (name == "manager").then_some(skep_proto::model::node::ManagerMembership { raft_id: 1, address });
        })
    });
    let id = place(&mut world, 2, |spec| {
        spec.task.containers[0].mounts = vec![skep_proto::model::container::Mount {
            kind: skep_proto::model::container::MountKind::Bind,
            source: "/var/run/docker.sock".into(),
            target: "/var/run/docker.sock".into(),
            read_only: true,
            consistency: String::new(),
            bind: None,
            volume: None,
            tmpfs: None,
        }];
    });
    assert_eq!(error_of(&world, id), "no suitable node (2 nodes do not allow the API socket in tasks)");
    for node in nodes {
        world.update_node(node, |n| drop(n.spec.annotations.labels.insert(ALLOW_LABEL.into(), "socket".into())));
    }
    world.settle();
    assert_eq!(world.spread(id), [("manager".to_owned(), 2)].into());
}

#[test]
fn reservations_are_never_exceeded() {
    let mut world = World::new().nodes(2);
    let id = place(&mut world, 10, |s| {
        s.task.resources.reservations = Some(Reservations { nano_cpus: 1_500_000_000, ..Reservations::default() });
    });
    assert_eq!(world.running(id).len(), 4);
    assert_eq!(error_of(&world, id), "no suitable node (insufficient resources on 2 nodes)");
}

#[test]
fn a_host_port_is_used_once_on_a_node() {
    let mut world = World::new().nodes(2);
    let port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(8080),
        mode: PublishMode::Host,
        address: None,
    };
    let id = place(&mut world, 3, |s| s.endpoint = Some(EndpointSpec { ports: vec![port], ..EndpointSpec::default() }));
    assert_eq!(world.running(id).len(), 2);
    assert_eq!(error_of(&world, id), "no suitable node (host-mode port already in use on 2 nodes)");
}

#[test]
fn no_node_gets_more_tasks_of_a_service_than_allowed() {
    let mut world = World::new().nodes(2);
    let id = place(&mut world, 5, |s| s.task.placement.max_replicas = 2);
    assert_eq!(world.spread(id).into_values().collect::<Vec<_>>(), [2, 2]);
}

#[test]
fn tasks_are_spread_over_the_values_of_a_label_before_nodes() {
    let mut world = World::new();
    for (name, zone) in [("a1", "a"), ("a2", "a"), ("a3", "a"), ("b1", "b")] {
        world.add_node(name, |n| drop(n.spec.annotations.labels.insert("zone".into(), zone.into())));
    }
    let id = place(&mut world, 6, |s| s.task.placement.preferences = vec!["node.labels.zone".into()]);
    let spread: Vec<_> = world.spread(id).into_iter().collect();
    assert_eq!(spread, [("a1".into(), 1), ("a2".into(), 1), ("a3".into(), 1), ("b1".into(), 3)]);
}

#[test]
fn a_node_on_which_a_task_keeps_failing_comes_last() {
    let mut world = World::new().nodes(2);
    let policy = skep_proto::model::task::RestartPolicy { delay: Some(Duration::ZERO), ..Default::default() };
    let id = place(&mut world, 1, |s| s.task.restart = Some(policy));
    let bad = world.running(id)[0].node.unwrap();
    let mut rounds = 0;
    // Each time it is the emptiest node, until enough tasks have failed there.
    while world.running(id)[0].node == Some(bad) {
        world.end(&world.running(id)[0], TaskState::Failed, "x");
        world.pass(Duration::from_millis(10));
        rounds += 1;
        assert!(rounds < 20);
    }
    assert_ne!(world.running(id)[0].node, Some(bad));
}

#[test]
fn two_services_do_not_share_a_node_s_port_in_one_plan() {
    let port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(8080),
        mode: PublishMode::Host,
        address: None,
    };
    let mut world = World::new().nodes(2);
    let endpoint = Some(EndpointSpec { ports: vec![port], ..EndpointSpec::default() });
    let ids = ["a", "b"].map(|name| {
        world.add_service(name, ServiceMode::Replicated { replicas: 1 }, |s| s.endpoint = endpoint.clone())
    });
    world.settle();
    let nodes = ids.map(|id| world.running(id)[0].node);
    assert_ne!(nodes[0], nodes[1]);
}

#[test]
fn a_node_with_a_full_disk_gets_no_new_tasks() {
    let mut world = World::new();
    let health = skep_proto::model::node::NodeHealth { disk_full: true, ..Default::default() };
    let full = world.add_node("full", |node| node.description.health = Some(health));
    let id = place(&mut world, 1, |_| {});
    assert_eq!(error_of(&world, id), "no suitable node (disk full on 1 node)");
    world.update_node(full, |node| node.description.health = None);
    world.settle();
    assert_eq!(world.running(id).len(), 1);
}

#[test]
fn a_missing_plug_in_is_named() {
    let mut world = World::new().nodes(2);
    let id = place(&mut world, 1, |spec| {
        spec.task.log_driver = Some(Driver { name: "journald".into(), options: [].into() });
    });
    assert_eq!(error_of(&world, id), "no suitable node (missing log driver journald on 2 nodes)");
}

#[test]
fn an_explanation_is_deleted_with_the_last_waiting_task() {
    let mut world = World::new().nodes(1);
    let id = place(&mut world, 1, |s| s.task.placement.constraints = vec!["node.labels.no==where".into()]);
    assert_eq!(world.view().explanations().count(), 1);
    world.update_service(id, |s| s.spec.mode = ServiceMode::Replicated { replicas: 0 });
    world.settle();
    assert_eq!(world.view().explanations().count(), 0);
}

/// Adds services whose tasks wait for the scheduler.
fn add_waiting(world: &mut World, services: usize, replicas: u64) -> skep_proto::model::ServiceId {
    let first = world.view().services().len();
    let add = |n| world.add_service(&format!("s{n}"), ServiceMode::Replicated { replicas }, |_| {});
    let last = (first..first + services).map(add).collect::<Vec<_>>().pop().unwrap();
    loop {
        let mut groups = world.plans().groups;
        groups.retain(|group| !matches!(group.changes[..], [Change::Assign { .. }]));
        if groups.is_empty() {
            return last;
        }
        world.propose(groups);
    }
}

/// Lets `time` pass, and plans until nothing more is assigned. Returns the number of assigned tasks.
fn schedule(world: &mut World, scheduler: &mut Scheduler, time: Duration) -> usize {
    world.now = world.now.after(time);
    let mut sum = 0;
    loop {
        let plan = scheduler.plan(&world.view(), (), &mut Env { now: world.now, rng: &mut rand::rng() });
        let assigned = window::assigned(&plan.groups).count();
        world.propose(plan.groups);
        assert!(plan.recheck_at.is_some() || world.view().unplaced().next().is_none(), "tasks are forgotten");
        if assigned == 0 {
            return sum;
        }
        sum += assigned;
    }
}

#[test]
fn tasks_are_assigned_as_fast_as_nodes_accept_them() {
    let mut world = World::new().nodes(3);
    let mut scheduler = Scheduler::default();
    add_waiting(&mut world, 160, 32);
    let mut step = |accept: bool, time| {
        if accept {
            world.propose(world.agent_reports());
        }
        schedule(&mut world, &mut scheduler, time) / MIN_SIZE
    };
    let second = Duration::from_secs(1);
    assert_eq!([step(false, second), step(false, second)], [1, 0]);
    assert_eq!(step(false, EXPIRY), 1, "a lost node does not stop the others");
    assert_eq!([step(true, second), step(true, second), step(true, second)], [1, 2, 3]);
    assert_eq!([step(false, second * 3), step(true, EXPIRY)], [0, 1], "the window shrinks again");
}

#[test]
fn a_node_that_accepts_nothing_holds_up_only_its_own_tasks() {
    let mut world = World::new().nodes(2);
    let mut scheduler = Scheduler::default();
    let mut add = |world: &mut World, node: &str, replicas| {
        let constrain =
            |spec: &mut ServiceSpec| spec.task.placement.constraints = vec![format!("node.hostname=={node}")];
        world.add_service(node, ServiceMode::Replicated { replicas }, constrain);
        add_waiting(world, 1, 0);
        schedule(world, &mut scheduler, Duration::ZERO)
    };
    assert_eq!([add(&mut world, "n1", 3000), add(&mut world, "n2", 1)], [500, 1]);
}

#[test]
fn a_new_task_does_not_wait_for_a_whole_burst() {
    for (services, replicas) in [(1, 2000), (100, 20)] {
        let mut world = World::new().nodes(3);
        let mut scheduler = Scheduler::default();
        add_waiting(&mut world, services, replicas);
        let newest = add_waiting(&mut world, 1, 1);
        assert!(schedule(&mut world, &mut scheduler, Duration::ZERO) < 1000);
        assert_eq!(world.tasks(newest)[0].status.state, TaskState::Assigned);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn the_cache_never_changes_a_decision(
        changes in prop::collection::vec((0usize..6, 0u8..4, 1u64..5), 1..12),
    ) {
        let mut world = World::new().nodes(6);
        let nodes: Vec<_> = world.view().nodes().values().map(|n| n.id).collect();
        world.agents_run = false;
        for (n, (node, change, replicas)) in changes.into_iter().enumerate() {
            world.update_node(nodes[node], |node| match change {
                0 => node.spec.availability = Availability::Drain,
                1 => node.spec.availability = Availability::Active,
                2 => drop(node.spec.annotations.labels.insert("disk".into(), "ssd".into())),
                _ => node.description.nano_cpus = 1_000_000_000,
            });
            world.add_service(&format!("s{n}"), ServiceMode::Replicated { replicas }, |s| {
                s.task.placement.constraints = vec!["node.labels.disk==ssd".into()];
                s.task.resources.reservations = Some(Reservations { nano_cpus: 700_000_000, ..Reservations::default() });
            });
            for _ in 0..3 {
                let fresh = plan(&world.view(), &mut Cache::default(), world.now);
                let groups = world.plans().groups;
                prop_assert!(fresh.groups.iter().all(|group| groups.contains(group)));
                world.propose(groups);
            }
            world.view().check().map_err(TestCaseError::fail)?;
        }
    }
}
