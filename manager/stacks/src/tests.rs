mod admission;
mod environments;
mod extensions;
mod one_offs;
mod specs;
mod variables;

use serde_json::json;
use skep_core::stacks::Step;
use skep_proto::model::document::Kind;
use skep_proto::model::{ServiceMode, ServiceSpec};

use crate::StackError;
use crate::apply::admit::check;
use crate::apply::decide::plan;
use crate::release::{self, StoredRelease};
use crate::testing::{Cluster, STACK};

/// Services with one image, a config and a secret.
pub fn file(names: &[&str], image: &str, config: &str) -> String {
    let service = |name: &&str| format!("{name}: {{image: '{image}', configs: [conf], secrets: [key]}}");
    let services = names.iter().map(service).collect::<Vec<_>>().join(", ");
    format!(
        "services: {{{services}}}\nconfigs: {{conf: {{content: '{config}'}}}}\nsecrets: {{key: {{environment: KEY}}}}\n"
    )
}

pub fn images(cluster: &Cluster) -> Vec<String> {
    let image = |spec: &ServiceSpec| format!("{} {}", spec.annotations.name, spec.task.containers[0].image);
    cluster.services().iter().map(|service| image(&service.spec)).collect()
}

pub fn revisions(cluster: &Cluster) -> Vec<u64> {
    cluster.history().revisions.iter().map(|revision| revision.number).collect()
}

fn scale(cluster: &mut Cluster, name: &str, replicas: u64) {
    cluster.change_service(name, |own| own.spec.mode = ServiceMode::Replicated { replicas });
}

#[test]
fn an_apply_is_one_entry_of_the_log() {
    let mut cluster = Cluster::new();
    let text = file(&["a", "b"], "x:1", "one");
    let before = cluster.state().index();
    assert!(cluster.store(&cluster.request(&text)).text.ends_with("stack demo: 5 to create\n"));
    assert_eq!(cluster.state().index(), before + 1);
    assert_eq!(
        (images(&cluster), revisions(&cluster)),
        (vec!["demo_a x:1".to_owned(), "demo_b x:1".to_owned()], vec![1])
    );
    assert_eq!(cluster.service("demo_a").spec.task.containers[0].secrets[0].id, cluster.state().secrets()[0].id);
    cluster.settle();
    assert_eq!(cluster.apply(&text).text, "stack demo: no changes\n");
    assert_eq!(revisions(&cluster), [1]);
}

#[test]
fn of_two_applies_that_were_decided_together_one_is_written() {
    let mut cluster = Cluster::new();
    let mut applies = ["x:1", "x:2"].map(|image| cluster.prepare(&file(&["a"], image, "one")));
    let late = applies[1].next(&cluster.state(), usize::MAX).unwrap();
    assert!(cluster.write(&mut applies[0], usize::MAX).unwrap());
    assert!(cluster.execute(Step::Together(late.steps).into()).is_err());
    assert!(cluster.write(&mut applies[1], usize::MAX).is_err());
    assert_eq!(images(&cluster), ["demo_a x:1"]);
}

#[test]
fn a_release_has_the_number_of_its_revision() {
    let numbers = |cluster: &Cluster| {
        let all = StoredRelease::all(&cluster.state(), STACK).into_iter();
        all.map(|one| (one.release.number, one.release.revision)).collect::<Vec<_>>()
    };
    let mut cluster = Cluster::new();
    let bad = "services: {a: {image: crashes, restart: 'no', ports: ['80:80']}}";
    cluster.apply("services: {a: {image: x, restart: always}}");
    assert!(!cluster.apply(bad).accepted.unwrap().is_retry && cluster.apply(bad).accepted.unwrap().is_retry);
    cluster.roll_back(None);
    assert_eq!(numbers(&cluster), [(1, 1), (2, 2), (3, 3)]);
    cluster.remove_services();
    for config in skep_core::release::as_configs::ShownConfig::all(&cluster.state(), None) {
        cluster.execute(config.removal().into()).unwrap();
    }
    cluster.apply("services: {b: {image: x}}");
    assert_eq!(numbers(&cluster), [(1, 1)], "a stack that was removed begins anew");
}

#[test]
fn two_services_that_close_one_route_are_removed_together() {
    let route = "x-route: {host: a.test, path: /admin, group: g, allow: [192.0.2.0/24]}";
    let mut cluster = Cluster::new();
    let text = format!("services: {{a: {{image: x, {route}}}, b: {{image: x, {route}}}, c: {{image: x}}}}");
    assert_eq!(cluster.apply(&text).refusals, []);
    assert_eq!(cluster.apply("services: {c: {image: x}}").refusals, []);
    assert_eq!((images(&cluster).len(), cluster.state().documents(&Kind::ClosedRoute.prefix()).len()), (1, 1));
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
fn nothing_is_written_if_another_client_has_changed_a_service_meanwhile() {
    let mut cluster = Cluster::new();
    cluster.apply(&file(&["a", "b", "old"], "x:1", "one"));
    let text = file(&["a", "b"], "x:2", "one");
    let mut apply = cluster.prepare(&text);
    scale(&mut cluster, "demo_b", 7);
    let error = cluster.write(&mut apply, usize::MAX).unwrap_err().to_string();
    assert!(error.contains("demo_b: another client has changed it since the plan was made; nothing was changed"));
    assert_eq!(images(&cluster), ["demo_a x:1", "demo_b x:1", "demo_old x:1"]);
    assert_eq!(revisions(&cluster), [1]);
    cluster.apply(&text);
    assert_eq!(images(&cluster), ["demo_a x:2", "demo_b x:2"]);
    assert_eq!(cluster.service("demo_b").spec.mode, ServiceMode::Replicated { replicas: 7 });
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
        cluster.store(&cluster.request(&file(2)));
        let mut apply = cluster.prepare(&file(3));
        cluster.change_service("demo_a", |own| own.spec = first);
        assert_eq!(cluster.write(&mut apply, usize::MAX).is_ok(), action == "rollback");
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
    let mut apply = cluster.prepare(&file(2));
    scale(&mut cluster, "demo_a", 7);
    cluster.write(&mut apply, usize::MAX).unwrap();
    assert_eq!(images(&cluster), ["demo_a x:2"]);
}

#[test]
fn nothing_is_written_if_the_cluster_refuses_one_service() {
    let mut cluster = Cluster::new();
    let mut apply = cluster.prepare(&file(&["a", "b"], "x:1", "one"));
    cluster.world.add_service("demo_b", ServiceMode::Replicated { replicas: 0 }, |_| {});
    assert!(cluster.write(&mut apply, usize::MAX).unwrap_err().to_string().contains("service already exists"));
    assert!(cluster.services().len() == 1 && cluster.state().configs().is_empty());
}

#[test]
fn an_apply_that_is_larger_than_an_entry_of_the_log_takes_several() {
    let mut cluster = Cluster::new();
    let configs = (0..4).map(|n| format!("c{n}: {{content: '{n}'}}")).collect::<Vec<_>>().join(", ");
    let mut request =
        cluster.request(&format!("services: {{a: {{image: x, configs: [c0, c1, c2, c3]}}}}\nconfigs: {{{configs}}}"));
    request.contents.iter_mut().flatten().for_each(|content| content.data.0.resize(900 << 10, b'x'));
    let mut apply = crate::transactions::Transactions::of(cluster.decide(&request).apply.unwrap(), &cluster.state());
    assert!(!cluster.write(&mut apply, usize::MAX).unwrap());
    cluster.pass(59);
    assert!(release::is_changing(&cluster.state(), STACK) && cluster.services().is_empty());
    assert!(cluster.write(&mut apply, usize::MAX).unwrap());
    cluster.settle();
    assert_eq!(cluster.history().revisions[0].status(), "applied");
}

#[test]
fn a_large_apply_stops_when_its_stack_is_removed() {
    let mut cluster = Cluster::new();
    let mut apply = cluster.prepare(&file(&["a", "b"], "x:1", "one"));
    while cluster.services().is_empty() {
        cluster.write(&mut apply, 1).unwrap();
    }
    cluster.remove_services();
    let error = cluster.write(&mut apply, 1).unwrap_err().to_string();
    assert_eq!(error, "the service demo_a was removed during the apply, which stopped there");
}

#[test]
fn configs_go_with_the_last_revision_that_needs_them() {
    let mut cluster = Cluster::new();
    (1..=12).for_each(|n| drop(cluster.apply(&file(&["a"], "x:1", &n.to_string()))));
    assert_eq!(revisions(&cluster), (3..=12).collect::<Vec<_>>());
    assert_eq!(configs(&cluster), (3..=12).map(|n| format!("demo_conf-{n}")).collect::<Vec<_>>());
}

#[test]
fn files_that_were_read_before_the_last_revision_are_refused() {
    let mut cluster = Cluster::new();
    let early = cluster.request(&file(&["a"], "x:1", "one"));
    cluster.apply(&file(&["b"], "x:1", "one"));
    assert!(matches!(
        plan(&early, Default::default(), &Default::default(), &cluster.state()),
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

fn configs(cluster: &Cluster) -> Vec<String> {
    let mut all = cluster.state().configs();
    all.sort_by_key(|config| config.meta.version);
    all.iter().map(|config| config.spec.annotations.name.clone()).collect()
}

/// Revisions 1 and 2, and an apply that changes `a`, creates `added`, and does not reach `b`.
fn half_applied() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(&file(&["a", "b"], "x:1", "one"));
    cluster.apply(&file(&["a", "b"], "x:2", "one"));
    cluster.apply_until("demo_added", &file(&["a", "added", "b"], "x:3", "two"));
    assert_eq!(images(&cluster), ["demo_a x:3", "demo_added x:3", "demo_b x:2"]);
    assert_eq!(cluster.failures(), ["the manager that was writing the apply has stopped"]);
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
        assert_eq!(
            cluster.history().revisions.iter().map(|one| one.failed).collect::<Vec<_>>(),
            [false, false, true, false]
        );
    }
}

#[test]
fn an_apply_that_is_cancelled_after_any_step_can_be_undone_or_completed() {
    let good = file(&["a", "b", "old"], "x:1", "one");
    let bad = file(&["a", "b", "new"], "x:2", "two");
    let mut running = Cluster::new();
    running.apply(&good);
    let mut apply = running.prepare(&bad);
    while !running.write(&mut apply, 1).unwrap() {
        for (text, expected) in [
            (&good, ["demo_a x:1", "demo_b x:1", "demo_old x:1"]),
            (&bad, ["demo_a x:2", "demo_b x:2", "demo_new x:2"]),
        ] {
            let mut cluster = running.under_new_leader();
            cluster.execute(Step::Together(release::cancel(&cluster.state(), STACK)).into()).unwrap();
            assert!(apply.next(&cluster.state(), 1).is_err() && cluster.failures() == [crate::CANCELLED]);
            cluster.settle();
            assert_eq!(cluster.apply(text).plan.drift, []);
            assert_eq!(images(&cluster), expected);
        }
    }
}

#[test]
fn incomplete_applies_add_up_and_do_not_displace_the_good_revision() {
    let mut cluster = half_applied();
    (4..16).for_each(|tag| cluster.apply_until("demo_a", &file(&["a", "b"], &format!("x:{tag}"), "one")));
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
    cluster.apply_until("demo_a", &file(&["a", "b"], "x:1", "one"));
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
        limit.check_request(&request, &cluster.state()).map_err(|error| error.to_string())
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
        let request = cluster.request(&file(after));
        let version = cluster.service("demo_web").spec_version;
        let state = cluster.state();
        let replaced = crate::release::replaced::of_open_releases(&state, cluster.stack);
        let decision =
            skep_core::apply::decide(&request.proposal(), cluster.history(), &replaced, Default::default(), &state);
        let steps = decision.unwrap().plan.steps;
        let is_planned = steps.iter().any(|step| {
            matches!(step, skep_proto::model::stack::plan::PlanStep::ChangeService { replaces_tasks: true, .. })
        });
        cluster.run(request);
        let is_stored = cluster.service("demo_web").spec_version != version;
        assert_eq!([is_planned, is_stored], [is_replaced; 2], "{after}");
    }
}
