//! No sequence of a token's applies alters what another stack serves, stores or has protected.

use proptest::prelude::*;
use proptest::sample::select;
use skep_core::ownership::conflicts;
use skep_proto::model::document::records::TokenRecord;
use skep_proto::model::document::{Kind as DocumentKind, Stored};
use skep_proto::model::role::Role;
use skep_proto::model::stack::policy::Policy;

use super::*;
use crate::testing::{Cluster, STACK};

/// Its names begin like those of the token's stack.
const NEIGHBOUR: &str = "{x-protect: {backup: never, failover: auto}, volumes: {admin_data: {}}, services: {
    admin_db: {image: x, volumes: ['admin_data:/d'], ports: ['30001:80']},
    web: {image: x, x-route: ['http://blog.test', 'http://*.apps.test']}}}";
const OWN: &str = "demo_admin";
const PROBES: [&str; 2] = ["blog.test", "a.apps.test"];

fn with_neighbour() -> Cluster {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.apply(NEIGHBOUR).refusals, []);
    cluster.stack = OWN;
    cluster
}

/// Applies the file if the token may. Returns the refusal.
fn apply(cluster: &mut Cluster, file: &str) -> String {
    let request = cluster.request(file);
    let limit = StackLimit::of_token([cluster.stack.to_owned()]);
    let checked = limit.check_request(&request, &cluster.state()).and_then(|()| {
        let changes = cluster.decide(&request).apply.map(|apply| apply.changes).unwrap_or_default();
        limit.check_changes(cluster.stack, &changes, &cluster.state())
    });
    checked.map(|()| drop(cluster.run(request))).err().map(|error| error.to_string()).unwrap_or_default()
}

#[derive(Debug, PartialEq)]
struct Neighbour {
    specs: Vec<ServiceSpec>,
    policy: Option<Policy>,
    /// The services that have its hosts, its port or its volume.
    users: Vec<String>,
}

fn effects(cluster: &Cluster) -> Neighbour {
    let reaches = |spec: &ServiceSpec| {
        let matches =
            |host: &str| PROBES.iter().any(|probe| host == *probe || host.starts_with('*') || host.is_empty());
        spec.routes().iter().any(|route| matches(&route.host))
            || spec.ports().any(|port| port.published == Some(30_001))
            || spec.mounts().any(|mount| mount.source == "demo_admin_data")
    };
    let specs: Vec<_> = cluster.services().iter().map(|service| service.spec.clone()).collect();
    let users = specs.iter().filter(|spec| reaches(spec)).map(|spec| spec.annotations.name.clone()).collect();
    Neighbour {
        specs: specs.into_iter().filter(|spec| spec.annotations.is_of(STACK)).collect(),
        policy: cluster.state().policy(STACK).unwrap(),
        users,
    }
}

fn file() -> impl Strategy<Value = String> {
    let keys = vec![
        "",
        "x-route: 'http://own.test'",
        "x-route: 'http://BLOG.test/login'",
        "x-route: 'http://a.apps.test'",
        "x-route: 'http://*'",
        "ports: ['30001:80']",
        "ports: ['30002:80']",
    ];
    let volumes = vec![
        "{}",
        "{name: demo_admin_own}",
        "{name: demo_admin_data}",
        "{name: demo_admin_data, external: true}",
        "{name: demo_admin_data, labels: {skep.standby: '0'}}",
    ];
    (select(vec!["db", "web"]), select(keys), select(vec!["data", "other"]), select(volumes)).prop_map(|(service, key, volume, settings)| {
        format!("{{services: {{{service}: {{image: x, volumes: ['{volume}:/v'], {key}}}}}, volumes: {{{volume}: {settings}}}}}")
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_token_alters_nothing_of_its_neighbour(files in prop::collection::vec(file(), 1..6), is_removed: bool) {
        let mut cluster = with_neighbour();
        if is_removed {
            cluster.remove_service("demo_admin_db");
            cluster.pass(60);
        }
        let before = effects(&cluster);
        prop_assert!(before.policy.as_ref().is_some_and(|policy| policy.is_on));
        for file in files.iter().filter(|file| !(is_removed && file.contains("30001"))) {
            apply(&mut cluster, file);
            prop_assert_eq!(&effects(&cluster), &before, "{}", file);
        }
    }
}

#[test]
fn a_token_has_its_own_volume_again_after_its_stack_was_removed() {
    let mut cluster = with_neighbour();
    let file = "{services: {my_db: {image: x, volumes: ['v:/v']}}, volumes: {v: {}}}";
    assert_eq!(apply(&mut cluster, file), "");
    cluster.remove_service("demo_admin_my_db");
    cluster.pass(60);
    assert_eq!(apply(&mut cluster, file), "");
}

#[test]
fn a_label_cannot_weaken_the_protection_that_an_admin_has_set() {
    let file = |policy: &str, labels: &str| {
        format!(
            "{{{policy} services: {{db: {{image: x, volumes: ['v:/v']}}}}, volumes: {{v: {{labels: {{{labels}}}}}}}}}"
        )
    };
    let mut cluster = Cluster::new();
    for labels in ["skep.standby: '1'", "skep.standby: '0'", ""] {
        assert_eq!(apply(&mut cluster, &file("", labels)), "", "without a policy");
    }
    cluster.apply(&file("x-protect: {backup: never},", ""));
    for weaker in
        ["standby: '0'", "standby.every: 1m", "failover: manual", "failover.max-loss: 9h", "consistency: live"]
    {
        let said = apply(&mut cluster, &file("", &format!("skep.{weaker}")));
        assert!(said.contains("weakens the protection of the volume demo_v"), "{weaker}: {said}");
    }
    for stronger in ["skep.standby: '2'", "skep.standby.every: 5s", "skep.backup: '@daily'", ""] {
        assert_eq!(apply(&mut cluster, &file("", stronger)), "");
    }
    cluster.apply(&file("", "skep.standby: '0'"));
    assert_eq!(apply(&mut cluster, &file("", "skep.standby: '0', a: b")), "", "an admin has applied it");
}

#[test]
fn a_shared_host_or_volume_is_a_conflict_once_a_stack_has_a_holder() {
    let mut cluster = with_neighbour();
    cluster
        .apply("{services: {a: {image: x, volumes: ['data:/v'], x-route: 'http://blog.test/a'}}, volumes: {data: {}}}");
    assert_eq!(conflicts(&cluster.state()), []);
    let token = TokenRecord {
        hash: String::new(),
        role: Role::Viewer,
        expires: None,
        is_developer: false,
        stacks: vec![OWN.into()],
    };
    cluster.put(&DocumentKind::Token.path("", "ci"), token.content());
    let [found] = &conflicts(&cluster.state())[..] else { panic!("one conflict") };
    assert_eq!((&*found.stack, &*found.what), (OWN, "the host blog.test, which the stack demo has too"));
    assert_eq!(
        skep_proto::model::stack::rights::flags(&found.rights),
        "--allow host:blog.test --allow volume:demo_admin_data"
    );
}
