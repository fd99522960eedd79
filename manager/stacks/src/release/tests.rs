//! What a scenario cannot show. The verdicts and undos themselves are in `tests/scenarios/cases/undo`.

use std::time::Duration;

use skep_control::duties::{Outcome, Runs};
use skep_core::release::as_configs::ShownConfig;
use skep_operations::listeners::DeadRoute;
use skep_proto::model::document::Kind;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::release::Failure;
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{NodeId, ServiceMode};

use super::*;
use crate::testing::{Cluster, STACK};

/// It fails for good at its first crash, and is no one-off.
const CRASHES: &str = "{image: crashes, restart: 'no', ports: ['8080:80']}";

fn running(cluster: &Cluster) -> String {
    let show = |spec: &skep_proto::model::ServiceSpec| {
        format!("{}={}", &spec.annotations.name[5..], spec.task.containers[0].image)
    };
    cluster.services().iter().map(|service| show(&service.spec)).collect::<Vec<_>>().join(" ")
}

fn states(cluster: &Cluster) -> Vec<&'static str> {
    cluster.history().revisions.iter().map(|revision| revision.state.as_ref().unwrap().word()).collect()
}

fn failure(cluster: &Cluster) -> Failure {
    StoredRelease::all(&cluster.state(), STACK).pop().unwrap().release.state.failure().unwrap().clone()
}

#[test]
fn failures_displace_neither_the_last_good_revision_nor_its_verdict() {
    let mut cluster = Cluster::new();
    cluster.apply("services: {web: {image: 'x:1'}}");
    for tag in 2..24 {
        cluster.apply(&format!("services: {{web: {{image: 'x:{tag}', restart: always}}, worker: {CRASHES}}}"));
    }
    cluster.pass(4000);
    let states = states(&cluster);
    let state = cluster.state();
    assert_eq!((states[0], states.len(), StoredRelease::all(&state, STACK).len()), ("applied", 10, 10));
    assert!(StoredRelease::all(&state, STACK).iter().all(|one| one.release.replaced.is_none()));
}

#[test]
fn an_update_awaits_the_published_ports_that_accepted() {
    let spec = |ports: &str| {
        Cluster::new().request(&format!("services: {{a: {{image: x, ports: [{ports}]}}}}")).wanted.services["demo_a"]
            .clone()
    };
    let old = spec("'80:80', '443:443', '53:53/udp', '9:9'");
    let new = spec("'80:8000', '443:443', '53:53/udp', '1:1'");
    assert_eq!(ports::awaited(&old, &new, Some(&[9, 53, 80].into())), [8000]);
    assert_eq!(ports::awaited(&old, &new, None), [0; 0]);
    assert_eq!(ports::awaited_in_network(&old, &old, Some(&[80, 81].into())), [80]);
}

#[test]
fn a_route_to_a_closed_port_is_shown_with_the_open_one() {
    let note = |route: &str, open: &[u16]| {
        let request = Cluster::new().request(&format!("services: {{a: {{image: x, x-route: {route}}}}}"));
        let dead = DeadRoute::of(&request.wanted.services["demo_a"], open.iter().copied().collect());
        dead.map(|dead| format!("{dead}: {}", dead.corrections()))
    };
    assert_eq!(note("a.test", &[8080]).unwrap(), "a.test leads to port 80, where nothing listens: `-> 8080`");
    assert_eq!(note("a.test", &[]), None);
    assert_eq!(note("'a.test -> 8080'", &[8080, 9090]), None);
    assert_eq!(note("{host: a.test, redirect-to: 'https://b.test'}", &[8080]), None);
}

/// A failed release that has stopped a container of Compose with the image `db:1`.
fn failed_takeover(database: &str) -> Cluster {
    let mut cluster = Cluster::new();
    let name = "demo-db-1".into();
    let service = Some("db".into());
    let container =
        FoundContainer { name, service, image: "db:1".into(), is_running: true, ..FoundContainer::default() };
    cluster.takeover.0.insert(NodeId(1), vec![container]);
    let db = format!("{{image: '{database}', restart: always, volumes: ['data:/d']}}");
    let file = format!("services: {{db: {db}, web: {CRASHES}}}\nvolumes: {{data: }}");
    cluster.store(&cluster.request(&file));
    cluster.world.settle();
    let state = cluster.state();
    let now = cluster.world.now;
    let stops = |seconds| crate::takeover::due(&state, STACK, now.after(Duration::from_secs(seconds))).len();
    assert_eq!([0, 20].map(stops), [0, 1], "the leader repeats the stop");
    let first = crate::takeover::next_round(&state, STACK, now, Runs::default()).unwrap();
    assert!(first > now && first <= now.after(Duration::from_secs(15)));
    let sent = Runs::default().with(Outcome::Done(()), first);
    assert_eq!(crate::takeover::next_round(&state, STACK, first, sent), Some(first.after(Duration::from_secs(2))));
    cluster.settle();
    cluster
}

#[test]
fn a_failed_takeover_is_undone_once_the_containers_of_compose_run_again() {
    let mut cluster = failed_takeover("db:1");
    assert_eq!((&*running(&cluster), states(&cluster)), ("", vec!["failed, being undone"]));
    let mut silent = cluster.under_new_leader();
    silent.pass(200);
    assert_eq!(failure(&silent).undo.error.unwrap(), "demo-db-1 did not start: run `docker compose up`");
    assert!(crate::takeover::due(&silent.state(), STACK, silent.world.now).is_empty());

    let crate::takeover::AwaitedStart { stack, key } =
        crate::takeover::due(&cluster.state(), STACK, cluster.world.now).remove(0).starts.unwrap();
    cluster.execute(crate::takeover::started(&cluster.state(), &stack, key).unwrap().into()).unwrap();
    assert!(crate::takeover::due(&cluster.state(), STACK, cluster.world.now).is_empty());
    cluster.pass(1);
    assert_eq!(states(&cluster), ["failed, undone"]);
}

#[test]
fn compose_does_not_get_data_back_that_a_newer_version_has_opened() {
    let cluster = failed_takeover("db:2");
    let stopped: String = failure(&cluster).undo.stopped.into_iter().collect();
    assert_eq!((&*running(&cluster), &*stopped), ("db=db:2 web=crashes", "demo-db-1"));
}

/// A file whose specs do not get smaller when they are packed: 20 services with `bytes` of noise each.
fn large(tag: u64, bytes: usize, rest: &str) -> String {
    let mut noise = vec![0; bytes];
    let mut random = <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(tag);
    let mut service = |n| {
        rand::Rng::fill_bytes(&mut random, &mut noise);
        format!("s{n}: {{image: 'x:{tag}', restart: always, labels: {{noise: 'x{}'}}}}, ", hex::encode(&noise))
    };
    format!("services: {{{}{rest}}}", (0..20).map(&mut service).collect::<String>())
}

fn parts(cluster: &Cluster) -> Vec<String> {
    let all = cluster.state().documents(&Kind::ReleasePart.prefix());
    all.iter().map(|part| part.name().trim_start_matches('0').to_owned()).collect()
}

#[test]
fn a_release_is_one_document_that_no_api_returns_whole() {
    let mut cluster = Cluster::new();
    cluster.apply("services: {web: {image: 'x:1'}}");
    cluster.store(&cluster.request("services: {web: {image: 'x:2'}}"));
    let state = cluster.state();
    assert_eq!((state.configs(), state.documents(&Kind::ReleasePart.prefix())), (vec![], vec![]));
    let release = StoredRelease::all(&state, STACK).pop().unwrap().release;
    assert!(release.specs.is_some() && release.replaced.is_some());
    let shown = serde_json::json!(release);
    assert_eq!((shown.get("specs"), shown.get("replaced")), (None, None));
}

#[test]
fn a_large_release_continues_in_parts_that_end_with_their_use() {
    let mut cluster = Cluster::new();
    cluster.apply(&large(1, 2000, ""));
    cluster.store(&cluster.request(&large(2, 50_000, &format!("worker: {CRASHES}"))));
    assert_eq!(parts(&cluster), ["1.specs.0", "2.replaced.0", "2.specs.0", "2.specs.1"]);
    cluster.settle();
    assert_eq!((states(&cluster), running(&cluster).matches("x:1").count()), (vec!["applied", "failed, undone"], 20));
    assert_eq!(parts(&cluster), ["1.specs.0", "2.specs.0", "2.specs.1"]);

    // As `docker stack rm` does, with the names that it has listed.
    let name = |one: &ShownConfig| one.config.spec.annotations.name.clone();
    let names: Vec<_> = ShownConfig::all(&cluster.state(), None).iter().map(name).collect();
    assert_eq!(names, ["demo.revision.1.1", "demo.revision.2.1", "demo.revision.2.2"]);
    for (listed, left) in names.iter().rev().zip([(1, 3), (1, 2), (0, 1)]) {
        let found = ShownConfig::find(&cluster.state(), listed).remove(0);
        assert_eq!(ShownConfig::find(&cluster.state(), &found.config.id.to_string())[0].config, found.config);
        cluster.execute(found.removal().into()).unwrap();
        assert_eq!((cluster.history().revisions.len(), cluster.history().next_number()), left, "{listed}");
    }
    assert_eq!(parts(&cluster), [""; 0]);
    cluster.pass(4000);
    assert_eq!(cluster.state().documents(&Kind::Release.prefix()), []);
}

#[test]
fn a_damaged_release_refuses_applies_until_it_is_removed() {
    let mut cluster = Cluster::new();
    cluster.apply(&large(1, 2000, ""));
    cluster.put(&Release::path(STACK, 1), SecretData("{".into()));
    let error = crate::revisions::history(&cluster.state(), STACK).unwrap_err().to_string();
    assert!(error.contains("releases.skep/demo/000000000001 is damaged"), "{error}");
    cluster.execute(Step::remove(&cluster.state().document(&Release::path(STACK, 1)).unwrap()).into()).unwrap();
    cluster.pass(1);
    assert_eq!((parts(&cluster).len(), cluster.history().next_number()), (0, 1));
}

#[test]
fn an_undo_repeats_no_step_although_the_cluster_keeps_a_part_of_the_present_spec() {
    let file = |tag, rest: &str| {
        format!(
            "services: {{web: {{image: x, restart: always, deploy: {{x-autoscale: {{min: 1, max: {tag}, requests: 10}}}}, x-route: a.test}}, {rest}}}"
        )
    };
    let mut cluster = Cluster::new();
    cluster.apply(&file(4, ""));
    cluster.store(&cluster.request(&file(5, &format!("worker: {CRASHES}"))));
    cluster.change_service("demo_web", |web| web.spec.mode = ServiceMode::Replicated { replicas: 3 });
    cluster.settle();
    assert_eq!(states(&cluster), ["applied", "failed, undone"]);
    assert!(cluster.service("demo_web").spec.annotations.labels.values().any(|value| value == "4"));
}

#[test]
fn an_undo_that_waits_for_a_refused_step_leaves_alone_what_it_has_restored() {
    let file =
        |port, rest: &str| format!("services: {{web: {{image: x, restart: always, ports: ['{port}:1']}}, {rest}}}");
    let mut cluster = Cluster::new();
    cluster.apply(&file(81, "old: {image: x, restart: always}"));
    cluster.store(&cluster.request(&file(82, &format!("worker: {CRASHES}"))));
    cluster.stack = "other";
    cluster.store(&cluster.request(&file(81, "")));
    cluster.stack = STACK;
    cluster.pass(1);
    cluster.pass(6);
    assert_eq!(states(&cluster), ["applied", "failed, being undone"]);
    cluster.remove_service("demo_old");
    cluster.pass(6);
    cluster.pass(60);
    assert!(failure(&cluster).undo.error.unwrap().contains("81"));
    assert_eq!(cluster.state().service_named("demo_old"), None);
}
