use skep_backend::release::as_configs::ShownConfig;
use skep_proto::labels::FAILED_LABEL;
use skep_proto::model::document::Kind;
use skep_proto::model::{Config, Version};

use super::*;
use crate::testing::{Cluster, STACK};
use crate::tests::images;

/// It fails for good at its first crash, and is no one-off.
const BAD: &str =
    "services: {web: {image: 'x:3', restart: always}, b: {image: crashes, restart: 'no', ports: ['80:80']}}";

fn good(tag: u64) -> String {
    format!("services: {{web: {{image: 'x:{tag}', restart: always}}}}")
}

/// Two good releases and one that was undone, as a manager of 0.5.0 needs them.
fn before_the_upgrade() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.set_manager_version(16);
    for text in [&good(1), &good(2), BAD] {
        cluster.apply(text);
    }
    assert_eq!((cluster.state().configs().len(), images(&cluster)), (3, vec!["demo_web x:2".to_owned()]));
    cluster
}

/// 0.5.0 counts each apply, and begins at 1 in a stack whose revisions are older.
fn renumber(cluster: &mut Cluster, numbers: [u64; 3]) {
    let all = StoredRelease::all(&*cluster.state(), STACK);
    for one in &all {
        cluster.execute(Step::remove(&one.document).into()).unwrap();
    }
    for (one, number) in all.into_iter().zip(numbers).filter(|(_, number)| *number > 0) {
        let mut release = Release { number, supersedes: [(number - 1, true)].into(), ..one.release };
        if let State::Undone(failure) = &mut release.state {
            failure.undo.apply = Some(number + 1);
        }
        cluster.put(&Release::path(STACK, number), release.content());
    }
}

fn history(cluster: &Cluster) -> String {
    let history = cluster.history();
    format!("{:?} {:?}", Vec::from_iter(history.revisions.iter().map(|one| (one.number, one.status()))), history.left)
}

/// As Docker's API lists them.
fn configs(cluster: &Cluster) -> Vec<Config> {
    let shown = ShownConfig::all(&*cluster.state(), None).into_iter().map(|one| one.config);
    let mut all = Vec::from_iter(cluster.state().configs().into_iter().chain(shown).map(|one| (*one).clone()));
    all.sort_by_key(|one| one.id);
    all
}

fn upgrade(cluster: &mut Cluster) {
    cluster.set_manager_version(17);
    cluster.pass(QUIET.as_secs());
}

#[test]
fn a_history_is_converted_once_and_looks_as_before() {
    // 0 is a revision of 0.4.0, which has no release.
    for numbers in [[1, 2, 3], [2, 3, 7], [0, 1, 2], [0, 0, 1], [0, 1, 9]] {
        let mut cluster = before_the_upgrade();
        renumber(&mut cluster, numbers);
        cluster.pass(600);
        let before = (history(&cluster), configs(&cluster), cluster.state().tasks());
        assert_eq!(cluster.state().configs().len(), 3, "an earlier manager needs them");

        upgrade(&mut cluster);
        assert_eq!(cluster.state().configs(), []);
        assert_eq!((history(&cluster), configs(&cluster), cluster.state().tasks()), before, "{numbers:?}");
        let releases = StoredRelease::all(&*cluster.state(), STACK).into_iter().map(|one| one.release.number);
        assert!(releases.eq((1..).zip(numbers).filter(|(_, old)| *old > 0).map(|(new, _)| new)), "{numbers:?}");
        assert_eq!(cluster.plan(), []);

        let answer = cluster.apply(&good(4));
        assert_eq!((answer.plan.drift, answer.accepted.unwrap().revision), (vec![], 4), "an undo is no manual change");
        assert_eq!(cluster.history().last().unwrap().status(), "applied");
        cluster.roll_back(Some(1));
        assert_eq!(images(&cluster), ["demo_web x:1"]);
    }
}

#[test]
fn a_release_that_began_before_the_upgrade_is_undone_after_it() {
    let mut cluster = Cluster::new();
    cluster.set_manager_version(16);
    cluster.apply(&good(1));
    cluster.store(&cluster.request(BAD));
    assert_eq!(cluster.state().documents(&Kind::Undo.prefix()).len(), 1);
    cluster.set_manager_version(17);
    cluster.settle();
    assert_eq!(cluster.state().configs().len(), 2, "its client may still ask for the verdict");
    cluster.pass(QUIET.as_secs());
    assert_eq!(images(&cluster), ["demo_web x:1"]);
    assert_eq!((cluster.state().configs(), cluster.state().documents(&Kind::Undo.prefix())), (vec![], vec![]));
    assert_eq!(cluster.history().last().unwrap().status(), "failed, undone");
}

#[test]
fn an_apply_that_was_decided_before_the_conversion_loses_no_specs() {
    for numbers in [[1, 2, 3], [2, 3, 7], [0, 1, 2]] {
        let mut cluster = before_the_upgrade();
        renumber(&mut cluster, numbers);
        cluster.set_manager_version(17);
        let (mut retry, count) = (cluster.prepare(BAD), cluster.history().revisions.len());
        cluster.pass(QUIET.as_secs());
        assert_eq!(cluster.state().configs(), []);
        if let Err(error) = cluster.write(&mut retry, usize::MAX) {
            assert!(matches!(error, crate::StackError::Conflict(_)) && numbers != [1, 2, 3], "{error}");
            cluster.store(&cluster.request(BAD));
        }
        cluster.settle();
        cluster.pass(4000);
        let revisions = cluster.history().revisions;
        assert_eq!((revisions.len(), revisions[2].status()), (count, "failed, undone"), "{numbers:?}");
        let releases = StoredRelease::all(&*cluster.state(), STACK);
        assert!(releases.iter().all(|one| one.release.number == one.release.revision), "{numbers:?}");
    }
}

#[test]
fn the_revision_of_an_earlier_client_joins_the_history_and_can_be_marked() {
    let mut cluster = Cluster::new();
    cluster.apply(&good(1));
    let mut late = cluster.prepare(&good(2));
    let second = crate::Revision { number: 2, state: None, ..cluster.history().revisions.remove(0) };
    for change in configs::store(STACK, 2, &crate::revisions::pack(second)) {
        cluster.execute(change.step(&*cluster.state()).unwrap().unwrap().into()).unwrap();
    }
    assert!(matches!(cluster.write(&mut late, usize::MAX), Err(crate::StackError::Conflict(_))));
    cluster.pass(0);
    cluster.pass(QUIET.as_secs());
    assert_eq!((cluster.state().configs().len(), StoredRelease::all(&*cluster.state(), STACK).len()), (0, 1));

    let shown = ShownConfig::all(&*cluster.state(), None).remove(1);
    let mut labels = shown.config.spec.annotations.labels.clone();
    labels.insert(FAILED_LABEL.into(), "true".into());
    cluster.execute(shown.with_labels(&labels).into()).unwrap();
    let marked = ShownConfig::all(&*cluster.state(), None).remove(1).config;
    assert_eq!(
        (&marked.spec.annotations.labels, marked.meta.version),
        (&labels, Version(shown.config.meta.version.0 + 1))
    );
    assert!(history(&cluster).starts_with(r#"[(1, "applied"), (2, "failed")]"#));
}
