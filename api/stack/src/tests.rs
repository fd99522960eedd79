use serde_json::json;
use skep_backend::stacks::Step;
use skep_proto::model::document::Kind;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{ServiceMode, ServiceSpec};

use crate::StackError;
use crate::decide::{check, decide};
use crate::record::{Stage, all_targets};
use crate::testing::{Cluster, STACK};

/// Services with one image, a config and a secret.
fn file(names: &[&str], image: &str, config: &str) -> String {
    let service = |name: &&str| format!("{name}: {{image: '{image}', configs: [conf], secrets: [key]}}");
    let services = names.iter().map(service).collect::<Vec<_>>().join(", ");
    format!(
        "services: {{{services}}}\nconfigs: {{conf: {{content: '{config}'}}}}\nsecrets: {{key: {{environment: KEY}}}}\n"
    )
}

fn images(cluster: &Cluster) -> Vec<String> {
    let image = |spec: &ServiceSpec| format!("{} {}", spec.annotations.name, spec.task.containers[0].image);
    cluster.services().iter().map(|service| image(&service.spec)).collect()
}

fn revisions(cluster: &Cluster) -> Vec<u64> {
    cluster.history().revisions.iter().map(|revision| revision.number).collect()
}

fn scale(cluster: &mut Cluster, name: &str, replicas: u64) {
    cluster.change_service(name, |own| own.spec.mode = ServiceMode::Replicated { replicas });
}

#[test]
fn an_apply_makes_its_objects_and_a_revision_and_keeps_no_target() {
    let mut cluster = Cluster::new();
    let text = file(&["a", "b"], "x:1", "one");
    assert!(cluster.apply(&text).text.ends_with("stack demo: 5 to create\n"));
    assert_eq!(
        (images(&cluster), revisions(&cluster)),
        (vec!["demo_a x:1".to_owned(), "demo_b x:1".to_owned()], vec![1])
    );
    assert_eq!(cluster.service("demo_a").spec.task.containers[0].secrets[0].id, cluster.state().secrets()[0].id);
    assert_eq!(records(&cluster), 1, "only its record is left");
    assert_eq!(cluster.apply(&text).text, "stack demo: no changes\n");
    assert_eq!(revisions(&cluster), [1]);
    cluster.pass(24 * 3600);
    assert_eq!(records(&cluster), 0);
}

#[test]
fn any_leader_continues_after_any_step_and_a_deposed_one_repeats_none() {
    let mut cluster = Cluster::new();
    cluster.apply(&file(&["a", "b"], "x:1", "one"));
    cluster.store(&file(&["b", "c"], "x:2", "two"), Stage::Running);
    while let Some(action) = cluster.plan().pop() {
        cluster.execute(action.clone()).unwrap();
        assert!(action.consumes.is_empty() || cluster.execute(action).is_err());
    }
    assert_eq!(
        (images(&cluster), revisions(&cluster)),
        (vec!["demo_b x:2".to_owned(), "demo_c x:2".to_owned()], vec![1, 2])
    );
}

#[test]
fn what_is_changed_or_removed_by_hand_afterwards_stays_so() {
    let mut cluster = Cluster::new();
    cluster.apply(&file(&["a", "b"], "x:1", "one"));
    scale(&mut cluster, "demo_a", 7);
    cluster.remove_service("demo_b");
    assert_eq!(cluster.plan(), []);
}

#[test]
fn a_service_that_another_client_changes_meanwhile_fails_alone() {
    let mut cluster = Cluster::new();
    cluster.apply(&file(&["a", "b", "old"], "x:1", "one"));
    let text = file(&["a", "b"], "x:2", "one");
    cluster.store(&text, Stage::Running);
    scale(&mut cluster, "demo_a", 7);
    cluster.settle();
    assert_eq!(images(&cluster), ["demo_a x:1", "demo_b x:2", "demo_old x:1"], "nothing is removed after a failure");
    let failure = "changing the service demo_a: another client has changed it since the plan was made";
    assert_eq!((cluster.last().record.failures, revisions(&cluster)), (vec![failure.to_owned()], vec![1]));
    cluster.apply(&text);
    assert_eq!(images(&cluster), ["demo_a x:2", "demo_b x:2"]);
    assert_eq!(cluster.service("demo_a").spec.mode, ServiceMode::Replicated { replicas: 7 });
}

#[test]
fn an_automatic_rollback_is_not_the_change_of_another_client() {
    for (action, image) in [("rollback", "demo_a x:3"), ("pause", "demo_a x:1")] {
        let file = |tag| {
            format!("services: {{a: {{image: 'x:{tag}', deploy: {{update_config: {{failure_action: {action}}}}}}}}}")
        };
        let mut cluster = Cluster::new();
        cluster.apply(&file(1));
        let first = cluster.service("demo_a").spec.clone();
        cluster.store(&file(2), Stage::Running);
        cluster.world.settle_stacks();
        cluster.store(&file(3), Stage::Running);
        cluster.change_service("demo_a", |own| own.spec = first);
        cluster.world.settle_stacks();
        assert_eq!(images(&cluster), [image]);
    }
}

#[test]
fn autoscaling_is_not_the_change_of_another_client() {
    let file = |tag| {
        format!(
            "services: {{a: {{image: 'x:{tag}', x-route: a.test, deploy: {{x-autoscale: {{max: 9, requests: 5}}}}}}}}"
        )
    };
    let mut cluster = Cluster::new();
    cluster.apply(&file(1));
    cluster.store(&file(2), Stage::Running);
    scale(&mut cluster, "demo_a", 7);
    cluster.settle();
    assert_eq!(images(&cluster), ["demo_a x:2"]);
}

#[test]
fn a_service_that_the_cluster_refuses_fails_alone() {
    let mut cluster = Cluster::new();
    cluster.apply_without("demo_a", &file(&["a", "b"], "x:1", "one"));
    assert_eq!(images(&cluster), ["demo_b x:1"]);
    let failure = "creating the service demo_a: name conflicts with an existing object: service already exists";
    assert_eq!(cluster.last().record.failures, [failure]);
    assert!(all_targets(&*cluster.state(), STACK).is_empty() && revisions(&cluster).is_empty());
}

#[test]
fn an_apply_stops_when_its_stack_is_removed() {
    let mut cluster = Cluster::new();
    cluster.store(&file(&["a", "b"], "x:1", "one"), Stage::Running);
    while cluster.services().is_empty() {
        cluster.execute(cluster.plan().remove(0)).unwrap();
    }
    cluster.remove_services();
    cluster.settle();
    assert!(cluster.services().is_empty() && revisions(&cluster).is_empty());
    assert_eq!(
        cluster.last().record.failures,
        ["the service demo_a was removed during the apply, which stopped there"]
    );
}

#[test]
fn an_apply_that_was_not_stored_completely_changes_nothing() {
    let mut cluster = Cluster::new();
    cluster.store(&file(&["a"], "x:1", "one"), Stage::Storing);
    assert_eq!(cluster.plan(), []);
    cluster.pass(60);
    assert!(
        !cluster.last().is_open()
            && all_targets(&*cluster.state(), STACK).is_empty()
            && cluster.state().networks().is_empty()
    );
    assert_eq!(cluster.last().record.failures, ["the apply was not stored completely; nothing was changed"]);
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
        let mut cluster = Cluster::new();
        cluster.store(&file(&["a"], "x:1", "one"), Stage::Running);
        let path = cluster.state().documents(prefix)[0].path.clone();
        cluster.put(&path, SecretData("{".into()));
        cluster.settle();
        assert!(cluster.last().record.failures[0].contains("cannot be read") && records(&cluster) == 1);
    }
}

#[test]
fn configs_go_with_the_last_revision_that_needs_them() {
    let mut cluster = Cluster::new();
    (1..=12).for_each(|n| drop(cluster.apply(&file(&["a"], "x:1", &n.to_string()))));
    assert_eq!(revisions(&cluster), Vec::from_iter(3..=12));
    let files: Vec<String> = configs(&cluster).into_iter().filter(|name| !name.contains(".revision.")).collect();
    assert_eq!(files, (3..=12).map(|n| format!("demo_conf-{n}")).collect::<Vec<_>>());
    assert_eq!(records(&cluster), 5, "the records of the last applies");
}

#[test]
fn files_that_were_read_before_the_last_revision_are_refused() {
    let mut cluster = Cluster::new();
    let early = cluster.request(&file(&["a"], "x:1", "one"));
    cluster.apply(&file(&["b"], "x:1", "one"));
    assert!(matches!(
        decide(&early, Default::default(), &*cluster.state(), cluster.world.now),
        Err(StackError::Conflict(_))
    ));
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
        let mut sent = json!(Cluster::new().request(&file(&["a"], "x:1", "one")));
        sent["wanted"]["services"]["demo_a"] = spec.clone();
        assert!(!serde_json::from_value(sent).is_ok_and(|request| check(&request).is_ok()), "{spec}");
    }
}

/// The number of records and targets.
fn records(cluster: &Cluster) -> usize {
    [Kind::Apply, Kind::Target].iter().map(|kind| cluster.state().documents(&kind.prefix()).len()).sum()
}

fn configs(cluster: &Cluster) -> Vec<String> {
    let mut all = cluster.state().configs();
    all.sort_by_key(|config| config.meta.version);
    all.iter().map(|config| config.spec.annotations.name.clone()).collect()
}

/// Revisions 1 and 2, and an apply that changes `a`, creates `extra`, and fails at `b`.
fn half_applied() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(&file(&["a", "b"], "x:1", "one"));
    cluster.apply(&file(&["a", "b"], "x:2", "one"));
    cluster.apply_without("demo_b", &file(&["a", "b", "extra"], "x:3", "two"));
    assert_eq!(images(&cluster), ["demo_a x:3", "demo_b x:2", "demo_extra x:3"]);
    cluster
}

#[test]
fn an_incomplete_apply_is_undone_by_the_earlier_files_and_by_a_rollback() {
    let ways: [fn(&mut Cluster) -> crate::Answer; 3] = [
        |cluster| cluster.apply(&file(&["a", "b"], "x:2", "one")),
        |cluster| cluster.roll_back(Some(2)),
        |cluster| cluster.roll_back(None),
    ];
    for undo in ways {
        let mut cluster = half_applied();
        scale(&mut cluster, "demo_a", 7);
        undo(&mut cluster);
        assert_eq!(images(&cluster), ["demo_a x:2", "demo_b x:2"]);
        assert_eq!(cluster.service("demo_a").spec.mode, ServiceMode::Replicated { replicas: 7 }, "changed by hand");
        assert_eq!(configs(&cluster), ["demo_conf", "demo.revision.1.1", "demo.revision.2.1", "demo.revision.3.1"]);
    }
}

#[test]
fn an_apply_that_is_cancelled_after_any_step_can_be_undone_or_completed() {
    let (good, bad) = (file(&["a", "b", "old"], "x:1", "one"), file(&["a", "b", "new"], "x:2", "two"));
    let mut running = Cluster::new();
    running.apply(&good);
    running.store(&bad, Stage::Running);
    while let Some(action) = running.plan().pop() {
        for (text, expected) in [
            (&good, ["demo_a x:1", "demo_b x:1", "demo_old x:1"]),
            (&bad, ["demo_a x:2", "demo_b x:2", "demo_new x:2"]),
        ] {
            let mut cluster = running.under_new_leader();
            cluster.execute(Step::Put(cluster.last().end(None)).into()).unwrap();
            cluster.settle();
            assert_eq!(cluster.apply(text).plan.drift, []);
            assert_eq!(images(&cluster), expected);
            assert_eq!(cluster.history().attempt_configs().count(), 0);
        }
        running.execute(action).unwrap();
    }
}

#[test]
fn incomplete_applies_add_up_and_displace_no_revision() {
    let mut cluster = half_applied();
    (0..12).for_each(|_| cluster.apply_without("demo_a", &file(&["a", "b"], "x:2", "one")));
    assert_eq!((revisions(&cluster), cluster.history().attempt_configs().count()), (vec![1, 2], 1));
    cluster.roll_back(None);
    assert_eq!(images(&cluster), ["demo_a x:2", "demo_b x:2"]);
}

#[test]
fn an_incomplete_apply_is_remembered_while_other_files_are_applied() {
    let mut cluster = half_applied();
    cluster.run(cluster.request_of("other.yml", "services: {z: {image: 'z:1'}}"));
    cluster.apply(&file(&["a", "b"], "x:2", "one"));
    assert_eq!(images(&cluster), ["demo_a x:2", "demo_b x:2", "demo_z z:1"]);
    assert!(cluster.history().last().unwrap().wanted.unsettled.is_empty());
}

#[test]
fn what_an_incomplete_first_apply_created_belongs_to_its_files() {
    let mut cluster = Cluster::new();
    cluster.apply_without("demo_a", &file(&["a", "b"], "x:1", "one"));
    cluster.apply(&file(&["c"], "x:1", "one"));
    assert_eq!(images(&cluster), ["demo_c x:1"]);
}

#[test]
fn a_name_that_a_revision_refers_to_gets_no_other_content() {
    let mut cluster = Cluster::new();
    for content in ["one", "two", "one"] {
        cluster.apply(&file(&["a"], "x:1", content));
    }
    let second =
        cluster.state().configs().into_iter().find(|config| config.spec.annotations.name == "demo_conf-2").unwrap();
    cluster.execute(Step::RemoveConfig(second.id).into()).unwrap();
    assert!(cluster.apply(&file(&["a"], "x:1", "three")).text.starts_with("+ create config demo_conf-3\n"));
    assert!(cluster.roll_back(Some(2)).refusals[0].message.starts_with("the config demo_conf-2 must exist"));
}

#[test]
fn a_limited_token_sets_the_labels_that_the_table_allows() {
    let mut cluster = Cluster::new();
    cluster.apply("services: {shop: {image: x, x-route: a.test}}");
    cluster.change_service("demo_shop", |own| {
        _ = own.spec.annotations.labels.insert(skep_proto::labels::STACK_LABEL.into(), "other".into())
    });
    let check = |key: &str, value: &str| {
        let mut request = cluster.request("services: {web: {image: x}}");
        request
            .wanted
            .services
            .values_mut()
            .for_each(|spec| _ = spec.annotations.labels.insert(key.into(), value.into()));
        let limit = crate::StackLimit::of_token([STACK.to_owned()]);
        limit.check_request(&request, &*cluster.state()).map_err(|error| error.to_string())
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

#[test]
fn the_plan_and_the_store_agree_on_whether_tasks_are_replaced() {
    let job = "deploy: {mode: replicated-job}";
    for (before, after, is_replaced) in [
        ("ports: ['80:80']", "ports: ['81:80']", false),
        ("ports: [{mode: host, published: 80, target: 80}]", "ports: [{mode: host, published: 81, target: 80}]", true),
        ("networks: {default: {aliases: [a]}}", "networks: {default: {aliases: [b]}}", false),
        ("restart: always, networks: [default]", "restart: always, networks: [default], x-route: a.test", false),
        ("restart: always, networks: [back]", "restart: always, networks: [back], x-route: a.test", true),
        ("deploy: {replicas: 1}", "deploy: {replicas: 1, labels: {a: b}}", false),
        (job, "deploy: {mode: replicated-job, labels: {a: b}}", true),
        ("user: a", "user: b", true),
    ] {
        let file =
            |keys: &str| format!("services: {{web: {{image: x, {keys}}}}}\nnetworks: {{back: {{internal: true}}}}");
        let mut cluster = Cluster::new();
        cluster.apply(&file(before));
        let (request, version) = (cluster.request(&file(after)), cluster.service("demo_web").spec_version);
        let observed = crate::observe::observe(&*cluster.state(), &request.wanted, &[], &cluster.history());
        let steps = skep_plan::plan(&request.wanted, &observed, request.how).steps;
        let is_planned =
            steps.iter().any(|step| matches!(step, skep_plan::Step::ChangeService { replaces_tasks: true, .. }));
        cluster.run(request);
        let is_stored = cluster.service("demo_web").spec_version != version;
        assert_eq!([is_planned, is_stored], [is_replaced; 2], "{after}");
    }
}
