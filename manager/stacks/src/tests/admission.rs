//! Plans and applies against the manager's real store.

use proptest::prelude::*;
use skep_core::world::World;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_proto::labels::{ALLOW_LABEL, DOCKER_SOCKET_LABEL};
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::wanted::checkout::Checkout;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Node, NodeRole};

use crate::apply::decide::{Decision, plan};
use crate::testing::Cluster;
use crate::{Answer, Request, StackLimit};

struct Store(Cluster);

impl Store {
    fn new() -> Self {
        Self::with(|_| {}, |_| {})
    }

    /// With the worker `a` and the manager `b`.
    fn with(worker: impl FnOnce(&mut Node), manager: impl FnOnce(&mut Node)) -> Self {
        let mut world = World::new();
        let [a, b] = ["a", "b"].map(|name| {
            world.add_node(name, |node| {
                node.description.cluster_version = CLUSTER_VERSION;
                node.description.engine_labels.insert(DOCKER_SOCKET_LABEL.into(), "false".into());
            })
        });
        world.update_node(a, worker);
        world.update_node(b, |node| {
            node.spec.role = NodeRole::Manager;
            node.manager = Some(ManagerMembership { raft_id: 1, address: "192.0.2.1:2377".parse().unwrap() });
            manager(node);
        });
        Self(Cluster::of(world))
    }

    /// `None` if the reader of files refuses the text.
    fn request(&self, stack: &str, text: &str) -> Option<Request> {
        let input = Input { name: "f.yml".into(), text: text.into(), directory: "/".into() };
        let options = Options { stack: Some(stack.into()), env_files: Some(Vec::new()), ..Options::default() };
        let read =
            skep_manifest::read(&[input], &options, &Isolated).inspect_err(|problems| println!("{problems}")).ok()?;
        let request =
            Request::of(&read, "test".into(), crate::revisions::history(&self.0.state(), stack).unwrap().last());
        Some(Request { how: How { force: false, prune: Prune::Owned }, ..request })
    }

    fn decide(&self, request: &Request) -> Decision {
        plan(request, Default::default(), &Default::default(), &self.0.state()).unwrap()
    }

    /// The store must take every plan that a dry run accepts.
    fn run(&mut self, request: Request) -> Answer {
        let tried = self.decide(&Request { dry_run: true, ..request.clone() }).answer;
        let answer = self.0.store(&request);
        assert_eq!((&tried.refusals, &tried.text), (&answer.refusals, &answer.text));
        self.0.world.settle();
        answer
    }

    /// Returns the plan.
    #[track_caller]
    fn apply(&mut self, stack: &str, text: &str) -> String {
        let answer = self.run(self.request(stack, text).unwrap());
        assert_eq!(answer.refusals, []);
        answer.text
    }

    #[track_caller]
    fn refuses(&mut self, text: &str, part: &str) {
        let refusals = self.run(self.request("demo", text).unwrap()).refusals;
        assert!(!refusals.is_empty() && refusals.iter().all(|one| one.message.contains(part)), "{part}: {refusals:?}");
    }
}

/// Each service has a name and further keys.
fn file(services: &[(&str, &str)]) -> String {
    let services: Vec<_> = services.iter().map(|(name, keys)| format!("{name}: {{image: x, {keys}}}")).collect();
    format!("services: {{{}}}\n", services.join(", "))
}

const NETWORK: &str = "networks: {n: {ipam: {config: [{subnet: 10.0.0.0/24}]}}}";
const GUARDED: &str = "x-route: {host: a.test, path: /admin, allow: 192.0.2.1}";
const CLAIMS: [&str; 9] = [
    "ports: ['1:1']",
    GUARDED,
    "networks: {n: {ipv4_address: 10.0.0.9}}",
    "ports: ['80:1']",
    "x-route: a.test",
    "ports: ['2:1'], x-route: b.test",
    "ports: ['127.0.0.1:1:1']",
    "ports: [{published: 2, target: 1, mode: host}]",
    "",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_dry_run_and_the_apply_agree(
        releases in prop::collection::vec(
            (prop::bool::weighted(0.8), any::<bool>(), Just(CLAIMS).prop_shuffle(), 0..3usize),
            2..6,
        ),
    ) {
        let mut store = Store::new();
        for (is_own, depends, claims, first) in releases {
            let names = &["a", "b", "c", "d", "e"][first..first + 3];
            let keys = if depends { format!("depends_on: [{}], {}", names[2], claims[0]) } else { claims[0].into() };
            let text = file(&[(names[0], &keys), (names[1], claims[1]), (names[2], claims[2])]) + NETWORK;
            if let Some(request) = store.request(if is_own { "demo" } else { "other" }, &text) {
                store.run(request);
            }
        }
    }
}

#[test]
fn a_removed_service_goes_first_only_if_another_needs_what_it_has() {
    for (old, new) in [(0, 0), (1, 1), (2, 2), (3, 4), (4, 3)] {
        let mut store = Store::new();
        store.apply("demo", &(file(&[("old", CLAIMS[old]), ("idle", "")]) + NETWORK));
        let plan = store.apply("demo", &(file(&[("new", CLAIMS[new])]) + NETWORK));
        assert!(["demo_old", "demo_new", "demo_idle"].map(|name| plan.find(name).unwrap()).is_sorted(), "{plan}");
    }
}

#[test]
fn ports_may_move_along_a_chain_but_not_in_a_cycle() {
    let text = |ports: [u16; 3]| {
        let [a, b, c] = ports.map(|port| format!("ports: ['{port}:80']"));
        file(&[("a", &a), ("b", &b), ("c", &c)])
    };
    let mut store = Store::new();
    store.apply("demo", &text([1, 2, 3]));
    store.refuses(&text([2, 3, 1]), "cannot exchange ports");
    store.apply("demo", &text([2, 3, 4]));
}

#[test]
fn the_plan_refuses_what_is_taken() {
    let mut store = Store::new();
    let taken = "configs: {c: {name: taken, content: x}}\nnetworks: {n: {name: taken}}";
    store.apply("other", &(file(&[("a", "ports: ['1:1'], x-route: a.test, configs: [c], networks: [n]")]) + taken));
    for (keys, declared, part) in [
        ("ports: ['1:1']", "", "in use by service 'other_a'"),
        ("ports: ['80:80']", "", "cannot both have port 80"),
        ("ports: ['2377:1']", "", "its managers"),
        ("x-route: a.test", "", "belongs to service other_a"),
        ("configs: [c]", "configs: {c: {name: taken, content: y}}", "does not belong to this stack"),
        ("configs: [c]", "configs: {c: {name: demo.revision.1.1, content: y}}", "is reserved"),
        ("networks: [n]", "networks: {n: {name: taken}}", "does not belong to this stack"),
        ("networks: [n]", NETWORK, "overlaps 10.0.0.0/24 of network taken"),
    ] {
        store.refuses(&(file(&[("a", keys)]) + declared), part);
    }
}

#[test]
fn forward_auth_needs_an_answer_by_the_end_of_the_release() {
    let mut store = Store::new();
    let app = ("app", "x-route: {host: a.test, forward-auth: 'http://sso/check'}");
    store.refuses(&file(&[app, ("sso", "")]), "forward-auth needs a route of the service demo_sso");
    store.apply("demo", &file(&[app, ("sso", "x-route: sso.test")]));
}

#[test]
fn a_token_takes_neither_a_closed_path_nor_a_host_from_a_route_for_all() {
    let mut store = Store::new();
    let is_allowed = |store: &Store, host: &str| {
        let request = store.request("demo", &file(&[("web", &format!("x-route: {host}"))])).unwrap();
        StackLimit::of_token(["demo".to_owned()]).check_request(&request, &store.0.state()).is_ok()
    };
    store.apply("demo", &file(&[("web", "x-route: own.test")]));
    store.apply("other", &file(&[("admin", GUARDED)]));
    assert!(store.apply("other", &file(&[("web", "")])).contains("`skep route rm a.test/admin`"));
    assert_eq!(["a.test", "b.test"].map(|host| is_allowed(&store, host)), [false, true]);
    store.apply("other", &file(&[("web", "x-route: '*'")]));
    assert_eq!(["b.test", "own.test"].map(|host| is_allowed(&store, host)), [false, true]);
}

#[test]
fn a_token_takes_no_container_name_of_another_stack() {
    let mut store = Store::new();
    store.apply("demo", &file(&[("db", "container_name: own")]));
    store.apply("other", &file(&[("db", "container_name: taken")]));
    let is_allowed = |name: &str| {
        let request = store.request("demo", &file(&[("db", &format!("container_name: {name}"))])).unwrap();
        StackLimit::of_token(["demo".to_owned()]).check_request(&request, &store.0.state()).is_ok()
    };
    assert_eq!(["own", "free", "taken"].map(is_allowed), [true, true, false]);
}

#[test]
fn pod_security_judges_what_an_apply_adds() {
    let mut store = Store::new();
    store.apply("demo", &file(&[("a", "cap_add: [NET_ADMIN]")]));
    let labelled = r#"{"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}"#;
    store.0.put("namespaces//demo", SecretData(labelled.into()));
    store.apply("demo", &file(&[("a", "cap_add: [NET_ADMIN], command: other")]));
    store.refuses(&file(&[("a", "network_mode: host")]), "host namespaces");
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: a, image: x}]}}";
    store.refuses(pod, "runAsNonRoot != true");
}

#[test]
fn one_command_allows_all_that_a_stack_needs() {
    let answer = |store: Store| {
        let text = file(&[("a", "volumes: ['/var/run/docker.sock:/s']"), ("b", "pid: host, devices: [/dev/x]")]);
        let mut request = store.request("demo", &text).unwrap();
        let services = request.wanted.services.keys().map(|name| (name.clone(), Default::default())).collect();
        request.wanted.checkout = Some(Checkout { services, ..Checkout::default() });
        store.decide(&request).answer
    };
    let refusals = answer(Store::new()).refusals;
    let command = "`skep node policy b --allow privileged,device,socket`";
    assert!(refusals.len() == 2 && refusals.iter().all(|one| one.message.ends_with(command)), "{refusals:?}");
    let allowed = answer(Store::with(
        |a| a.description.engine_labels.clear(),
        |b| _ = b.spec.annotations.labels.insert(ALLOW_LABEL.into(), "privileged,device".into()),
    ));
    assert_eq!(allowed.refusals, []);
    assert!(allowed.text.contains("the socket of a worker such as a"), "{}", allowed.text);
}
