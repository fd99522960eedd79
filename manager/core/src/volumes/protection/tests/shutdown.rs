//! Nodes that shut down in order.

use skep_proto::model::node::Departure;

use super::*;
use crate::orchestrator::departure;

impl World {
    fn shuts_down(&mut self, node: &str) {
        self.update_node(self.named(node), |node| node.description.departure = Some(Departure::Shutdown));
        self.settle();
    }
}

/// Its task has stopped, and n1 has yet to seal the volume.
fn stopping() -> (World, ServiceId) {
    let (mut world, id) = database(AUTO);
    world.lease_wait = LEASE_WAIT;
    world.reports("n2", TransferReport::new("data", world.record().standbys[0].epoch, TransferStage::CaughtUp));
    world.shuts_down("n1");
    assert_eq!((world.running(id).len(), world.orders("n1").volumes[0].role), (0, VolumeRole::Seal));
    (world, id)
}

#[test]
fn a_standby_takes_over_after_a_round_that_began_after_the_seal() {
    let (mut world, id) = stopping();
    let epoch = world.record().epoch;
    let order = |world: &World| {
        let order = world.orders("n2").standbys.remove(0);
        (order.last_round, order.is_promoted)
    };
    assert_eq!(order(&world), (None, false));
    world.reports("n1", TransferReport::new("data", epoch, TransferStage::Fenced));
    assert_eq!(order(&world), (Some(epoch), false));
    world.reports("n2", TransferReport::new("data", epoch, TransferStage::Done));
    assert_eq!(order(&world), (None, true));
    world.has_sealed("n2", &["data"]);
    assert_eq!(
        (world.homes(id), world.standbys(), world.record().failovers.pop()),
        (vec!["n2".into()], vec!["n3".into()], None)
    );
    assert_eq!(world.orders("n1").volumes[0].role, VolumeRole::Retire);
}

#[test]
fn without_the_last_round_a_failover_waits_for_the_reboot() {
    let (mut world, _) = stopping();
    world.lease_wait = Duration::ZERO;
    world.set_state("n1", NodeState::Down);
    world.pass(4 * MINUTE);
    assert_eq!((world.record().recovery, world.standbys()), (None, vec!["n2".into()]));
    world.pass(2 * MINUTE);
    world.is_fenced("n2", 7 * MINUTE);
    assert!(world.orders("n2").standbys[0].is_promoted, "a node writes nothing while it is off");
}

#[test]
fn tasks_without_data_leave_and_the_others_are_not_waited_for() {
    let (mut world, db) = database("");
    let web = world.deploy("web", 3, |_| ());
    let pending = |world: &World| {
        let state = world.view();
        departure::pending(&state, state.nodes().get(world.named("n1")).unwrap()).into_iter().collect::<Vec<_>>()
    };
    world.update_node(world.named("n1"), |node| node.description.departure = Some(Departure::Shutdown));
    assert_eq!(pending(&world), ["web"]);
    world.settle();
    assert_eq!((pending(&world), world.homes(db), world.running(web).len()), (vec![], vec!["n1".into()], 3));
    assert!(!world.homes(web).contains(&"n1".into()));
}
