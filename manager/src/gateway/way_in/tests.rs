use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use skep_backend::way_in::{Records, Update};
use skep_core::world::World;
use skep_proto::labels::PUBLIC_ADDRESS_LABEL;
use skep_proto::model::doctor::TUNNEL;
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::node::NodeProblem;
use skep_proto::model::way_in::{HostRecords, Obstacle, RecordSettings};
use skep_proto::model::{Availability, NodeId, NodeState, ServiceMode, Timestamp};

use super::gateways::{Candidate, Probes};
use super::lease::{Claim, Lease};
use super::records::{Goal, LINGER};
use super::*;

fn addresses(last: &[u8]) -> BTreeSet<IpAddr> {
    last.iter().map(|last| IpAddr::from([192, 0, 2, *last])).collect()
}

fn found(last: &[u8], owner: Option<&str>) -> Records {
    Records { addresses: addresses(last), owners: owner.into_iter().map(str::to_owned).collect(), alias: None }
}

fn goal(last: &[u8], adopts: bool) -> Goal {
    Goal { addresses: addresses(last), ttl_seconds: 15, adopts }
}

/// One round of probes of the nodes 1 and 2.
fn judge(probes: &mut Probes, answers: [bool; 2], down: Option<u8>) -> Option<BTreeSet<IpAddr>> {
    let candidate = |last: u8| {
        let own: Vec<_> = addresses(&[last]).into_iter().collect();
        Candidate { node: NodeId(last.into()), probed: own.clone(), published: Some(own), is_down: down == Some(last) }
    };
    let results = answers.map(|answers| if answers { Ok(()) } else { Err("silent".to_owned()) });
    probes.judge(&[1, 2].map(candidate), results.into()).map(|found| found.addresses)
}

fn fit(node: &str) -> Claim<'_> {
    Claim { node, can_hold: true, is_fit: true, released: None }
}

#[test]
fn three_probes_in_a_row_change_the_verdict() {
    let mut probes = Probes::default();
    let answers = [true, false, false, true, false, false, false, true, true, true];
    let counts = answers.map(|second| judge(&mut probes, [true, second], None).unwrap().len());
    assert_eq!(counts, [2, 2, 2, 2, 2, 2, 1, 1, 1, 2]);
}

#[test]
fn a_gateway_without_its_daemon_is_the_last_resort() {
    assert_eq!(judge(&mut Probes::default(), [true, true], Some(2)), Some(addresses(&[1])));
    let mut probes = Probes::default();
    assert_eq!([(); 3].map(|()| judge(&mut probes, [false, true], Some(2))), [None, None, Some(addresses(&[2]))]);
}

#[test]
fn private_addresses_need_consent_and_drained_nodes_are_left_out() {
    let mut world = World::new().nodes(3).with_manager();
    world.add_service("shop", ServiceMode::Replicated { replicas: 1 }, |spec| {
        spec.annotations.labels.insert("skep.route".into(), "shop.example.com".into());
    });
    let id = world.add_node("edge", |_| {});
    let private = IpAddr::from([10, 0, 0, 1]);
    let published = |world: &World| {
        gateways::candidates(&world.view()).into_iter().find(|one| one.node == id).map(|one| one.published)
    };
    world.update_node(id, |node| node.description.data_path = vec![private]);
    assert_eq!(published(&world), Some(None));
    let records = Some(RecordSettings { private_addresses: true, ..RecordSettings::default() });
    world.update_cluster(|cluster| cluster.gateway = Some(GatewaySettings { records, ..GatewaySettings::default() }));
    assert_eq!(published(&world), Some(Some(vec![private])));
    let both: Vec<_> = addresses(&[1, 2]).into_iter().collect();
    for (label, expected) in [("192.0.2.1, 192.0.2.2", Some(both)), ("none", Some(Vec::new())), ("what", None)] {
        world.update_node(id, |node| {
            drop(node.spec.annotations.labels.insert(PUBLIC_ADDRESS_LABEL.into(), label.into()))
        });
        assert_eq!(published(&world), Some(expected));
    }
    world.update_node(id, |node| node.spec.availability = Availability::Drain);
    assert_eq!(published(&world), None);
}

#[test]
fn a_host_loses_the_gateways_that_cannot_reach_its_tasks() {
    let mut world = World::new().nodes(3).with_manager();
    let shop = world.add_service("shop", ServiceMode::Replicated { replicas: 1 }, |spec| {
        spec.annotations.labels.insert("skep.route".into(), "shop.example.com".into());
    });
    world.settle();
    let home = world.running(shop)[0].node.unwrap();
    let state = world.view();
    let others = state.nodes().values().filter(|node| node.manager.is_none() && node.id != home).map(|node| node.id);
    let nodes: Vec<_> = [home].into_iter().chain(others).collect();
    for (id, last) in nodes.iter().zip(1..) {
        world.update_node(*id, |node| node.description.data_path = addresses(&[last]).into_iter().collect::<Vec<_>>());
    }
    world.update_node(nodes[1], |node| {
        let check = TUNNEL.into();
        let seen = String::new();
        let advice = String::new();
        let problem = NodeProblem { check, failed: true, seen, advice, peers: vec![home] };
        node.description.health.get_or_insert_default().problems.push(problem);
    });
    let published = |world: &World, host, last| gateways::for_host(&world.view(), host, addresses(last));
    assert_eq!(published(&world, "shop.example.com", &[1, 2, 3]), addresses(&[1, 3]));
    assert_eq!(published(&world, "shop.example.com", &[2]), addresses(&[1]), "the leader is on the cut link");
    assert_eq!(published(&world, "blog.example.com", &[1, 2, 3]), addresses(&[1, 2, 3]));
    world.update_node(home, |node| node.state = NodeState::Down);
    assert_eq!(published(&world, "shop.example.com", &[2, 3]), addresses(&[2, 3]), "no gateway serves it");
}

#[test]
fn only_free_own_and_adopted_names_are_written() {
    let stored = HostRecords { ttl_seconds: 15, ..HostRecords::default() };
    let plan = |adopts, found| records::plan("own", &goal(&[1], adopts), &stored, &found);
    let update = Update { addresses: addresses(&[1]), ttl_seconds: 15, owner: Some("own".into()), ..Update::default() };
    for (adopts, found) in [(false, found(&[], None)), (false, found(&[2], Some("own"))), (true, found(&[2], None))] {
        let seen = found.addresses.clone();
        assert_eq!(plan(adopts, found), Ok(Some(Update { seen, ..update.clone() })));
    }
    assert_eq!(plan(false, found(&[1], Some("own"))), Ok(None));
    assert_eq!(plan(false, found(&[1], None)), Err(Obstacle::Unmarked));
    assert_eq!(plan(false, found(&[], Some("old"))), Err(Obstacle::OtherCluster("old".into())));
    assert_eq!(
        plan(true, found(&[1], Some("old"))),
        Ok(Some(Update { former_owners: ["old".into()].into(), seen: addresses(&[1]), ..update }))
    );
    assert_eq!(plan(true, Records { alias: Some("a".into()), ..Records::default() }), Err(Obstacle::Alias("a".into())));
}

#[test]
fn only_own_records_are_removed_and_only_long_after_their_route() {
    let start = Timestamp(1);
    let routed = HostRecords { addresses: addresses(&[1]), ..HostRecords::default() };
    assert_eq!(records::goal(&routed, addresses(&[]), 15, start), None, "no gateway answers");
    let unrouted = HostRecords { unrouted_since: Some(start), ..routed };
    assert_eq!(records::goal(&unrouted, addresses(&[2]), 15, start), Some(goal(&[2], false)));
    assert_eq!(records::goal(&unrouted, addresses(&[2]), 15, start.after(LINGER)), Some(goal(&[], false)));
    let removes = |owner| records::plan("own", &goal(&[], false), &unrouted, &found(&[1], owner)).unwrap().is_some();
    assert_eq!([Some("own"), Some("other"), None].map(removes), [true, false, false]);
}

#[test]
fn an_adoption_outlasts_a_failing_provider_and_counts_once() {
    let now = Timestamp(1);
    let stored = HostRecords { adopts: true, ..HostRecords::default() };
    let adopts = |result| records::conclude(&stored, &goal(&[1], true), result, now).0.adopts;
    assert_eq!([Err(Obstacle::Provider { error: "away".into(), since: now }), Ok(())].map(adopts), [true, false]);
}

#[test]
fn wildcards_end_at_the_zone() {
    assert_eq!(skep_backend::way_in::wildcards("a.b.example.com", "example.com"), ["*.b.example.com", "*.example.com"]);
    assert!(
        ["example.com", "*.example.com"]
            .iter()
            .all(|host| skep_backend::way_in::wildcards(host, "example.com").is_empty())
    );
}

#[test]
fn another_node_waits_for_the_end_of_the_lease_also_under_a_new_leader() {
    let start = Instant::now();
    let mut lease = Lease::new(2, Some("a".into()), start);
    let claims = [("b", 0), ("a", 5), ("b", 17), ("b", 18), ("a", 19)];
    let granted = claims.map(|(node, at)| lease.claim(&fit(node), at, start + Duration::from_secs(at)));
    assert_eq!(granted, [false, true, false, true, false]);
}

#[test]
fn an_unfit_holder_yields_only_to_a_fit_node_and_only_by_its_last_grant() {
    let now = Instant::now();
    let mut lease = Lease::new(1, None, now);
    let unfit = |released| Claim { is_fit: false, released, ..fit("a") };
    assert!(lease.claim(&fit("a"), 1, now) && lease.claim(&unfit(None), 2, now));
    assert!(!lease.claim(&fit("b"), 3, now));
    assert!(!lease.claim(&unfit(Some(1)), 4, now) && !lease.claim(&fit("b"), 5, now));
    assert!(!lease.claim(&unfit(Some(2)), 6, now) && lease.claim(&fit("b"), 7, now));
}
