mod cluster;
mod old_forms;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_control::Documents;
use skep_core::release::as_configs::ShownConfig;
use skep_core::release::{Field, next_number};
use skep_core::stacks::Step;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::document::{DOCUMENT_BYTES, Kind, Stored};
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::release::{Cause, Part, Release, State, Written};

use self::cluster::{Cluster, STACK};
use self::old_forms::{Case, DAMAGED, Ending, configs, file, generate};
use super::undo_documents::UndoDocument;

const SEEDS: u64 = 200;

fn next(cluster: &Cluster) -> Vec<Step> {
    let state = cluster.state();
    super::next(&state, state.now())
}

/// Each leader is killed after some of its steps.
fn migrate(cluster: &Cluster, rng: &mut StdRng) {
    let before = cluster.state();
    for _ in 0..500 {
        let steps = next(cluster);
        if steps.is_empty() {
            let after = cluster.state();
            assert!(after.services() == before.services() && after.tasks() == before.tasks(), "a service has changed");
            return;
        }
        let executed = rng.random_range(1..=steps.len());
        for step in steps.into_iter().take(executed) {
            assert!(step.document_bytes() <= 2 << 20);
            cluster.execute(step);
        }
    }
    panic!("the migration does not converge");
}

#[tokio::test]
async fn each_generated_history_survives_a_migration_that_is_killed_again_and_again() {
    for seed in 0..SEEDS {
        let mut rng = StdRng::seed_from_u64(seed);
        let case = generate(&mut rng).await;
        println!("seed {seed}: {:?}", case.ending);
        migrate(&case.cluster, &mut rng);
        check_forms(&case);
        // Open releases continue, and are undone.
        case.cluster.settle();
        case.twin.settle();
        check_history(&case);
        check_rollbacks(&case).await;
        check_next_apply(&case).await;
    }
}

/// Removes a damaged release, as an admin does.
fn check_forms(case: &Case) {
    let state = case.cluster.state();
    for kind in [Kind::Apply, Kind::Target, Kind::Undo] {
        assert_eq!(state.documents(&kind.prefix()), []);
    }
    let configs: Vec<_> = state.configs().iter().map(|config| config.id).collect();
    assert_eq!(configs, case.mounted.as_slice());
    assert!(ShownConfig::all(&state, None).iter().all(|shown| Some(shown.config.id) != case.mounted));
    for one in case.cluster.releases() {
        assert!(one.release.number == one.release.revision && one.release.specs.is_some());
    }
    let mut damaged = state.documents(&Kind::Release.prefix());
    damaged.retain(|document| document.content.0 == DAMAGED.as_bytes());
    assert_eq!(damaged.len(), usize::from(case.has_damaged_release));
    for document in damaged {
        case.cluster.execute(Step::remove(&document));
    }
}

fn check_history(case: &Case) {
    let mut history = case.cluster.history();
    let expected = case.twin.history();
    if case.ending == Ending::Unfinished {
        let last = history.revisions.pop().unwrap();
        assert_eq!(last.number, expected.next_number());
        assert_eq!(last.state.unwrap().failure().unwrap().cause, Cause::Incomplete);
    } else {
        assert_eq!(history.left, expected.left);
        assert_eq!(case.cluster.images(), case.twin.images());
    }
    assert_eq!(history.revisions.len(), expected.revisions.len());
    let releases = case.cluster.releases();
    for (position, rewritten) in case.revisions.iter().enumerate() {
        let revision = &history.revisions[position];
        let original = &expected.revisions[position];
        assert_eq!(revision.number, rewritten.number);
        assert_eq!((&revision.at, &revision.summary), (&original.at, &original.summary));
        assert_eq!((revision.failed, &revision.wanted), (original.failed, &original.wanted));
        if rewritten.is_judged {
            assert_eq!(revision.status(), original.status());
            assert_eq!(releases[position].release.author, Some(format!("author of {}", revision.number)));
        } else {
            assert_eq!(revision.state, None);
        }
    }
}

async fn check_rollbacks(case: &Case) {
    let Some(oldest) = case.revisions.first() else { return };
    let cluster = case.cluster.fork();
    cluster.roll_back(Some(oldest.number)).await;
    assert_eq!(cluster.images(), ["demo_web x:1"]);
    if case.ending == Ending::Unfinished {
        let cluster = case.cluster.fork();
        cluster.roll_back(None).await;
        assert_eq!(cluster.images(), case.twin.images());
    }
}

async fn check_next_apply(case: &Case) {
    let number = case.cluster.history().next_number();
    assert!(next_number(&case.cluster.state(), STACK) <= number);
    let answer = case.cluster.store(&file(20, "", "")).await;
    assert_eq!(answer.plan.drift, [], "neither an undo nor an unfinished apply is a manual change");
    assert_eq!(answer.accepted.unwrap().revision, number);
    case.cluster.settle();
    assert_eq!(case.cluster.images(), ["demo_web x:20"]);
    assert_eq!(case.cluster.history().last().unwrap().status(), "applied");
    assert_eq!(next(&case.cluster), []);
}

/// A stack with one revision, which is in configs.
async fn with_one_old_revision() -> Cluster {
    let cluster = Cluster::new();
    cluster.store(&file(1, "", "")).await;
    cluster.settle();
    let one = cluster.releases().remove(0);
    cluster.execute(one.without_specs());
    cluster.execute(Step::CreateConfig(configs("1", &one.unpack(Field::Specs).unwrap()).remove(0)));
    cluster
}

#[tokio::test]
async fn docker_sees_the_same_config_afterwards() {
    let cluster = with_one_old_revision().await;
    let before = cluster.state().configs().remove(0);
    migrate(&cluster, &mut StdRng::seed_from_u64(0));
    assert_eq!(ShownConfig::all(&cluster.state(), None).remove(0).config, before);
}

#[tokio::test]
async fn a_mounted_config_does_not_bring_back_a_revision_that_was_removed() {
    let mut rng = StdRng::seed_from_u64(0);
    let case = loop {
        let case = generate(&mut rng).await;
        if case.mounted.is_some() {
            break case;
        }
    };
    let cluster = case.cluster;
    migrate(&cluster, &mut rng);
    for one in cluster.releases() {
        cluster.execute(Step::remove(&one.document));
    }
    cluster.execute(Step::RemoveService(cluster.state().service_named("reader").unwrap().id));
    cluster.settle();
    assert_eq!(next(&cluster), []);

    cluster.execute(Step::RemoveConfig(case.mounted.unwrap()));
    migrate(&cluster, &mut rng);
    assert_eq!(cluster.state().documents(&Kind::Setting.prefix()), []);
}

#[tokio::test]
async fn a_damaged_revision_still_refuses_applies_until_it_is_removed() {
    let cluster = with_one_old_revision().await;
    cluster.execute(Step::CreateConfig(configs("2", DAMAGED.as_bytes()).remove(0)));
    migrate(&cluster, &mut StdRng::seed_from_u64(0));
    let error = skep_stack::revisions::history(&cluster.state(), STACK).unwrap_err().to_string();
    assert!(error.ends_with("`skep config rm demo.revision.2.1` removes it"), "{error}");
    cluster.execute(ShownConfig::find(&cluster.state(), "demo.revision.2.1")[0].removal());
    assert_eq!(cluster.history().last_number(), 1);
}

#[tokio::test]
async fn a_release_at_the_limit_of_a_document_gets_its_specs() {
    let cluster = with_one_old_revision().await;
    let mut release = cluster.releases().remove(0).release;
    let room = DOCUMENT_BYTES - release.content().0.len();
    release.services.insert("s".repeat(room - 20), Part::Created);
    cluster.put(Release::path(STACK, 1), release.content());
    migrate(&cluster, &mut StdRng::seed_from_u64(0));
    assert_eq!(cluster.history().last().unwrap().state, Some(State::Succeeded));
}

#[tokio::test]
async fn a_later_retry_takes_the_place_of_the_release_that_has_the_specs() {
    let cluster = with_one_old_revision().await;
    cluster.store(&file(1, "", "")).await;
    let holder = cluster.releases().remove(0).release;
    let state = State::Superseded { by_revision: 2, was_serving: true };
    let retry = Release { number: 4, specs: None, replaced: None, state: state.clone(), ..holder };
    let written = Some(Written { at: cluster.state().now(), index: 1 });
    cluster.put(Release::path(STACK, 4), Release { written, ..retry }.content());
    migrate(&cluster, &mut StdRng::seed_from_u64(0));
    assert_eq!(cluster.releases().len(), 1);
    assert_eq!(cluster.history().last().unwrap().state, Some(state));
}

#[test]
fn configs_whose_labels_name_no_revision_are_left_alone() {
    let cluster = Cluster::new();
    for label in ["0", "last", "18446744073709551615"] {
        cluster.execute(Step::CreateConfig(configs(label, b"x").remove(0)));
    }
    let mut of_no_stack = configs("1", b"x").remove(0);
    of_no_stack.annotations.labels.insert(STACK_LABEL.into(), "a/b".into());
    cluster.execute(Step::CreateConfig(of_no_stack));
    assert_eq!(next(&cluster), []);
}

#[test]
fn the_stored_samples_of_old_documents_are_read_and_removed() {
    let cluster = Cluster::new();
    let samples = include_str!("../../../../../proto/testdata/documents/version-1.txt").lines();
    let kinds = [Kind::Apply, Kind::Target, Kind::Undo];
    for (path, content) in samples.filter_map(|line| line.split_once(' ')) {
        if kinds.iter().any(|kind| path.starts_with(&kind.prefix())) {
            cluster.put(path.to_owned(), SecretData(content.into()));
        }
    }
    let undone = cluster.state().documents(&Kind::Undo.prefix());
    assert!(!undone.is_empty() && undone.iter().all(|document| document.read::<UndoDocument>().is_ok()));
    migrate(&cluster, &mut StdRng::seed_from_u64(0));
    assert!(kinds.iter().all(|kind| cluster.state().documents(&kind.prefix()).is_empty()));
}
