//! An automatic failover happens exactly if a task runs afterwards that otherwise would not.

use skep_proto::model::TaskState;
use skep_proto::model::task::Reservations;

use super::*;
use crate::reconcile::Planner;
use crate::store::{Touched, TouchedTask};
use crate::volumes::protection::Protector;

fn is_failing_over(world: &World) -> bool {
    world.record().recovery.is_some()
}

fn complete(world: &mut World, node: &str) {
    world.is_fenced(node, MINUTE);
    world.has_sealed(node, &["data"]);
}

#[test]
fn the_volume_of_a_stopped_service_waits_for_its_node() {
    let (mut world, id) = database(AUTO);
    world.scale(id, 0);
    world.set_state("n1", NodeState::Down);
    world.pass(MINUTE);
    assert!(!is_failing_over(&world));
    world.set_state("n1", NodeState::Ready);
    world.scale(id, 1);
    assert_eq!(world.homes(id), ["n1"]);
}

#[test]
fn a_failover_begins_when_the_service_starts_and_is_withdrawn_when_it_stops() {
    let (mut world, id) = database(AUTO);
    world.scale(id, 0);
    world.set_state("n1", NodeState::Down);
    world.scale(id, 1);
    assert!(is_failing_over(&world));
    world.scale(id, 0);
    assert_eq!((world.record().recovery, world.record().recovery_failure), (None, None));
    world.scale(id, 1);
    complete(&mut world, "n2");
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn a_service_that_has_never_run_with_the_volume_counts() {
    let (mut world, id) = database(AUTO);
    world.scale(id, 0);
    world.set_state("n1", NodeState::Down);
    let next = world.deploy("next", 1, mount("data", None));
    complete(&mut world, "n2");
    assert_eq!(world.homes(next), ["n2"]);
}

#[test]
fn a_failover_waits_for_room_on_the_standby() {
    let reserve = |spec: &mut ServiceSpec| {
        spec.task.resources.reservations = Some(Reservations { nano_cpus: 3_000_000_000, ..Reservations::default() });
    };
    let mut world = world();
    let id = world.deploy("db", 1, |spec| {
        labelled("data", AUTO)(spec);
        reserve(spec);
    });
    let other = world.deploy("other", 2, reserve);
    world.set_state("n1", NodeState::Down);
    world.pass(MINUTE);
    assert!(!is_failing_over(&world));
    world.scale(other, 0);
    complete(&mut world, "n2");
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn the_planner_follows_tasks_only_while_a_leased_volume_is_unavailable() {
    let (mut world, _) = database(AUTO);
    let mut planner = Protector::new(std::sync::Arc::new(|_| Duration::ZERO));
    for (state, is_woken) in [(NodeState::Ready, false), (NodeState::Down, true)] {
        world.set_state("n1", state);
        planner.plan(&world.view(), (), &mut Env { now: world.now, rng: &mut rand::rng() });
        let tasks = vec![TouchedTask { handle: 0, service: None, old_node: None, new_node: None }];
        let touched = Touched { tasks, ..Touched::default() };
        assert_eq!(!planner.touched(&touched, &world.view()).is_empty(), is_woken);
    }
}

#[test]
fn a_standby_that_can_run_the_task_is_preferred_to_a_newer_one() {
    let (mut world, _) = database("skep.standby=2;skep.failover=auto");
    world.set_availability("n2", Availability::Pause);
    world.set_state("n1", NodeState::Down);
    world.is_fenced("n2", MINUTE);
    world.is_fenced("n3", 2 * MINUTE);
    assert_eq!(world.record().recovery.unwrap().to, Some(world.named("n3")));
}

#[test]
fn a_node_that_is_up_without_its_disk_is_failed_over_from() {
    let (mut world, id) = database(AUTO);
    world.update_node(world.named("n1"), |node| node.description.local_volumes.clear());
    world.end(&world.running(id)[0], TaskState::Failed, "x");
    world.settle();
    assert!(!is_failing_over(&world), "its list may be older than the record");
    world.pass(MINUTE);
    complete(&mut world, "n2");
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn the_volume_of_a_plain_container_gets_a_standby_but_no_automatic_failover() {
    let mut world = world();
    world.create_volume(world.named("n1"), "data");
    assert_eq!(world.set(AUTO), Err(ProtectionError::NoService("data".into())));
    world.set("skep.standby=1").unwrap();
    assert_eq!(world.standbys(), ["n2"]);
}

#[test]
fn a_pod_that_a_taint_evicts_takes_its_volume_along() {
    let mut world = world();
    let id = world.deploy("db", 1, |spec| {
        mount("data", None)(spec);
        crate::world::pods::details(spec);
    });
    world.update_node(world.named("n1"), |node| {
        node.spec.annotations.labels.insert("io.skep.taint.NoExecute/repair".into(), String::new());
    });
    world.finish_moves();
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn a_volume_that_has_failed_over_to_a_full_disk_moves_on_but_one_that_has_filled_its_node_stays() {
    let fill = |world: &mut World, node| {
        world.update_node(world.named(node), |node| node.description.health.get_or_insert_default().disk_full = true);
    };
    let (mut world, id) = database(AUTO);
    fill(&mut world, "n1");
    world.end(&world.running(id)[0], TaskState::Failed, "no space");
    world.pass(MINUTE);
    assert_eq!(world.record().moving, None);
    world.set_state("n1", NodeState::Down);
    world.is_fenced("n2", MINUTE);
    fill(&mut world, "n2");
    world.has_sealed("n2", &["data"]);
    world.finish_moves();
    assert_eq!(world.homes(id), ["n3"]);
}

#[test]
fn a_second_failover_keeps_the_loss_of_the_first() {
    let (mut world, _) = database(AUTO);
    world = world.with_manager();
    for (owner, standby) in [("n1", "n2"), ("n2", "n3")] {
        world.set_state(owner, NodeState::Down);
        complete(&mut world, standby);
    }
    assert_eq!(world.record().failovers.into_iter().map(|one| one.from).collect::<Vec<_>>(), ["n1", "n2"]);
    world.recover(RecoveryRequest { acknowledge: true, ..RecoveryRequest::default() }).unwrap();
    assert_eq!(world.record().failovers, []);
}

#[test]
fn a_failover_ends_the_last_task_of_a_member_and_another_copy_does_not() {
    for is_failover in [true, false] {
        let mut world = world();
        let id = world.add_members("shop/db", 1, labelled("data", if is_failover { AUTO } else { "" }));
        world.settle();
        world.create_volume(world.named("n1"), "data");
        world.settle();
        let first = world.running(id)[0].id;
        world.set_state("n1", NodeState::Down);
        assert!(world.waits(id).starts_with("the volume data is "), "{}", world.waits(id));
        if is_failover {
            complete(&mut world, "n2");
        } else {
            world.choose("n2", true, "").unwrap();
            assert!(world.waits(id).starts_with("this member may still run on node n1"), "{}", world.waits(id));
        }
        let (home, state) = if is_failover { ("n2", TaskState::Orphaned) } else { ("n1", TaskState::Running) };
        assert_eq!((world.homes(id), world.view().task(first).unwrap().status.state), (vec![home.to_owned()], state));
    }
}
