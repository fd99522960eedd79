//! Protection belongs to the volume, whatever happens to its services.

use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::volume::VolumeLabels;
use skep_proto::model::{ServiceMode, TaskState};

use super::*;
use crate::volumes::choice;

fn create_with(world: &mut World, labels: &str) {
    let n1 = world.named("n1");
    world.create_volume(n1, "data");
    let own = VolumeLabels { name: "data".into(), labels: parse(labels) };
    world.update_node(n1, |node| node.description.volume_labels = vec![own]);
    world.settle();
}

#[test]
fn the_labels_of_a_volume_count_until_a_service_gives_others() {
    let mut world = world();
    create_with(&mut world, "skep.backup=@hourly");
    assert_eq!(world.record().protection().schedule, "@hourly");
    let id = world.deploy("db", 1, mount("data", None));
    assert_eq!(world.record().protection().schedule, "@hourly");
    for (labels, schedule) in [("skep.backup=@daily", "@daily"), ("", "")] {
        world.update_service(id, |service| {
            service.spec.task.containers[0].mounts.clear();
            labelled("data", labels)(&mut service.spec);
        });
        world.pass(MINUTE);
        assert_eq!(world.record().protection().schedule, schedule);
    }
}

#[test]
fn a_prune_keeps_a_volume_with_a_schedule() {
    let mut world = world();
    create_with(&mut world, "skep.backup=@hourly");
    let state = world.view();
    let needed = choice::needed(&state, state.nodes().get(world.named("n1")).unwrap(), vec!["data".into(), "x".into()]);
    assert_eq!(needed, ["data"]);
}

#[test]
fn a_rollback_ends_no_protection() {
    let (world, id) = database("skep.backup=@hourly");
    let present = world.service(id).unwrap().spec.clone();
    let mut previous = present.clone();
    previous.task.containers[0].mounts[0].volume = None;
    previous.inherit_storage(&present, Rewrite::Rollback);
    assert_eq!(previous, present);
    previous.task.containers[0].mounts.clear();
    labelled("data", "skep.backup=@daily;skep.backup.keep=last=2")(&mut previous);
    previous.inherit_storage(&present, Rewrite::Rollback);
    assert_eq!(previous, present, "an earlier retention would remove backups");
}

#[test]
fn a_replica_that_was_added_for_a_while_takes_neither_the_data_nor_the_backups() {
    let (mut world, id) = database("");
    world.set("skep.backup=@hourly").unwrap();
    let scale = |world: &mut World, replicas| {
        world.update_service(id, |service| service.spec.mode = ServiceMode::Replicated { replicas });
    };
    scale(&mut world, 2);
    world.pass(MINUTE);
    world.create_volume(world.named("n2"), "data");
    world.pass(MINUTE);
    assert_eq!(world.view().volumes_named("data").len(), 2);
    let first = world.running(id).into_iter().find(|task| task.slot == 1).unwrap();
    world.end(&first, TaskState::Failed, "killed");
    scale(&mut world, 1);
    world.pass(60 * MINUTE);
    assert_eq!(world.homes(id), ["n1"]);
    assert!(world.backup_order().is_some());
}
