//! Faults that follow each other.

use skep_proto::model::node::NodeHealth;

use super::*;

impl World {
    fn set_full(&mut self, node: &str, disk_full: bool) {
        let health = Some(NodeHealth { disk_full, ..NodeHealth::default() });
        self.update_node(self.named(node), |node| node.description.health = health);
        self.settle();
    }
}

/// n1 has returned during a failover, and does so again after `calm`.
fn flapping(calm: Duration) -> World {
    let (mut world, _) = database(AUTO);
    for pause in [calm, Duration::ZERO] {
        world.set_state("n1", NodeState::Down);
        assert!(world.record().recovery.is_some());
        world.set_state("n1", NodeState::Ready);
        world.pass(pause);
    }
    world
}

#[test]
fn the_second_failover_within_two_minutes_continues_although_the_owner_is_back() {
    assert_eq!(flapping(3 * MINUTE).record().recovery, None);
    let mut world = flapping(MINUTE);
    assert!(!may_grant(&world.view(), world.named("n1"), &["data".into()]));
    world.is_fenced("n2", Duration::ZERO);
    assert!(world.orders("n2").standbys[0].is_promoted);
}

#[test]
fn an_owner_that_flaps_continues_if_no_standby_takes_over() {
    let mut silent = flapping(MINUTE);
    let mut outdated = flapping(MINUTE);
    silent.pass(MINUTE);
    outdated.is_fenced("n2", 60 * MINUTE);
    for world in [silent, outdated] {
        assert_eq!((world.record().recovery, world.record().recovery_failure), (None, None));
    }
}

#[test]
fn another_standby_takes_over_if_the_chosen_one_dies_or_fills_up() {
    let faults: [fn(&mut World); 2] =
        [|world| world.set_state("n2", NodeState::Down), |world| world.set_full("n2", true)];
    for fault in faults {
        let (mut world, _) = database("skep.standby=2;skep.failover=auto");
        world.set_state("n1", NodeState::Down);
        world.is_fenced("n2", Duration::from_secs(3));
        world.is_fenced("n3", Duration::from_secs(9));
        assert!(world.orders("n2").standbys[0].is_promoted);
        fault(&mut world);
        world.is_fenced("n3", Duration::from_secs(9));
        assert!(world.orders("n3").standbys[0].is_promoted);
        assert_eq!(world.orders("n2").volumes[0].role, VolumeRole::SetAside);
    }
}

#[test]
fn tasks_return_to_a_full_disk_if_the_last_round_is_not_sent() {
    let (mut world, id) = database(AUTO);
    world.reports("n2", TransferReport::new("data", world.record().standbys[0].epoch, TransferStage::CaughtUp));
    world.set_full("n1", true);
    assert_eq!((world.running(id).len(), world.orders("n1").volumes[0].role), (0, VolumeRole::Seal));
    world.reports("n1", TransferReport::failed("data", world.record().epoch, "no space left"));
    world.pass(MINUTE);
    assert_eq!((world.running(id).len(), world.homes(id)), (1, vec!["n1".into()]));
    let reason = world.record().recovery_failure.unwrap().reason;
    assert_eq!(reason, "the last round from a full disk was not sent: no space left");
}

#[test]
fn data_leaves_a_full_disk_for_the_other_standby_if_the_chosen_one_is_cut_off() {
    let (mut world, _) = database("skep.standby=2;skep.failover=auto");
    let catch_up = |world: &mut World| {
        for standby in world.record().standbys {
            let node = world.view().nodes().get(standby.node).unwrap().description.hostname.clone();
            world.reports(&node, TransferReport::new("data", standby.epoch, TransferStage::CaughtUp));
        }
    };
    let successor = |world: &World| world.record().recovery.and_then(|recovery| recovery.to);
    catch_up(&mut world);
    world.set_full("n1", true);
    let first = successor(&world).unwrap();
    world.update_node(first, |node| node.state = NodeState::Down);
    world.settle();
    catch_up(&mut world);
    assert!(successor(&world).is_some_and(|second| second != first), "{:?}", world.record());
}
