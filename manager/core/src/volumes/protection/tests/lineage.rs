//! Which backups may expire which, and what a restored cluster may do.

use skep_proto::model::backup::restored_path;
use skep_proto::model::document::Stored;
use skep_proto::model::document::records::ApiSetting;
use skep_proto::model::repository::Retention;
use skep_proto::model::volume::VolumeChoice;
use skep_proto::model::{ClusterVolume, Document, DocumentId, Meta};

use super::*;
use crate::store::Change;
use crate::volumes::choice;

const SCHEDULE: &str = "skep.backup=@hourly;skep.backup.keep=daily=7";

/// The lineage of the next scheduled backup, and whether it expires others.
fn next_scheduled(world: &mut World) -> (String, bool) {
    world.pass(60 * MINUTE);
    let volume = world.backup_order().unwrap().volumes.remove(0);
    world.ends_backup(None);
    (volume.lineage, volume.keep != Retention::default())
}

/// As a restore of the managers' state leaves it.
fn restore(world: &mut World) {
    for node in ["n1", "n2", "n3"] {
        let node = world.named(node);
        world.update_node(node, |node| node.state = NodeState::Unknown);
    }
    world.now = world.now.after(MINUTE);
    let id = DocumentId(7);
    let meta = Meta::default();
    let path = restored_path();
    let content = ApiSetting {}.content();
    world.apply(Change::create(&Document { id, meta, path, content }));
    // The leader soon writes the record of a silent node again, which is no report of that node.
    world.update_node(world.named("n3"), |node| node.message = "no heartbeat".into());
}

#[test]
fn only_scheduled_backups_of_the_same_data_expire_each_other() {
    let (mut world, _) = database(SCHEDULE);
    let (first, expires) = next_scheduled(&mut world);
    assert!(!first.is_empty() && expires);
    assert_eq!(next_scheduled(&mut world).0, first);

    world.propose(vec![backups::request(&world.view(), "data", &BackupRequest::default(), &mut rand::rng()).unwrap()]);
    let by_hand = world.backup_order().unwrap().volumes.remove(0);
    assert_eq!((&*by_hand.lineage, by_hand.keep, by_hand.labels), ("", Retention::default(), parse(SCHEDULE)));
    world.ends_backup(None);

    let n1 = world.named("n1");
    world.update_node(n1, |node| node.description.empty_volumes = vec!["data".into()]);
    let state = world.view();
    let empty = VolumeChoice { empty: true, ..VolumeChoice::default() };
    let changes = choice::choose(&state, "data", state.nodes().get(n1).unwrap(), &empty, &mut rand::rng()).unwrap();
    world.propose(vec![changes.into()]);
    assert_ne!(next_scheduled(&mut world).0, first);
}

#[test]
fn a_backup_by_hand_does_not_redirect_the_schedule() {
    let (mut world, _) = database(SCHEDULE);
    next_scheduled(&mut world);
    world.update_cluster(|cluster| {
        let mut other = cluster.backup_targets[0].clone();
        other.name = "usb".into();
        cluster.backup_targets.push(other);
    });
    let request = BackupRequest { target: "usb".into(), ..BackupRequest::default() };
    world.propose(vec![backups::request(&world.view(), "data", &request, &mut rand::rng()).unwrap()]);
    assert_eq!(world.backup_order().unwrap().volumes[0].repository.target, "usb");
    world.ends_backup(None);
    // As if it were removed.
    world.pass(MINUTE);
    let mut record = ClusterVolume::clone(&world.record());
    record.backups.as_mut().unwrap().last = None;
    world.apply(Change::update(&record));
    world.pass(60 * MINUTE);
    assert_eq!(world.backup_order().unwrap().volumes[0].repository.target, "far");
}

#[test]
fn restored_managers_decide_nothing_until_all_nodes_have_reported() {
    let (mut world, _) = database(SCHEDULE);
    restore(&mut world);
    let epoch = world.record().epoch;
    world.set("skep.standby=1").unwrap();
    world.set_state("n1", NodeState::Ready);
    world.set_state("n2", NodeState::Ready);
    world.pass(60 * MINUTE);
    assert_eq!((world.record().epoch, world.backup_order()), (epoch, None));
    let asked = backups::request(&world.view(), "data", &BackupRequest::default(), &mut rand::rng());
    assert_eq!(asked.err(), Some(ProtectionError::Restored));
    world.set_state("n3", NodeState::Down);
    assert!(world.standbys() == ["n2"] && world.backup_order().is_some());
}

#[test]
fn after_a_restore_no_volume_starts_empty_while_a_silent_node_may_have_it() {
    for has_it in [true, false] {
        let (mut world, _) = database(SCHEDULE);
        restore(&mut world);
        ["n1", "n2"].into_iter().for_each(|node| world.set_state(node, NodeState::Ready));
        let id = world.deploy("cache", 1, labelled("later", ""));
        assert_eq!(world.waits(id), "the volume later is being restored");
        if has_it {
            world.create_volume(world.named("n3"), "later");
        }
        world.set_state("n3", if has_it { NodeState::Ready } else { NodeState::Down });
        assert_eq!(world.homes(id), [if has_it { "n3" } else { "n2" }]);
    }
}

#[test]
fn a_drill_stays_paused() {
    let (mut world, _) = database(SCHEDULE);
    restore(&mut world);
    ["manager", "n1", "n2", "n3"].into_iter().for_each(|node| world.set_state(node, NodeState::Down));
    world.add_node("new", |_| {});
    world.pass(60 * MINUTE);
    assert!(world.view().restore_mark().is_some());
}
