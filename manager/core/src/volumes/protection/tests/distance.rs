//! Moves and standbys keep the members of a StatefulSet apart.

use skep_proto::model::TaskState;

use super::*;
use crate::placement::distance::crowded;

/// Members with the volumes `data-0`, `data-1`, … on n1, n2, …
fn members(replicas: u64, labels: &str) -> (World, ServiceId) {
    let mut world = world();
    let options = VolumeOptions { pinned: true, labels: parse(labels), ..VolumeOptions::default() };
    let id = world.add_members("shop/db", replicas, mount("data-{{.Task.Ordinal}}", Some(options)));
    world.settle();
    world.report(id);
    (world, id)
}

fn standbys_of(world: &World, volume: &str) -> Vec<String> {
    let state = world.view();
    let name = |id| state.nodes().get(id).unwrap().description.hostname.clone();
    state.volumes_named(volume)[0].standbys.iter().map(|standby| name(standby.node)).collect()
}

#[test]
fn a_drained_member_waits_for_its_node_rather_than_join_another() {
    for availability in [Availability::Pause, Availability::Drain] {
        let (mut world, id) = members(3, "");
        world.set_availability("n2", availability);
        if availability == Availability::Pause {
            let evicted = world.running(id).into_iter().find(|task| task.slot == 2).unwrap();
            world.end(&evicted, TaskState::Shutdown, "");
        }
        world.pass(MINUTE);
        world.finish_moves();
        assert!(world.waits(id).contains("`skep volume move data-1 NODE` moves it anyway"), "{}", world.waits(id));
        world.set_availability("n2", Availability::Active);
        world.pass(MINUTE);
        assert_eq!(
            (world.nodes_of(id), world.view().volumes_named("data-1")[0].failure.clone()),
            ("n1 n2 n3".into(), None)
        );
    }
}

#[test]
fn of_two_drained_members_one_gets_the_free_node() {
    let (mut world, id) = members(2, "");
    for node in ["n1", "n2"] {
        world.update_node(world.named(node), |node| node.spec.availability = Availability::Drain);
    }
    world.settle();
    world.finish_moves();
    assert_eq!(world.nodes_of(id), "n2 n3");
}

#[test]
fn an_operator_can_move_a_member_beside_another_which_is_reported_when_its_node_is_back() {
    let (mut world, id) = members(3, "");
    world.set_availability("n2", Availability::Drain);
    world.ask("data-1", "n1").unwrap();
    world.finish_moves();
    assert_eq!((world.nodes_of(id), crowded(&world.view())), ("n1 n1 n3".into(), vec![]));
    world.set_availability("n2", Availability::Active);
    let found = crowded(&world.view()).remove(0);
    assert_eq!((found.volume.as_deref(), found.free), (Some("data-1"), world.named("n2")));
    world.ask("data-1", "n2").unwrap();
    assert_eq!(crowded(&world.view()), []);
}

#[test]
fn standbys_avoid_the_nodes_of_other_members_where_they_can() {
    let (world, _) = members(2, AUTO);
    assert_eq!(["data-0", "data-1"].map(|volume| standbys_of(&world, volume)), [["n3"], ["n3"]]);
    let (world, _) = members(3, AUTO);
    assert_eq!(["data-0", "data-1", "data-2"].map(|volume| standbys_of(&world, volume).len()), [1; 3]);
}

#[test]
fn a_standby_leaves_the_node_of_a_later_member_once_its_successor_has_a_copy() {
    let (mut world, id) = members(1, AUTO);
    assert_eq!(standbys_of(&world, "data-0"), ["n2"]);
    world.scale(id, 2);
    world.report(id);
    assert_eq!((world.nodes_of(id), standbys_of(&world, "data-0")), ("n1 n2".into(), vec!["n2".into(), "n3".into()]));
    let epoch = world.view().volumes_named("data-0")[0].standbys[1].epoch;
    world.reports("n3", TransferReport::new("data-0", epoch, TransferStage::CaughtUp));
    assert_eq!(standbys_of(&world, "data-0"), ["n3"]);
}
