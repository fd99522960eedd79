//! Expected values are those of Kubernetes' "Assigning Pods to Nodes".

use std::time::Duration;

use skep_proto::model::kube::namespace::POD_NAME_LABEL;
use skep_proto::model::kube::placement::PodTerm;
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::{Availability, ServiceId, ServiceMode, ServiceSpec, TaskState};

use super::Neighbours;
use crate::world::World;
use crate::world::pods::{app, details};

const HOST: &str = "kubernetes.io/hostname";

/// Two nodes in the zone a, one in b, and one in none.
fn world() -> World {
    let mut world = World::new();
    for (name, zone) in [("a1", "a"), ("a2", "a"), ("b1", "b"), ("c1", "")] {
        world.add_zoned_node(name, zone);
    }
    world
}

fn term(name: &str, key: &str) -> PodTerm {
    let pods = Some(Selector::of_labels(app(name)));
    PodTerm { pods, namespaces: vec!["shop".into()], topology_key: key.into(), ..PodTerm::default() }
}

fn near(term: PodTerm) -> impl FnOnce(&mut ServiceSpec) {
    |spec| details(spec).pod_affinity.push(term)
}

fn apart(term: PodTerm) -> impl FnOnce(&mut ServiceSpec) {
    |spec| details(spec).pod_anti_affinity.push(term)
}

fn on(node: &str) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| spec.task.placement.constraints.push(format!("node.hostname=={node}"))
}

fn both(first: impl FnOnce(&mut ServiceSpec), second: impl FnOnce(&mut ServiceSpec)) -> impl FnOnce(&mut ServiceSpec) {
    |spec| {
        first(spec);
        second(spec);
    }
}

fn start_first(spec: &mut ServiceSpec) {
    spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
}

fn run(world: &mut World, path: &str, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    let id = world.add_workload(path, replicas, change);
    world.settle();
    id
}

fn why(world: &World, id: ServiceId) -> String {
    world.tasks(id).into_iter().find(|task| task.status.state == TaskState::Pending).unwrap().status.error()
}

fn drain(world: &mut World, name: &str) {
    let id = world.view().nodes().values().find(|node| node.description.hostname == name).unwrap().id;
    world.update_node(id, |node| node.spec.availability = Availability::Drain);
    world.settle();
}

#[test]
fn nothing_is_built_without_a_term() {
    let mut world = world();
    run(&mut world, "shop/web", 2, |_| {});
    assert!(Neighbours::of(&world.view()).is_none());
}

#[test]
fn each_web_server_gets_a_cache_of_its_own() {
    let mut world = world();
    let web = run(&mut world, "shop/web", 4, both(near(term("store", HOST)), apart(term("web", HOST))));
    assert_eq!(why(&world, web), "no suitable node (pod affinity not satisfied on 4 nodes)");
    let store = run(&mut world, "shop/store", 3, apart(term("store", HOST)));
    assert_eq!((world.spread(store).len(), world.nodes_of(web)), (3, world.nodes_of(store)));
    let text = "no suitable node (pod anti-affinity not satisfied on 3 nodes; pod affinity not satisfied on 1 node)";
    assert_eq!(why(&world, web), text);
}

#[test]
fn nodes_with_the_same_value_are_one_place_and_those_without_the_label_are_none() {
    let mut world = world();
    run(&mut world, "shop/db", 1, on("a1"));
    let with = near(term("db", "zone"));
    let without = apart(term("db", "zone"));
    let with = run(&mut world, "shop/with", 4, with);
    let without = run(&mut world, "shop/without", 4, without);
    assert_eq!([with, without].map(|id| world.nodes_of(id)), ["a1 a1 a2 a2", "b1 b1 c1 c1"]);
}

#[test]
fn the_first_pod_of_a_group_starts_anywhere_and_the_others_follow_it_also_in_a_drain() {
    let mut world = world();
    let id = run(&mut world, "shop/web", 3, both(near(term("web", HOST)), start_first));
    assert_eq!(world.nodes_of(id), "a1 a1 a1");
    drain(&mut world, "a1");
    assert_eq!(world.nodes_of(id), "a2 a2 a2");
    let unlabelled = run(&mut world, "shop/first", 1, both(near(term("first", "zone")), on("c1")));
    assert_eq!(world.nodes_of(unlabelled), "", "the first pod needs the topology label too");
}

#[test]
fn a_pod_keeps_away_those_that_it_avoids_also_if_they_come_at_the_same_time() {
    for settles in [true, false] {
        let mut world = world();
        let db = world.add_workload("shop/db", 1, both(apart(term("web", "zone")), on("a1")));
        if settles {
            world.settle();
        }
        let web = run(&mut world, "shop/web", 4, |_| {});
        assert_eq!([db, web].map(|id| world.nodes_of(id)), ["a1", "b1 b1 c1 c1"]);
        let agent = world.add_workload("shop/web-agent", 0, |spec| spec.mode = ServiceMode::Global);
        world.settle();
        assert_eq!(world.nodes_of(agent), "b1 c1");
    }
}

#[test]
fn a_pod_stays_when_the_one_that_it_needed_goes() {
    let mut world = world();
    let db = run(&mut world, "shop/db", 1, on("b1"));
    let web = run(&mut world, "shop/web", 1, near(term("db", HOST)));
    world.update_service(db, |service| service.spec.mode = ServiceMode::Replicated { replicas: 0 });
    world.settle();
    assert_eq!(world.nodes_of(web), "b1");
}

#[test]
fn a_term_selects_in_its_namespaces() {
    let mut world = world();
    run(&mut world, "data/db", 1, on("b1"));
    world.change_namespace("data", |namespace| namespace.labels = app("team"));
    let by_labels = |labels| PodTerm { namespace_selector: Some(Selector::of_labels(labels)), ..term("db", HOST) };
    let cases = [
        (term("db", HOST), ""),
        (PodTerm { namespaces: vec!["data".into()], ..term("db", HOST) }, "b1"),
        (by_labels(app("team")), "b1"),
        (by_labels(app("other")), ""),
        (by_labels([].into()), "b1"),
        (PodTerm { pods: None, ..by_labels([].into()) }, ""),
    ];
    for (number, (term, expected)) in cases.into_iter().enumerate() {
        let id = run(&mut world, &format!("shop/web-{number}"), 1, near(term));
        assert_eq!(world.nodes_of(id), expected, "case {number}");
    }
}

#[test]
fn a_member_is_selected_by_its_name() {
    let mut world = world();
    run(&mut world, "shop/db", 3, |_| {});
    world.change_namespace("shop", |namespace| namespace.workloads[0].has_members = true);
    let pods = Some(Selector::of_labels([(POD_NAME_LABEL.to_owned(), "db-2".to_owned())].into()));
    let id = run(&mut world, "shop/backup", 1, near(PodTerm { pods, ..term("db", HOST) }));
    assert_eq!(world.nodes_of(id), "b1");
}

#[test]
fn an_update_and_a_drain_end_although_every_place_is_taken() {
    for (order, same_revision) in
        [(UpdateOrder::StartFirst, false), (UpdateOrder::StartFirst, true), (UpdateOrder::StopFirst, false)]
    {
        let mut world = world();
        let id = run(&mut world, "shop/db", 2, |spec| {
            apart(PodTerm { same_revision, ..term("db", "zone") })(spec);
            spec.task.placement.constraints.push("node.hostname!=c1".into());
            spec.update = Some(UpdateConfig { order, ..UpdateConfig::default() });
        });
        drain(&mut world, "a1");
        assert_eq!(world.nodes_of(id), "a2 b1");
        world.update_service(id, |service| service.spec.task.containers[0].image = "next".into());
        world.pass(Duration::from_secs(60));
        assert_eq!(world.nodes_of(id), "a2 b1");
        assert!(world.running(id).iter().all(|task| task.spec.containers[0].image == "next"), "{order:?}");
    }
}
