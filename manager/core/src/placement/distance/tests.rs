//! Expected values are those of Kubernetes' "Assigning Pods to Nodes".

use skep_proto::model::kube::placement::PodTerm;
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::{Availability, ServiceId};

use super::*;
use crate::world::World;
use crate::world::pods::app;

/// The zones a and b have two nodes each. All nodes but a1 have other tasks.
fn world() -> World {
    let mut world = World::new().with_manager();
    for (name, zone) in [("a1", "a"), ("a2", "a"), ("b1", "b"), ("b2", "b")] {
        world.add_zoned_node(name, zone);
    }
    world.add_workload("shop/other", 12, |spec| spec.task.placement.constraints.push("node.hostname!=a1".into()));
    world.settle();
    world
}

/// Each term has a weight, the label `app` of the pods, and a topology key.
fn avoiding(world: &mut World, path: &str, replicas: u64, terms: &[(u32, &str, &str)]) -> ServiceId {
    let id = world.add_workload(path, replicas, |_| {});
    let (namespace, _) = path.split_once('/').unwrap();
    let terms = terms.iter().map(|(weight, name, key)| {
        let pods = Some(Selector::of_labels(app(name)));
        let namespaces = vec![namespace.to_owned()];
        WeightedTerm {
            weight: *weight,
            term: PodTerm { pods, namespaces, topology_key: (*key).into(), ..PodTerm::default() },
        }
    });
    world.change_namespace(namespace, |found| found.workloads.last_mut().unwrap().avoids = terms.collect());
    id
}

#[test]
fn bare_pods_keep_their_distance_while_there_are_nodes() {
    for (key, nodes) in [(HOSTNAME, "a1 a2 b1 b2 a1"), ("zone", "a1 b1 a1 b2 a1")] {
        for is_at_once in [false, true] {
            let mut world = world();
            let ids = [1, 2, 3, 4, 5].map(|number| {
                let id = avoiding(&mut world, &format!("shop/db-{number}"), 1, &[(100, "db", key)]);
                if !is_at_once {
                    world.settle();
                }
                id
            });
            world.settle();
            assert_eq!(ids.map(|id| world.nodes_of(id)).join(" "), nodes);
        }
    }
}

#[test]
fn a_term_counts_for_both_pods_but_only_in_its_namespaces() {
    let mut world = world();
    avoiding(&mut world, "shop/cache", 1, &[(1, "db", HOSTNAME)]);
    world.settle();
    let ids = ["shop/db", "blog/db"].map(|path| world.add_workload(path, 1, |_| {}));
    world.settle();
    assert_eq!(ids.map(|id| world.nodes_of(id)), ["a2", "a1"]);
}

#[test]
fn the_heavier_term_wins() {
    let mut world = world();
    let id = avoiding(&mut world, "shop/web", 4, &[(1, "other", HOSTNAME), (100, "web", HOSTNAME)]);
    world.settle();
    assert_eq!(world.nodes_of(id), "a1 a2 b1 b2");
}

#[test]
fn members_on_one_node_are_reported_once_another_node_can_take_one() {
    let mut world = World::new().with_manager();
    let nodes = ["n1", "n2"].map(|name| world.add_zoned_node(name, ""));
    world.update_node(nodes[1], |node| node.spec.availability = Availability::Pause);
    world.add_members("shop/db", 2, |_| {});
    world.add_workload("shop/web", 2, |_| {});
    world.settle();
    assert_eq!(crowded(&world.view()), []);
    world.update_node(nodes[1], |node| node.spec.availability = Availability::Active);
    let found: Vec<_> =
        crowded(&world.view()).into_iter().map(|one| (one.name, one.beside, [one.node, one.free])).collect();
    assert_eq!(found, [("db-1".into(), "db-0".into(), nodes)]);
}
