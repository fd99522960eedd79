use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skep_backend::stacks::Step;
use skep_backend::state::ClusterState;
use skep_proto::model::ServiceMode;
use skep_proto::model::secret::SecretData;

use crate::StackError;
use crate::decide::{check, decide};
use crate::fake::{Fake, STACK};
use crate::record::{Stage, all_targets};

/// Services with one image, a config and a secret.
fn file(names: &[&str], image: &str, config: &str) -> String {
    let service = |name: &&str| format!("{name}: {{image: '{image}', configs: [conf], secrets: [key]}}");
    let services = names.iter().map(service).collect::<Vec<_>>().join(", ");
    format!(
        "services: {{{services}}}\nconfigs: {{conf: {{content: '{config}'}}}}\nsecrets: {{key: {{environment: KEY}}}}\n"
    )
}

fn images(fake: &Fake) -> Vec<String> {
    fake.services.iter().map(|(name, service)| format!("{name} {}", service.spec.task.containers[0].image)).collect()
}

fn revisions(fake: &Fake) -> Vec<u64> {
    fake.history().revisions.iter().map(|revision| revision.number).collect()
}

fn scale(fake: &mut Fake, name: &str, replicas: u64) {
    Arc::make_mut(fake.services.get_mut(name).unwrap()).spec.mode = ServiceMode::Replicated { replicas };
}

#[test]
fn an_apply_makes_its_objects_and_a_revision_and_keeps_no_target() {
    let mut fake = Fake::default();
    let text = file(&["a", "b"], "x:1", "one");
    assert!(fake.apply(&text).text.ends_with("stack demo: 5 to create\n"));
    assert_eq!((images(&fake), revisions(&fake)), (vec!["demo_a x:1".to_owned(), "demo_b x:1".to_owned()], vec![1]));
    assert_eq!(fake.services["demo_a"].spec.task.containers[0].secrets[0].id, fake.secrets()[0].id);
    assert_eq!(records(&fake), 1, "only its record is left");
    assert_eq!(fake.apply(&text).text, "stack demo: no changes\n");
    assert_eq!(revisions(&fake), [1]);
    fake.now = fake.now.after(Duration::from_secs(24 * 3600));
    fake.settle();
    assert_eq!(records(&fake), 0);
}

#[test]
fn any_leader_continues_after_any_step_and_a_deposed_one_repeats_none() {
    let mut fake = Fake::default();
    fake.apply(&file(&["a", "b"], "x:1", "one"));
    fake.store(&file(&["b", "c"], "x:2", "two"), Stage::Running);
    while let Some(action) = fake.plan().pop() {
        fake.execute(action.clone()).unwrap();
        assert!(action.consumes.is_empty() || fake.execute(action).is_err());
    }
    assert_eq!((images(&fake), revisions(&fake)), (vec!["demo_b x:2".to_owned(), "demo_c x:2".to_owned()], vec![1, 2]));
}

#[test]
fn what_is_changed_or_removed_by_hand_afterwards_stays_so() {
    let mut fake = Fake::default();
    fake.apply(&file(&["a", "b"], "x:1", "one"));
    scale(&mut fake, "demo_a", 7);
    fake.services.remove("demo_b");
    assert_eq!(fake.plan(), []);
}

#[test]
fn a_service_that_another_client_changes_meanwhile_fails_alone() {
    let mut fake = Fake::default();
    fake.apply(&file(&["a", "b", "old"], "x:1", "one"));
    let text = file(&["a", "b"], "x:2", "one");
    fake.store(&text, Stage::Running);
    scale(&mut fake, "demo_a", 7);
    fake.settle();
    assert_eq!(images(&fake), ["demo_a x:1", "demo_b x:2", "demo_old x:1"], "nothing is removed after a failure");
    let failure = "changing the service demo_a: another client has changed it since the plan was made";
    assert_eq!((fake.last().record.failures, revisions(&fake)), (vec![failure.to_owned()], vec![1]));
    fake.apply(&text);
    assert_eq!(images(&fake), ["demo_a x:2", "demo_b x:2"]);
    assert_eq!(fake.services["demo_a"].spec.mode, ServiceMode::Replicated { replicas: 7 });
}

#[test]
fn an_automatic_rollback_is_not_the_change_of_another_client() {
    for (action, image) in [("rollback", "demo_a x:3"), ("pause", "demo_a x:1")] {
        let file = |tag| {
            format!("services: {{a: {{image: 'x:{tag}', deploy: {{update_config: {{failure_action: {action}}}}}}}}}")
        };
        let mut fake = Fake::default();
        fake.apply(&file(1));
        let first = fake.services["demo_a"].spec.clone();
        fake.apply(&file(2));
        let previous = skep_proto::model::service::PreviousSpec { spec: first.clone(), spec_version: 0 };
        Arc::make_mut(fake.services.get_mut("demo_a").unwrap()).previous = Some(Box::new(previous));
        fake.store(&file(3), Stage::Running);
        Arc::make_mut(fake.services.get_mut("demo_a").unwrap()).spec = first;
        fake.settle();
        assert_eq!(images(&fake), [image]);
    }
}

#[test]
fn autoscaling_is_not_the_change_of_another_client() {
    let file = |tag| {
        format!(
            "services: {{a: {{image: 'x:{tag}', x-route: a.test, deploy: {{x-autoscale: {{max: 9, requests: 5}}}}}}}}"
        )
    };
    let mut fake = Fake::default();
    fake.apply(&file(1));
    fake.store(&file(2), Stage::Running);
    scale(&mut fake, "demo_a", 7);
    fake.settle();
    assert_eq!(images(&fake), ["demo_a x:2"]);
}

#[test]
fn a_service_that_the_cluster_refuses_fails_alone() {
    let mut fake = Fake::default();
    fake.refused = vec!["demo_a"];
    fake.apply(&file(&["a", "b"], "x:1", "one"));
    assert_eq!(images(&fake), ["demo_b x:1"]);
    assert_eq!(fake.last().record.failures, ["creating the service demo_a: no"]);
    assert!(all_targets(&fake, STACK).is_empty() && revisions(&fake).is_empty());
}

#[test]
fn an_apply_stops_when_its_stack_is_removed() {
    let mut fake = Fake::default();
    fake.store(&file(&["a", "b"], "x:1", "one"), Stage::Running);
    while fake.services.is_empty() {
        fake.execute(fake.plan().remove(0)).unwrap();
    }
    fake.services.clear();
    fake.settle();
    assert!(fake.services.is_empty() && revisions(&fake).is_empty());
    assert_eq!(fake.last().record.failures, ["the service demo_a was removed during the apply, which stopped there"]);
}

#[test]
fn an_apply_that_was_not_stored_completely_changes_nothing() {
    let mut fake = Fake::default();
    fake.store(&file(&["a"], "x:1", "one"), Stage::Storing);
    assert_eq!(fake.plan(), []);
    fake.now = fake.now.after(Duration::from_secs(60));
    fake.settle();
    assert!(!fake.last().is_open() && all_targets(&fake, STACK).is_empty() && fake.networks().is_empty());
    assert_eq!(fake.last().record.failures, ["the apply was not stored completely; nothing was changed"]);
}

#[test]
fn the_targets_of_the_last_release_are_read_and_written_alike() {
    use skep_proto::model::document::Stored;

    let lines = include_str!("../../../proto/testdata/documents/version-1.txt").lines();
    let mut described = Vec::new();
    for (path, content) in lines.filter(|line| line.starts_with("targets.")).filter_map(|line| line.split_once(' ')) {
        let document = skep_backend::stacks::Draft::new(None, path.into(), SecretData(content.into())).into_document();
        let target: crate::record::Target = document.read().unwrap();
        assert_eq!(String::from_utf8_lossy(&target.content().0), content);
        described.push(target.describe());
    }
    assert_eq!(described[1..3], ["creating the network site_default", "creating the service site_db"]);
}

#[test]
fn documents_that_cannot_be_read_end_their_apply() {
    for prefix in ["applies.skep/", "targets.skep/"] {
        let mut fake = Fake::default();
        fake.store(&file(&["a"], "x:1", "one"), Stage::Running);
        let path = fake.documents(prefix)[0].path.clone();
        Arc::make_mut(fake.documents.get_mut(&path).unwrap()).content = SecretData("{".into());
        fake.settle();
        assert!(fake.last().record.failures[0].contains("cannot be read") && records(&fake) == 1);
    }
}

#[test]
fn configs_go_with_the_last_revision_that_needs_them() {
    let mut fake = Fake::default();
    (1..=12).for_each(|n| drop(fake.apply(&file(&["a"], "x:1", &n.to_string()))));
    assert_eq!(revisions(&fake), Vec::from_iter(3..=12));
    let names: Vec<String> = fake.configs().iter().map(|config| config.spec.annotations.name.clone()).collect();
    let files: Vec<String> = names.into_iter().filter(|name| !name.contains(".revision.")).collect();
    assert_eq!(files, (3..=12).map(|n| format!("demo_conf-{n}")).collect::<Vec<_>>());
    assert_eq!(records(&fake), 5, "the records of the last applies");
}

#[test]
fn files_that_were_read_before_the_last_revision_are_refused() {
    let mut fake = Fake::default();
    let early = fake.request(&file(&["a"], "x:1", "one"));
    fake.apply(&file(&["b"], "x:1", "one"));
    assert!(matches!(decide(&early, Default::default(), &fake, fake.now), Err(StackError::Conflict(_))));
}

#[test]
fn specs_that_no_reader_of_files_makes_are_refused() {
    let specs = [
        json!(1),
        json!({"Name": "demo_a"}),
        json!({"Name": "other", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}}),
        json!({"Name": "demo_a", "TaskTemplate": {"ContainerSpec": {"Image": "x", "Secrets": [1]}}}),
    ];
    for spec in specs {
        let mut sent = json!(Fake::default().request(&file(&["a"], "x:1", "one")));
        sent["wanted"]["services"]["demo_a"] = spec.clone();
        assert!(!serde_json::from_value(sent).is_ok_and(|request| check(&request).is_ok()), "{spec}");
    }
}

/// The number of documents beside releases.
fn records(fake: &Fake) -> usize {
    fake.documents.len() - fake.documents("releases.skep/").len()
}

fn configs(fake: &Fake) -> Vec<String> {
    fake.configs().iter().map(|config| config.spec.annotations.name.clone()).collect()
}

/// Revisions 1 and 2, and an apply that changes `a`, creates `extra`, and fails at `b`.
fn half_applied() -> Fake {
    let mut fake = Fake::default();
    fake.apply(&file(&["a", "b"], "x:1", "one"));
    fake.apply(&file(&["a", "b"], "x:2", "one"));
    fake.refused = vec!["demo_b"];
    fake.apply(&file(&["a", "b", "extra"], "x:3", "two"));
    fake.refused.clear();
    assert_eq!(images(&fake), ["demo_a x:3", "demo_b x:2", "demo_extra x:3"]);
    fake
}

#[test]
fn an_incomplete_apply_is_undone_by_the_earlier_files_and_by_a_rollback() {
    let ways: [fn(&mut Fake) -> crate::Answer; 3] = [
        |fake| fake.apply(&file(&["a", "b"], "x:2", "one")),
        |fake| fake.roll_back(Some(2)),
        |fake| fake.roll_back(None),
    ];
    for undo in ways {
        let mut fake = half_applied();
        scale(&mut fake, "demo_a", 7);
        undo(&mut fake);
        assert_eq!(images(&fake), ["demo_a x:2", "demo_b x:2"]);
        assert_eq!(fake.services["demo_a"].spec.mode, ServiceMode::Replicated { replicas: 7 }, "changed by hand");
        assert_eq!(configs(&fake), ["demo_conf", "demo.revision.1.1", "demo.revision.2.1", "demo.revision.3.1"]);
    }
}

#[test]
fn an_apply_that_is_cancelled_after_any_step_can_be_undone_or_completed() {
    let (good, bad) = (file(&["a", "b", "old"], "x:1", "one"), file(&["a", "b", "new"], "x:2", "two"));
    let mut running = Fake::default();
    running.apply(&good);
    running.store(&bad, Stage::Running);
    while let Some(action) = running.plan().pop() {
        for (text, expected) in [
            (&good, ["demo_a x:1", "demo_b x:1", "demo_old x:1"]),
            (&bad, ["demo_a x:2", "demo_b x:2", "demo_new x:2"]),
        ] {
            let mut fake = running.clone();
            fake.execute(Step::Put(fake.last().end(None)).into()).unwrap();
            fake.settle();
            assert_eq!(fake.apply(text).plan.drift, []);
            assert_eq!(images(&fake), expected);
            assert_eq!(fake.history().attempt_configs().count(), 0);
        }
        running.execute(action).unwrap();
    }
}

#[test]
fn incomplete_applies_add_up_and_displace_no_revision() {
    let mut fake = half_applied();
    fake.refused = vec!["demo_a"];
    (0..12).for_each(|_| drop(fake.apply(&file(&["a", "b"], "x:2", "one"))));
    assert_eq!((revisions(&fake), fake.history().attempt_configs().count()), (vec![1, 2], 1));
    fake.refused.clear();
    fake.roll_back(None);
    assert_eq!(images(&fake), ["demo_a x:2", "demo_b x:2"]);
}

#[test]
fn an_incomplete_apply_is_remembered_while_other_files_are_applied() {
    let mut fake = half_applied();
    fake.run(fake.request_of("other.yml", "services: {z: {image: 'z:1'}}"));
    fake.apply(&file(&["a", "b"], "x:2", "one"));
    assert_eq!(images(&fake), ["demo_a x:2", "demo_b x:2", "demo_z z:1"]);
    assert!(fake.history().last().unwrap().wanted.unsettled.is_empty());
}

#[test]
fn what_an_incomplete_first_apply_created_belongs_to_its_files() {
    let mut fake = Fake::default();
    fake.refused = vec!["demo_a"];
    fake.apply(&file(&["a", "b"], "x:1", "one"));
    fake.apply(&file(&["c"], "x:1", "one"));
    assert_eq!(images(&fake), ["demo_c x:1"]);
}

#[test]
fn a_name_that_a_revision_refers_to_gets_no_other_content() {
    let mut fake = Fake::default();
    for content in ["one", "two", "one"] {
        fake.apply(&file(&["a"], "x:1", content));
    }
    let second = fake.configs().into_iter().find(|config| config.spec.annotations.name == "demo_conf-2").unwrap();
    fake.execute(Step::RemoveConfig(second.id).into()).unwrap();
    assert!(fake.apply(&file(&["a"], "x:1", "three")).text.starts_with("+ create config demo_conf-3\n"));
    assert!(fake.roll_back(Some(2)).refusals[0].message.starts_with("the config demo_conf-2 must exist"));
}

#[test]
fn a_limited_token_sets_the_labels_that_the_table_allows() {
    let mut fake = Fake::default();
    fake.apply("services: {shop: {image: x, x-route: a.test}}");
    let other = &mut Arc::make_mut(fake.services.get_mut("demo_shop").unwrap()).spec.annotations.labels;
    other.insert(skep_proto::labels::STACK_LABEL.into(), "other".into());
    let check = |key: &str, value: &str| {
        let mut request = fake.request("services: {web: {image: x}}");
        request
            .wanted
            .services
            .values_mut()
            .for_each(|spec| _ = spec.annotations.labels.insert(key.into(), value.into()));
        let limit = crate::StackLimit::of_token([STACK.to_owned()]);
        limit.check_request(&request, &fake).map_err(|error| error.to_string())
    };
    for (key, value) in [("skep.route.old", "b.test"), ("skep.backup.dump", "x"), ("team", "a")] {
        assert_eq!(check(key, value), Ok(()));
    }
    for (key, value, part) in [
        ("skep.kubernetes", "x", "the label skep.kubernetes"),
        ("io.skep.partition", "99", "the label io.skep.partition"),
        ("skep.routes", "b.test", "did you mean skep.route?"),
        ("skep.route", "HTTPS://a.test/x", "which has a route of another stack"),
    ] {
        let error = check(key, value).unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}
