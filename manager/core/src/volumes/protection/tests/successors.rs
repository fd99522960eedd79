//! A standby that does not keep up gets a successor, and stays until that has a copy.

use skep_proto::model::standby::Lag;

use super::*;

/// Reports a stage, and a copy that is younger than `seconds`.
fn reports(world: &mut World, node: &str, stage: TransferStage, seconds: u64) {
    let epoch = world.orders(node).standbys[0].epoch;
    let bound = Duration::from_secs(seconds);
    world.reports(
        node,
        TransferReport { lag: Some(Lag { bound, worst: bound }), ..TransferReport::new("data", epoch, stage) },
    );
}

fn protected() -> World {
    let (mut world, _) = database(AUTO);
    reports(&mut world, "n2", TransferStage::CaughtUp, 45);
    world.pass(MINUTE);
    world
}

#[test]
fn one_that_fails_or_is_too_far_behind_is_replaced_once_its_successor_has_a_copy() {
    for (stage, harmless, too_old) in [(TransferStage::Failed, 45, 60), (TransferStage::CaughtUp, 300, 420)] {
        let mut world = protected();
        reports(&mut world, "n2", stage, harmless);
        assert_eq!(world.standbys(), ["n2"], "{stage:?}");
        reports(&mut world, "n2", stage, too_old);
        assert_eq!(world.standbys(), ["n2", "n3"], "{stage:?}");
        reports(&mut world, "n3", TransferStage::CaughtUp, 45);
        assert_eq!(world.standbys(), ["n3"], "{stage:?}");
    }
}

#[test]
fn one_that_recovers_first_stays() {
    let mut world = protected();
    reports(&mut world, "n2", TransferStage::Failed, 90);
    // Its daemon restarts, and it still has the only copy.
    world.update_node(world.named("n2"), |node| node.description.transfers.clear());
    world.settle();
    assert_eq!(world.standbys(), ["n2", "n3"]);
    reports(&mut world, "n2", TransferStage::CaughtUp, 45);
    assert_eq!(world.standbys(), ["n2"]);
}

#[test]
fn a_fault_of_the_owner_costs_one_more_standby_and_no_copy() {
    let mut world = protected();
    let description = world.view().nodes().get(world.named("n3")).unwrap().description.clone();
    world.add_node("n4", |node| {
        node.description = skep_proto::model::NodeDescription { hostname: "n4".into(), ..description }
    });
    reports(&mut world, "n2", TransferStage::Failed, 90);
    let both = world.standbys();
    reports(&mut world, &both[1], TransferStage::Failed, 90);
    world.pass(60 * MINUTE);
    assert_eq!((both.len(), world.standbys()), (2, both));
}

#[test]
fn a_standby_has_time_to_reach_an_owner_that_has_returned() {
    let mut world = protected();
    world.set_state("n1", NodeState::Unknown);
    reports(&mut world, "n2", TransferStage::Failed, 90);
    world.set_state("n1", NodeState::Ready);
    world.pass(Duration::from_secs(19));
    assert_eq!(world.standbys(), ["n2"]);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.standbys(), ["n2", "n3"]);
}
