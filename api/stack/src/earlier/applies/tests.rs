use skep_backend::apply::Apply;
use skep_proto::model::secret::SecretData;

use super::*;
use crate::revisions;
use crate::testing::{Cluster, STACK};
use crate::tests::{file, images, revisions};

/// Stores an apply as a manager of 0.5.0 does, without its attempt.
fn store(cluster: &mut Cluster, text: &str, stage: ApplyStage) {
    let Apply { release, revision, mut changes, .. } = cluster.decide(&cluster.request(text)).apply.unwrap();
    changes.extend(crate::earlier::configs::store(
        STACK,
        release.release.revision,
        &revisions::pack(revision.unwrap()),
    ));
    let release = Release { number: release.release.number + 4, ..release.release };
    let record = ApplyRecord { stage, targets: changes.len(), ..ApplyRecord::default() };
    cluster.put(&Kind::Apply.path(STACK, &format!("{:012}", release.number)), record.content());
    for (position, change) in changes.into_iter().enumerate() {
        let path = Kind::Target.path(STACK, &format!("{}.{position:08}.", release.number));
        cluster.put(&path, Target { phase: position, change }.content());
    }
    cluster.put(&Release::path(STACK, release.number), release.content());
}

fn count(cluster: &Cluster, kind: Kind) -> usize {
    cluster.state().documents(&kind.prefix()).len()
}

#[test]
fn the_targets_of_earlier_releases_are_read_whole() {
    let lines = include_str!("../../../../../proto/testdata/documents/version-1.txt").lines();
    let mut described = Vec::new();
    for (path, content) in lines.filter(|line| line.starts_with("targets.")).filter_map(|line| line.split_once(' ')) {
        let target: Target = Draft::new(None, path.into(), SecretData(content.into())).into_document().read().unwrap();
        assert_eq!(String::from_utf8_lossy(&target.content().0), content);
        described.push(target.change.describe());
    }
    assert_eq!(described[1..3], ["creating the network site_default", "creating the service site_db"]);
}

#[test]
fn any_leader_continues_after_any_step_and_a_deposed_one_repeats_none() {
    let mut cluster = Cluster::new();
    cluster.apply(&file(&["a", "b"], "x:1", "one"));
    store(&mut cluster, &file(&["b", "c"], "x:2", "two"), ApplyStage::Running);
    while let Some(action) = cluster.plan().pop() {
        cluster.execute(action.clone()).unwrap();
        assert!(action.consumes.is_empty() || cluster.execute(action).is_err());
    }
    cluster.settle();
    assert_eq!(images(&cluster), ["demo_b x:2", "demo_c x:2"]);
    assert_eq!(cluster.history().last().unwrap().status(), "applied");
    let mut early = cluster.under_new_leader();
    early.apply(&file(&["b"], "x:3", "two"));
    assert_eq!(revisions(&early), [1, 2, 7], "before the conversion, the next number is free in both countings");
    cluster.pass(3600);
    assert_eq!([Kind::Apply, Kind::Target].map(|kind| count(&cluster, kind)), [0, 0]);
    cluster.apply(&file(&["b"], "x:3", "two"));
    assert_eq!(revisions(&cluster), [1, 2, 3]);
}

#[test]
fn an_apply_that_was_not_stored_completely_changes_nothing() {
    let mut cluster = Cluster::new();
    store(&mut cluster, &file(&["a"], "x:1", "one"), ApplyStage::Storing);
    assert_eq!(cluster.plan(), []);
    cluster.pass(60);
    assert_eq!(cluster.failures(), ["the apply was not stored completely"]);
    assert!(count(&cluster, Kind::Target) == 0 && cluster.state().networks().is_empty());
}

#[test]
fn documents_that_cannot_be_read_end_their_apply() {
    for kind in [Kind::Apply, Kind::Target] {
        let mut cluster = Cluster::new();
        store(&mut cluster, &file(&["a"], "x:1", "one"), ApplyStage::Running);
        let path = cluster.state().documents(&kind.prefix())[0].path.clone();
        cluster.put(&path, SecretData("{".into()));
        cluster.settle();
        assert!(cluster.failures()[0].contains("cannot be read") && count(&cluster, Kind::Target) == 0);
    }
}

#[test]
fn an_undo_that_an_earlier_leader_has_begun_is_finished() {
    let mut cluster = Cluster::new();
    cluster.apply("services: {a: {image: x, restart: always}}");
    let added = "b: {image: crashes, restart: 'no', ports: ['80:80']}";
    cluster.store(&cluster.request(&format!("services: {{a: {{image: y, restart: always}}, {added}}}")));
    cluster.world.stack_planners.clear();
    cluster.pass(1);
    while let Some(action) = cluster.plan().pop()
        && !matches!(StoredRelease::numbered(&*cluster.state(), STACK, 2).unwrap().release.state, State::Undoing(_))
    {
        cluster.execute(action).unwrap();
    }
    let record = ApplyRecord { stage: ApplyStage::Running, undoes: Some(2), ..ApplyRecord::default() };
    cluster.put(&Kind::Apply.path(STACK, "000000000003"), record.content());
    let mut cluster = cluster.under_new_leader();
    cluster.settle();
    assert_eq!((images(&cluster), count(&cluster, Kind::Apply)), (vec!["demo_a x".to_owned()], 0));
    assert_eq!(cluster.history().last().unwrap().status(), "failed, undone");
}

#[test]
fn an_earlier_manager_finds_a_record_of_each_release() {
    let mut cluster = Cluster::new();
    cluster.set_manager_version(16);
    let stages =
        |cluster: &Cluster| Vec::from_iter(Record::all(&*cluster.state(), STACK).iter().map(|one| one.apply.stage));
    let mut apply = cluster.prepare(&file(&["a"], "x:1", "one"));
    cluster.write(&mut apply, 1).unwrap();
    assert_eq!(stages(&cluster), [ApplyStage::Storing]);
    cluster.write(&mut apply, usize::MAX).unwrap();
    assert_eq!(stages(&cluster), [ApplyStage::Ended]);
}
