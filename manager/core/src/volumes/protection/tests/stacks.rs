//! The volumes of a stack: one node, one standby, and one moment.

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::backup::Moment;
use skep_proto::model::stack::policy::{DEFAULT, Policy};
use skep_proto::model::stack::{NAME, Stack};

use super::*;
use crate::stacks::Draft;
use crate::store::{Change, Group};

/// With `data` on n1 and `files` on n2.
fn shop(labels: &str) -> World {
    let mut world = world();
    world.add_target();
    for (name, node) in [("data", "n1"), ("files", "n2")] {
        let id = world.deploy(name, 1, |spec| {
            spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
            labelled(name, labels)(spec);
        });
        assert_eq!(world.homes(id), [node]);
    }
    world
}

fn with_default(own: Option<Policy>) -> World {
    let mut world = shop("");
    let drafts = [
        Draft::create("shop", NAME, &Stack { protection: own, ..Stack::new("shop") }),
        Draft::create("", DEFAULT, &Policy { is_on: true, ..Policy::default() }),
    ];
    world.propose(drafts.map(|draft| Group::of(Change::create(&draft.into_document(&mut rand::rng())))).into());
    world.settle();
    world
}

/// For each volume: whether it moves, and whether it is to have a standby.
fn effects(world: &World) -> Vec<(bool, usize)> {
    world.view().volumes().values().map(|record| (record.moving.is_some(), record.protection().standbys)).collect()
}

#[test]
fn the_default_brings_a_stack_together_unless_it_has_its_own_policy() {
    let mut both = effects(&with_default(None));
    both.sort_unstable();
    assert_eq!(both, [(false, 1), (true, 1)]);
    assert_eq!(effects(&with_default(Some(Policy::default()))), [(false, 0); 2]);
    let without_files = Policy { is_on: true, exclude: ["files".into()].into(), ..Policy::default() };
    assert_eq!(effects(&with_default(Some(without_files))), [(false, 1), (false, 0)]);
}

#[test]
fn the_claims_of_a_namespace_get_standbys_and_stay_on_their_nodes() {
    for (covers_namespaces, standbys) in [(false, 0), (true, 1)] {
        let mut world = world();
        for (name, source, replicas) in [("db", "shop_data-db-{{.Task.Ordinal}}", 2), ("web", "shop_files", 1)] {
            let id = world.add_members(&format!("shop/{name}"), replicas, |spec| {
                let labels = [(STACK_LABEL, "shop"), (skep_proto::labels::DOCUMENT_LABEL, "1")];
                spec.annotations.labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
                mount(source, Some(VolumeOptions { pinned: true, ..VolumeOptions::default() }))(spec);
            });
            world.settle();
            world.report(id);
        }
        let default = Draft::create("", DEFAULT, &Policy { is_on: true, covers_namespaces, ..Policy::default() });
        world.propose(vec![Group::of(Change::create(&default.into_document(&mut rand::rng())))]);
        world.settle();
        assert_eq!(effects(&world), [(false, standbys); 3]);
        assert!(world.view().volumes().values().all(|record| record.gathered_with().is_none()));
    }
}

#[test]
fn no_node_thaws_before_all_have_frozen() {
    let mut world = shop("skep.backup=* * * * *");
    world.pass(MINUTE);
    let sequence = world.backup_order().unwrap().sequence;
    for (node, volume, stage, next) in [
        ("n1", "data", TransferStage::CaughtUp, Some(Moment::Preparing)),
        ("n2", "files", TransferStage::CaughtUp, Some(Moment::Freezing)),
        ("n1", "data", TransferStage::Fenced, Some(Moment::Freezing)),
        ("n2", "files", TransferStage::Fenced, Some(Moment::Thawing)),
        ("n1", "data", TransferStage::Done, Some(Moment::Thawing)),
        ("n2", "files", TransferStage::Done, None),
    ] {
        world.reports(node, TransferReport::new(volume, sequence, stage));
        assert_eq!(["n1", "n2"].map(|node| world.orders(node).backups.pop()?.moment), [next; 2], "{node} {stage:?}");
    }
}
