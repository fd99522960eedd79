//! What a scenario cannot show. The verdicts and undos themselves are in `tests/scenarios/cases/undo`.

use std::time::Duration;

use skep_operations::listeners::DeadRoute;
use skep_proto::model::NodeId;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::Failure;
use skep_proto::model::survey::FoundContainer;

use super::*;
use crate::testing::{Cluster, STACK};

/// It fails for good at its first crash, and is no one-off.
const CRASHES: &str = "{image: crashes, restart: 'no', ports: ['8080:80']}";

fn running(cluster: &Cluster) -> String {
    let show = |spec: &skep_proto::model::ServiceSpec| {
        format!("{}={}", &spec.annotations.name[5..], spec.task.containers[0].image)
    };
    Vec::from_iter(cluster.services().iter().map(|service| show(&service.spec))).join(" ")
}

fn states(cluster: &Cluster) -> Vec<&'static str> {
    cluster.history().revisions.iter().map(|revision| revision.state.as_ref().unwrap().word()).collect()
}

fn failure(cluster: &Cluster) -> Failure {
    StoredRelease::all(&*cluster.state(), STACK).pop().unwrap().release.state.failure().unwrap().clone()
}

#[test]
fn failures_displace_neither_the_last_good_revision_nor_its_verdict() {
    let mut cluster = Cluster::new();
    cluster.apply("services: {web: {image: 'x:1'}}");
    for tag in 2..24 {
        cluster.apply(&format!("services: {{web: {{image: 'x:{tag}', restart: always}}, worker: {CRASHES}}}"));
    }
    cluster.pass(4000);
    let (states, state) = (states(&cluster), cluster.state());
    assert_eq!((states[0], states.len(), StoredRelease::all(&*state, STACK).len()), ("applied", 10, 10));
    assert_eq!(state.documents(&Kind::Undo.prefix()), []);
}

#[test]
fn an_update_awaits_the_published_ports_that_accepted() {
    let spec = |ports: &str| {
        Cluster::new().request(&format!("services: {{a: {{image: x, ports: [{ports}]}}}}")).wanted.services["demo_a"]
            .clone()
    };
    let (old, new) = (spec("'80:80', '443:443', '53:53/udp', '9:9'"), spec("'80:8000', '443:443', '53:53/udp', '1:1'"));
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
    let (mut cluster, name, service) = (Cluster::new(), "demo-db-1".into(), Some("db".into()));
    let container =
        FoundContainer { name, service, image: "db:1".into(), is_running: true, ..FoundContainer::default() };
    cluster.takeover.0.insert(NodeId(1), vec![container]);
    let db = format!("{{image: '{database}', restart: always, volumes: ['data:/d']}}");
    let file = format!("services: {{db: {db}, web: {CRASHES}}}\nvolumes: {{data: }}");
    cluster.store(&cluster.request(&file));
    cluster.world.settle();
    let (state, now) = (cluster.state(), cluster.world.now);
    let stops = |seconds| crate::takeover::due(&*state, now.after(Duration::from_secs(seconds))).len();
    assert_eq!([0, 20].map(stops), [0, 1], "the leader repeats the stop");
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
    assert!(crate::takeover::due(&*silent.state(), silent.world.now).is_empty());

    let document = crate::takeover::due(&*cluster.state(), cluster.world.now).remove(0).consumes.unwrap();
    cluster.execute(Step::RemoveDocument(document.id, document.meta.version).into()).unwrap();
    cluster.pass(1);
    assert_eq!(states(&cluster), ["failed, undone"]);
}

#[test]
fn compose_does_not_get_data_back_that_a_newer_version_has_opened() {
    let cluster = failed_takeover("db:2");
    let stopped = String::from_iter(failure(&cluster).undo.stopped);
    assert_eq!((&*running(&cluster), &*stopped), ("db=db:2 web=crashes", "demo-db-1"));
}
