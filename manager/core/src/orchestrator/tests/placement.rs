//! Releases, drains and new nodes cost no redundancy, and scarce room goes to those who need it most.

use std::time::Duration;

use skep_proto::labels::{
    APART_LABEL, BESIDE_LABEL, DISPLACE_LABEL, FORCE_DRAIN_LABEL, MAX_SKEW_LABEL, PLACEMENT_LABEL, POOL_LABEL,
    PRIORITY_LABEL, REBALANCE_LABEL, STACK_LABEL,
};
use skep_proto::model::node::NodeHealth;
use skep_proto::model::planned_move::MoveOutcome;
use skep_proto::model::service::{UpdateConfig, UpdateOrder, UpdateState};
use skep_proto::model::task::Reservations;
use skep_proto::model::{Availability, NodeId, ServiceId, ServiceMode, ServiceSpec, TaskState};

use crate::what_if;
use crate::world::World;

const MINUTE: Duration = Duration::from_secs(60);

fn add(world: &mut World, name: &str, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    let id = world.add_service(name, ServiceMode::Replicated { replicas }, change);
    world.settle();
    id
}

/// Nodes have four processors.
fn reserve(spec: &mut ServiceSpec, tenths_of_cpus: i64) {
    spec.task.resources.reservations =
        Some(Reservations { nano_cpus: tenths_of_cpus * 100_000_000, ..Default::default() });
}

fn label(spec: &mut ServiceSpec, key: &str, value: &str) {
    spec.annotations.labels.insert(key.into(), value.into());
}

fn node(world: &World, name: &str) -> NodeId {
    world.view().nodes().values().find(|node| node.description.hostname == name).unwrap().id
}

fn set(world: &mut World, name: &str, availability: Availability) {
    world.update_node(node(world, name), |node| node.spec.availability = availability);
}

fn zoned(names: &[&str]) -> World {
    let mut world = World::new();
    for name in names {
        world.add_node(name, |node| drop(node.spec.annotations.labels.insert("zone".into(), name[..1].into())));
    }
    world
}

fn release(world: &mut World, id: ServiceId) {
    world.update_service(id, |service| service.spec.task.force_update += 1);
}

/// The node of each running task.
fn nodes_of(world: &World, id: ServiceId) -> String {
    let all = world.spread(id).into_iter().flat_map(|(node, count)| vec![node; count]);
    all.collect::<Vec<_>>().join(" ")
}

/// Lets a minute pass. Returns the fewest tasks that ran.
fn fewest_running(world: &mut World, id: ServiceId) -> usize {
    let mut fewest = usize::MAX;
    for _ in 0..120 {
        let groups = world.plans().groups.into_iter().chain(world.agent_reports()).collect();
        world.propose(groups);
        world.now = world.now.after(MINUTE / 120);
        fewest = fewest.min(world.running(id).len());
    }
    fewest
}

fn updated(world: &World, id: ServiceId) -> usize {
    let version = world.service(id).unwrap().spec_version;
    world.running(id).iter().filter(|task| task.spec_version == version).count()
}

#[test]
fn a_release_keeps_the_replicas_apart_beside_a_busy_node() {
    let mut world = World::new().nodes(2);
    add(&mut world, "other", 3, |spec| spec.task.placement.constraints = vec!["node.hostname==n2".into()]);
    let id = add(&mut world, "web", 2, |spec| spec.update = Some(UpdateConfig::of_apply(UpdateOrder::StartFirst)));
    for _ in 0..3 {
        release(&mut world, id);
        assert_eq!(fewest_running(&mut world, id), 2);
        assert_eq!((nodes_of(&world, id), updated(&world, id)), ("n1 n2".into(), 2));
    }
}

#[test]
fn a_zone_counts_the_tasks_on_its_full_nodes() {
    let mut world = zoned(&["a1", "a2", "b1", "b2"]);
    add(&mut world, "other", 4, |spec| spec.task.placement.constraints = vec!["node.labels.zone==b".into()]);
    let id = add(&mut world, "web", 1, |spec| {
        spec.task.placement.max_replicas = 1;
        spec.task.placement.preferences = vec!["node.labels.zone".into()];
    });
    world.update_service(id, |service| service.spec.mode = ServiceMode::Replicated { replicas: 2 });
    world.settle();
    assert_eq!(nodes_of(&world, id), "a1 b1");
}

#[test]
fn a_service_that_shrinks_stays_even_in_its_zones() {
    let mut world = zoned(&["a1", "a2", "a3", "b1"]);
    let id = add(&mut world, "web", 6, |spec| spec.task.placement.preferences = vec!["node.labels.zone".into()]);
    world.update_service(id, |service| service.spec.mode = ServiceMode::Replicated { replicas: 4 });
    world.settle();
    assert_eq!(world.spread(id)["b1"], 2);
}

#[test]
fn reservations_weigh_more_than_a_few_tasks_and_a_service_may_pack() {
    let mut world = World::new().nodes(2);
    let on =
        |spec: &mut ServiceSpec, node: &str| spec.task.placement.constraints = vec![format!("node.hostname=={node}")];
    add(&mut world, "large", 1, |spec| {
        reserve(spec, 38);
        on(spec, "n1");
    });
    add(&mut world, "small", 3, |spec| on(spec, "n2"));
    let spread = add(&mut world, "spread", 1, |_| {});
    let packed = add(&mut world, "packed", 1, |spec| label(spec, PLACEMENT_LABEL, "pack"));
    assert_eq!([nodes_of(&world, spread), nodes_of(&world, packed)], ["n2", "n1"]);
}

#[test]
fn a_pool_takes_only_the_services_that_ask_for_it() {
    let mut world = World::new().nodes(1);
    world.add_node("gpu", |node| drop(node.spec.annotations.labels.insert(POOL_LABEL.into(), "gpu".into())));
    let web = add(&mut world, "web", 2, |_| {});
    let model =
        add(&mut world, "model", 1, |spec| spec.task.placement.constraints = vec!["node.labels.skep.pool==gpu".into()]);
    let agent = world.add_service("agent", ServiceMode::Global, |_| {});
    let everywhere = world.add_service("logs", ServiceMode::Global, |spec| {
        spec.task.placement.constraints = vec!["node.labels.skep.pool!=none".into()];
    });
    world.settle();
    assert_eq!([web, model, agent, everywhere].map(|id| nodes_of(&world, id)), ["n1 n1", "gpu", "n1", "gpu n1"]);
}

#[test]
fn a_drain_stops_as_many_tasks_at_a_time_as_an_update() {
    for (parallelism, fewest) in [(1, 2), (2, 1)] {
        let mut world = World::new().nodes(1);
        let id =
            add(&mut world, "api", 3, |spec| spec.update = Some(UpdateConfig { parallelism, ..Default::default() }));
        world.add_node("n2", |_| {});
        set(&mut world, "n1", Availability::Drain);
        assert_eq!(fewest_running(&mut world, id), fewest);
        assert_eq!(nodes_of(&world, id), "n2 n2 n2");
    }
}

#[test]
fn only_a_forced_drain_stops_a_task_that_has_no_other_place() {
    for update in [UpdateConfig::default(), UpdateConfig::of_apply(UpdateOrder::StartFirst)] {
        let mut world = World::new().nodes(1);
        let id = add(&mut world, "api", 1, |spec| spec.update = Some(update));
        let only = node(&world, "n1");
        let planned = what_if::drain(&world.cluster_state(), only);
        let why = "no suitable node (1 node not available for new tasks)".to_owned();
        assert_eq!(planned[0].outcome, MoveOutcome::Stays { why });
        set(&mut world, "n1", Availability::Drain);
        assert_eq!(fewest_running(&mut world, id), 1);
        world.update_node(only, |node| {
            drop(node.spec.annotations.labels.insert(FORCE_DRAIN_LABEL.into(), "true".into()))
        });
        world.settle();
        assert_eq!(nodes_of(&world, id), "");
    }
}

#[test]
fn a_job_finishes_on_a_drained_node() {
    let mut world = World::new().nodes(2);
    let id = world.add_service("job", ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 }, |_| {});
    world.settle();
    set(&mut world, "n1", Availability::Drain);
    world.pass(MINUTE);
    assert_eq!(nodes_of(&world, id), "n1");
    world.end(&world.running(id)[0], TaskState::Complete, "");
    world.pass(MINUTE);
    assert_eq!(world.tasks(id).len(), 1);
}

#[test]
fn an_update_passes_a_paused_node_over_and_reaches_it_later() {
    let mut world = World::new().nodes(3);
    let id = world.add_service("agent", ServiceMode::Global, |_| {});
    world.settle();
    set(&mut world, "n1", Availability::Pause);
    release(&mut world, id);
    world.pass(MINUTE);
    assert_eq!((updated(&world, id), world.running(id).len()), (2, 3));
    assert_eq!(world.service(id).unwrap().update_status.as_ref().unwrap().state, UpdateState::Completed);
    set(&mut world, "n1", Availability::Active);
    world.pass(MINUTE);
    assert_eq!(updated(&world, id), 3);
}

#[test]
fn a_replica_without_a_place_holds_up_no_update() {
    let mut world = World::new().nodes(4);
    let id = add(&mut world, "web", 4, |spec| spec.task.placement.max_replicas = 1);
    set(&mut world, "n1", Availability::Drain);
    world.settle();
    release(&mut world, id);
    assert_eq!(fewest_running(&mut world, id), 3);
    assert_eq!((nodes_of(&world, id), updated(&world, id)), ("n2 n3 n4".into(), 3));
}

#[test]
fn only_a_start_first_that_skep_has_chosen_gives_way_without_spare_room() {
    let written = UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() };
    for (update, expected) in [(UpdateConfig::of_apply(UpdateOrder::StartFirst), (3, 4)), (written, (4, 0))] {
        let mut world = World::new().nodes(4);
        let id = add(&mut world, "web", 4, |spec| {
            reserve(spec, 24);
            spec.update = Some(update);
        });
        release(&mut world, id);
        assert_eq!((fewest_running(&mut world, id), updated(&world, id)), expected);
    }
}

#[test]
fn a_node_that_returns_runs_its_global_task_before_waiting_replicas() {
    let mut world = World::new().nodes(2);
    set(&mut world, "n2", Availability::Drain);
    let agent = world.add_service("agent", ServiceMode::Global, |spec| reserve(spec, 4));
    world.settle();
    let web = add(&mut world, "web", 9, |spec| reserve(spec, 10));
    set(&mut world, "n2", Availability::Active);
    world.settle();
    assert_eq!((nodes_of(&world, agent), world.running(web).len()), ("n1 n2".into(), 6));
}

#[test]
fn each_service_gets_its_first_replica_before_any_gets_its_second() {
    let mut world = World::new();
    let ids = ["a", "b"].map(|name| add(&mut world, name, 2, |spec| reserve(spec, 20)));
    world.add_node("n1", |_| {});
    world.settle();
    assert_eq!(ids.map(|id| world.running(id).len()), [1, 1]);
}

#[test]
fn a_higher_priority_displaces_lower_tasks_within_their_budget() {
    for (parallelism, expected) in [(1, [0, 4]), (2, [1, 2]), (0, [2, 0])] {
        let mut world = World::new().nodes(1);
        let batch = add(&mut world, "batch", 4, |spec| {
            reserve(spec, 10);
            spec.update = Some(UpdateConfig { parallelism, ..UpdateConfig::default() });
        });
        let api = add(&mut world, "api", 2, |spec| {
            reserve(spec, 20);
            label(spec, PRIORITY_LABEL, "80");
        });
        world.pass(MINUTE);
        assert_eq!([api, batch].map(|id| world.running(id).len()), expected, "{parallelism}");
    }
}

#[test]
fn a_negative_priority_gives_way_but_not_to_a_service_that_does_not_displace() {
    for (displaces, expected) in [("true", [1, 0]), ("false", [0, 1])] {
        let mut world = World::new().nodes(1);
        let filler = add(&mut world, "filler", 1, |spec| {
            reserve(spec, 30);
            label(spec, PRIORITY_LABEL, "-10");
        });
        let api = add(&mut world, "api", 1, |spec| {
            reserve(spec, 30);
            label(spec, DISPLACE_LABEL, displaces);
        });
        world.pass(MINUTE);
        assert_eq!([api, filler].map(|id| world.running(id).len()), expected);
    }
}

fn use_memory(world: &mut World, name: &str, used_memory_percent: u32) {
    let health = NodeHealth { used_memory_percent, ..NodeHealth::default() };
    world.update_node(node(world, name), |node| node.description.health = Some(health));
}

#[test]
fn used_memory_keeps_new_tasks_away_and_moves_none() {
    let mut world = World::new().nodes(2);
    let large = add(&mut world, "large", 1, |_| {});
    use_memory(&mut world, "n1", 60);
    let small = ["a", "b", "c"].map(|name| add(&mut world, name, 1, |_| {}));
    assert_eq!(small.map(|id| nodes_of(&world, id)), ["n2"; 3]);
    assert_eq!(what_if::rebalance(&world.cluster_state(), &[large, small[0], small[1], small[2]]), []);
}

#[test]
fn a_service_stays_beside_another_through_releases_rebalances_and_drains() {
    let mut world = World::new().nodes(3);
    let mut of_stack = |name: &str, beside: &str| {
        world.add_service(name, ServiceMode::Replicated { replicas: 1 }, |spec| {
            label(spec, STACK_LABEL, "shop");
            label(spec, BESIDE_LABEL, beside);
        })
    };
    let ids = [of_stack("shop_web", "cache"), of_stack("shop_cache", "")];
    world.pass(MINUTE);
    assert_eq!(ids.map(|id| nodes_of(&world, id)), ["n1"; 2]);
    for id in ids {
        release(&mut world, id);
        world.pass(MINUTE);
        assert_eq!(ids.map(|id| nodes_of(&world, id)), ["n1"; 2]);
    }
    assert_eq!(what_if::rebalance(&world.cluster_state(), &ids), []);
    set(&mut world, "n1", Availability::Drain);
    world.pass(MINUTE);
    assert_eq!(ids.map(|id| nodes_of(&world, id)), ["n2"; 2]);
}

#[test]
fn two_services_that_are_beside_each_other_start() {
    let mut world = World::new().nodes(2);
    let ids =
        [("a", "b"), ("b", "a")].map(|(name, other)| add(&mut world, name, 1, |spec| label(spec, BESIDE_LABEL, other)));
    world.pass(MINUTE);
    assert_eq!(ids.map(|id| nodes_of(&world, id)), ["n1"; 2]);
}

#[test]
fn apart_binds_both_services_only_within_a_stack() {
    for (stack, expected) in [("shop", "n2 n2"), ("blog", "n1 n2")] {
        let mut world = World::new().nodes(2);
        let batch = add(&mut world, "batch", 1, |spec| {
            label(spec, STACK_LABEL, stack);
            label(spec, APART_LABEL, "db, nobody");
        });
        let db = add(&mut world, "db", 2, |spec| label(spec, STACK_LABEL, "shop"));
        assert_eq!([batch, db].map(|id| nodes_of(&world, id)), ["n1", expected]);
        let unknown: Vec<_> = world.cluster_state().unknown_neighbours().into_iter().map(|one| one.name).collect();
        assert_eq!(unknown, ["nobody"]);
    }
}

#[test]
fn with_strict_zones_a_replica_waits_for_its_zone_unless_that_is_drained() {
    let mut world = zoned(&["a1", "a2", "b1"]);
    world.add_node("no-zone", |_| {});
    set(&mut world, "b1", Availability::Pause);
    let id = add(&mut world, "web", 3, |spec| {
        spec.task.placement.preferences = vec!["node.labels.zone".into()];
        label(spec, MAX_SKEW_LABEL, "1");
    });
    assert_eq!(nodes_of(&world, id), "a1");
    set(&mut world, "b1", Availability::Active);
    world.pass(MINUTE);
    assert_eq!(nodes_of(&world, id), "a1 a2 b1");
    set(&mut world, "b1", Availability::Drain);
    world.pass(MINUTE);
    assert_eq!(nodes_of(&world, id), "a1 a1 a2");
}

#[test]
fn a_rebalance_of_all_services_gives_a_new_node_its_share_in_the_fewest_moves() {
    let mut world = World::new().nodes(3);
    let ids: Vec<_> = (0..12).map(|number| add(&mut world, &format!("s{number}"), 1, |_| {})).collect();
    world.add_node("n4", |_| {});
    let planned = what_if::rebalance(&world.cluster_state(), &ids);
    for id in &ids {
        world.update_service(*id, |service| label(&mut service.spec, REBALANCE_LABEL, "once"));
    }
    world.pass(MINUTE);
    let moved: Vec<_> = ids.iter().filter(|id| world.tasks(**id).len() > 1).collect();
    assert_eq!(moved.iter().map(|id| nodes_of(&world, **id)).collect::<Vec<_>>(), ["n4"; 3]);
    let mut names: Vec<_> = moved.iter().map(|id| world.service(**id).unwrap().spec.annotations.name.clone()).collect();
    names.sort();
    assert_eq!(planned.iter().map(|one| one.service.clone()).collect::<Vec<_>>(), names);
    assert_eq!(planned.iter().map(|one| &one.from).collect::<std::collections::BTreeSet<_>>().len(), 3);
}

#[test]
fn replicas_on_one_node_and_a_lack_of_spare_room_are_found() {
    let mut world = World::new().nodes(1);
    let id = add(&mut world, "web", 2, |spec| reserve(spec, 15));
    assert_eq!(world.cluster_state().replicas_together(), []);
    let second = world.add_node("n2", |node| node.description.nano_cpus = 2_000_000_000);
    let state = world.cluster_state();
    assert_eq!(state.replicas_together().iter().map(|one| (one.service, one.free)).collect::<Vec<_>>(), [(id, second)]);
    assert_eq!(
        state.shortage().map(|found| (found.node, found.services)),
        Some((node(&world, "n1"), vec!["web".into()]))
    );
    world.update_node(second, |node| node.description.nano_cpus = 4_000_000_000);
    assert_eq!(world.cluster_state().shortage(), None);
}
