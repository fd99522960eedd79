//! A copy is judged by its data, and by the time in which the owner could write.

use skep_proto::model::standby::{Contact, CopyCheck, CopyDifference, Lag};

use super::*;

const HOUR: Duration = Duration::from_hours(1);

fn protected(labels: &str) -> (World, ServiceId) {
    let mut world = world().with_manager();
    let id = world.deploy("db", 1, labelled("data", labels));
    (world, id)
}

fn is_behind_by(world: &mut World, bound: Duration) {
    let report = TransferReport::new("data", world.orders("n2").standbys[0].epoch, TransferStage::CaughtUp);
    world.reports("n2", TransferReport { lag: Some(Lag { bound, worst: bound }), ..report });
}

/// Whether the standby may take over with this copy, or why not.
fn offers(world: &mut World, node: &str, copy: StandbyCopy) -> Result<(), String> {
    let order = world.orders(node).standbys.remove(0);
    let report = TransferReport::new(&order.volumes[0], order.fence.unwrap(), TransferStage::Fenced);
    world.reports(node, TransferReport { copy: Some(copy), ..report });
    match world.orders(node).standbys[0].is_promoted {
        true => Ok(()),
        false => Err(world.record().recovery_failure.unwrap().reason),
    }
}

fn copy(epoch: u64, offered_under: u64, age: Duration, granted_for: Duration) -> StandbyCopy {
    StandbyCopy { epoch, age, missing: Vec::new(), contact: Some(Contact { epoch: offered_under, granted_for }) }
}

#[test]
fn a_time_without_power_is_no_loss() {
    for (lag, granted_for, takes_over) in [(MINUTE, MINUTE, true), (7 * MINUTE, MINUTE, false), (MINUTE, HOUR, false)] {
        let (mut world, _) = protected(AUTO);
        // No successor.
        world.set_availability("n3", Availability::Pause);
        world.pass(MINUTE);
        is_behind_by(&mut world, lag);
        world.now = world.now.after(2 * HOUR);
        let mut world = world.under_new_leader();
        // The standby has booted, and the owner is still recorded as ready.
        world.update_node(world.named("n2"), |node| node.description.transfers.clear());
        world.pass(Duration::from_secs(15));
        world.set_state("n1", NodeState::Down);
        let epoch = world.record().standbys[0].epoch;
        let verdict = offers(&mut world, "n2", copy(epoch, epoch, 2 * HOUR, granted_for));
        assert_eq!(verdict.is_ok(), takes_over, "{lag:?} {granted_for:?} {verdict:?}");
    }
}

#[test]
fn the_time_in_which_only_the_standby_was_off_is_a_loss() {
    let (mut world, _) = protected(AUTO);
    is_behind_by(&mut world, MINUTE);
    world.set_state("n2", NodeState::Down);
    world.pass(8 * MINUTE);
    world.set_state("n1", NodeState::Down);
    world.set_state("n2", NodeState::Ready);
    let epoch = world.record().standbys[0].epoch;
    let refusal = offers(&mut world, "n2", copy(epoch, epoch, 8 * MINUTE, Duration::ZERO)).unwrap_err();
    assert!(refusal.contains("may lack the last 480 s"), "{refusal}");
}

#[test]
fn a_copy_from_before_a_new_volume_takes_over_if_that_is_empty_or_with_consent() {
    for is_empty in [true, false] {
        let (mut world, id) = protected(AUTO);
        let before = world.record().standbys[0].epoch;
        world.update_service(id, |service| {
            let mut added = service.spec.task.containers[0].mounts[0].clone();
            added.source = "log".into();
            added.target = "/log".into();
            service.spec.task.containers[0].mounts.push(added);
        });
        world.pass(MINUTE);
        world.create_volume(world.named("n1"), "log");
        world.settle();
        assert_eq!(world.orders("n2").standbys[0].volumes, ["data", "log"]);
        world.update_node(world.named("n1"), |node| {
            if is_empty {
                node.description.empty_volumes.push("log".into());
            }
        });
        world.set_state("n1", NodeState::Down);
        let present = world.record().standbys[0].epoch;
        let partial = StandbyCopy { missing: vec!["log".into()], ..copy(before, present, MINUTE, Duration::ZERO) };
        let verdict = offers(&mut world, "n2", partial.clone());
        if !is_empty {
            assert!(verdict.unwrap_err().contains("the volume log was added, which would start empty"));
            world.recover(RecoveryRequest { accept_loss: true, ..RecoveryRequest::default() }).unwrap();
        }
        assert_eq!(offers(&mut world, "n2", partial), Ok(()));
    }
}

#[test]
fn a_second_standby_takes_over_right_after_a_failover_once_the_new_owner_has_answered_it() {
    for has_answered in [true, false] {
        let (mut world, _) = protected("skep.standby=2;skep.failover=auto");
        let before = world.orders("n3").standbys[0].epoch;
        world.set_state("n1", NodeState::Down);
        world.is_fenced("n2", MINUTE);
        world.is_fenced("n3", 2 * MINUTE);
        world.has_sealed("n2", &["data"]);
        let offered_under = if has_answered { world.orders("n3").standbys[0].epoch } else { before };
        world.set_state("n2", NodeState::Down);
        let verdict = offers(&mut world, "n3", copy(before, offered_under, 3 * MINUTE, Duration::ZERO));
        assert_eq!(verdict.is_ok(), has_answered, "{verdict:?}");
    }
}

/// The standby is fenced, and has a damaged copy that is a second old.
fn offers_damaged_copy(world: &mut World, node: &str) {
    offers_copy_with_difference(world, node, false);
}

fn offers_copy_with_difference(world: &mut World, node: &str, is_repaired: bool) {
    let order = world.orders(node).standbys.remove(0);
    let difference = Some(CopyDifference { at: world.now, what: "table is missing".into(), is_repaired });
    let report = TransferReport {
        copy: Some(copy(order.epoch, order.epoch, Duration::from_secs(1), Duration::ZERO)),
        check: Some(CopyCheck { verified_at: None, difference }),
        ..TransferReport::new("data", order.fence.unwrap(), TransferStage::Fenced)
    };
    world.reports(node, report);
}

#[test]
fn a_damaged_copy_takes_over_only_with_consent() {
    let (mut world, _) = protected(AUTO);
    world.set_state("n1", NodeState::Down);
    offers_damaged_copy(&mut world, "n2");
    let refusal = world.record().recovery_failure.unwrap().reason;
    assert!(refusal.contains("its copy is damaged: table is missing; `skep volume failover data --accept-loss`"));
    world.recover(RecoveryRequest { accept_loss: true, ..RecoveryRequest::default() }).unwrap();
    offers_damaged_copy(&mut world, "n2");
    assert!(world.orders("n2").standbys[0].is_promoted);
}

#[test]
fn an_older_sound_copy_goes_before_a_damaged_one_also_with_consent() {
    for (labels, needs_request) in [("skep.standby=2;skep.failover=auto", false), ("skep.standby=2", true)] {
        let (mut world, _) = protected(labels);
        world.set_state("n1", NodeState::Down);
        if needs_request {
            world.recover(RecoveryRequest { accept_loss: true, node_is_off: true, ..Default::default() }).unwrap();
        }
        offers_damaged_copy(&mut world, "n2");
        world.is_fenced("n3", MINUTE);
        assert_eq!(["n2", "n3"].map(|node| world.orders(node).standbys[0].is_promoted), [false, true]);
    }
}

#[test]
fn a_repaired_copy_takes_over_only_if_it_is_more_than_a_round_newer() {
    for (sound_age, promoted) in [(5, [false, true]), (60, [true, false])] {
        let (mut world, _) = protected("skep.standby=2;skep.failover=auto");
        world.set_state("n1", NodeState::Down);
        offers_copy_with_difference(&mut world, "n2", true);
        world.is_fenced("n3", Duration::from_secs(sound_age));
        assert_eq!(["n2", "n3"].map(|node| world.orders(node).standbys[0].is_promoted), promoted);
    }
}

#[test]
fn a_copy_from_before_a_restore_does_not_take_over_by_itself() {
    let (mut world, _) = protected(AUTO);
    let before = world.record().standbys[0].epoch;
    world.add_target();
    world.recover(latest()).unwrap();
    for stage in [TransferStage::CaughtUp, TransferStage::Received] {
        world.reports("n1", TransferReport::new("data", world.record().epoch, stage));
    }
    world.set_state("n1", NodeState::Down);
    let present = world.record().standbys[0].epoch;
    let refusal = offers(&mut world, "n2", copy(before, present, MINUTE, Duration::ZERO)).unwrap_err();
    assert!(refusal.contains("--accept-loss --node-is-off"), "{refusal}");
}
