//! Other programs on the same host: their addresses, and their firewalls.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::net::IpAddr;
use std::time::Duration;

use skep_network::{BridgeAttachment, NodeIdentity, NodeNetwork, SandboxId, SandboxSpec};
use skep_proto::model::doctor::{Check, Outcome};

use crate::world::{World, bridge, run, within};

fn subnet(network: &NodeNetwork, name: &str) -> String {
    network.bridges().into_iter().find(|bridge| bridge.name == name).unwrap().subnet.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn an_automatically_chosen_range_is_free_and_stays_while_containers_use_it() {
    let mut w = World::new(1);
    w.nodes[0].config.bridge_subnet = None;
    w.nodes[0].network.create_bridge(bridge("back", None, false)).await.unwrap();
    let inside = format!("nsenter --net={}", w.nodes[0].netns.display());
    let start = |w: &mut World| {
        w.restart(0);
        (subnet(&w.nodes[0].network, "bridge"), subnet(&w.nodes[0].network, "back"))
    };
    assert_eq!(start(&mut w), ("172.17.0.0/16".into(), "172.18.0.0/16".into()));
    run(&format!("{inside} ip link add docker0 type bridge && {inside} ip addr add 172.17.0.1/16 dev docker0"));
    let own = SandboxSpec {
        bridges: vec![BridgeAttachment::default_bridge()],
        ..SandboxSpec::new(SandboxId::new("a").unwrap())
    };
    w.nodes[0].network.create_sandbox(own).await.unwrap();
    assert_eq!(start(&mut w).0, "172.17.0.0/16", "a container uses the range");
    w.nodes[0].network.delete_sandbox(&SandboxId::new("a").unwrap()).await.unwrap();
    run(&format!("{inside} ip addr add 172.18.0.1/16 dev docker0"));
    assert_eq!(start(&mut w), ("172.20.0.0/16".into(), "172.19.0.0/16".into()));
    run(&format!("{inside} ip link del docker0"));
    assert_eq!(start(&mut w), ("172.20.0.0/16".into(), "172.19.0.0/16".into()), "the chosen range is kept");
    let left = run(&format!("{inside} ip -4 -o addr show dev skep-br0"));
    assert_eq!(left.lines().count(), 1, "{left}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_configured_range_that_is_in_use_is_refused_with_its_flag() {
    let mut w = World::new(1);
    let node = &mut w.nodes[0];
    run(&format!(
        "nsenter --net={0} ip link add vpn type bridge && nsenter --net={0} ip addr add 172.30.1.1/24 dev vpn",
        node.netns.display()
    ));
    let identity = NodeIdentity { node: Some(node.id), data_path: vec![IpAddr::V4(node.address)] };
    let start = |config: &skep_network::Config| {
        let config = config.clone();
        let identity = identity.clone();
        let netd = node.netd.clone();
        let started = within(&node.netns, move || NodeNetwork::start(config, identity, netd).map(drop)).join().unwrap();
        started.unwrap_err().to_string()
    };
    let taken =
        start(&skep_network::Config { bridge_subnet: Some("172.30.0.0/16".parse().unwrap()), ..node.config.clone() });
    assert!(
        taken.starts_with("--bridge-subnet 172.30.0.0/16 is not free: vpn has 172.30.1.1/24 on this host"),
        "{taken}"
    );
    let taken = start(&skep_network::Config {
        infra: Some("172.16.0.0/12".parse().unwrap()),
        bridge_subnet: None,
        ..node.config.clone()
    });
    assert!(taken.starts_with("--infra-subnet 172.16.0.0/12 is not free: "), "{taken}");
    let asked = node.network.create_bridge(bridge("back", Some("172.30.1.0/24"), false)).await.unwrap_err().to_string();
    assert!(asked.starts_with("subnet 172.30.1.0/24 is not free: vpn has 172.30.1.1/24"), "{asked}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn doctor_names_the_rule_that_blocks_containers() {
    let w = World::new(1);
    let inside = format!("nsenter --net={}", w.nodes[0].netns.display());
    let bad = async || -> Vec<Check> {
        // The tests beside this one keep the kernel busy with namespaces that come and go.
        let checks = w.nodes[0].network.examine_connectivity(Duration::from_secs(120)).await;
        assert_eq!(checks.len(), 2, "{checks:?}");
        checks.into_iter().filter(|check| check.outcome != Outcome::Ok).collect()
    };
    assert_eq!(bad().await, []);
    run(&format!(
        "{inside} nft 'add table inet office; add chain inet office way {{ type filter hook forward priority 0; policy drop; }}'"
    ));
    let found = bad().await;
    assert_eq!(found.len(), 2, "{found:?}");
    for check in &found {
        assert!(check.seen.contains("the chain way of the table inet office"), "{check:?}");
        // The advised command solves the problem.
        let rule = check.advice.split("nft ").nth(1).unwrap().split(" accept").next().unwrap();
        run(&format!("{inside} nft '{rule} accept'"));
    }
    run(&format!("{inside} nft add rule inet office way ct state established,related accept"));
    assert_eq!(bad().await, []);
    run(&format!("{inside} nft insert rule inet office way tcp flags syn reject"));
    let found = bad().await;
    assert!(
        found.len() == 2
            && found[0].seen.contains("rule ")
            && found[0].advice.contains("nft insert rule inet office way position"),
        "{found:?}"
    );
    let left = run(&format!(
        "{inside} nft list tables && {inside} ip -o link && ls {}",
        w.nodes[0].config.state_dir.display()
    ));
    assert!(!left.contains("trace") && !left.contains("out@") && !left.contains("outside"), "{left}");
}

/// The watch restores missing links, and must not take a bridge that is being created or removed for one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn bridges_are_created_and_removed_while_the_watch_runs() {
    let w = World::new(1);
    let network = w.nodes[0].network.clone();
    let stop = tokio_util::sync::CancellationToken::new();
    let watching = tokio::spawn({
        let network = network.clone();
        let stop = stop.clone();
        async move { network.watch(stop).await }
    });
    let links = || run(&format!("nsenter --net={} ip -o link show type bridge", w.nodes[0].netns.display()));
    let before = links().lines().count();
    let churn = async |name: &str| {
        for _ in 0..25 {
            network.create_bridge(bridge(name, None, false)).await.unwrap();
            network.remove_bridge(name).await.unwrap();
        }
    };
    tokio::join!(churn("a"), churn("b"), churn("c"), churn("d"));
    stop.cancel();
    watching.await.unwrap();
    assert_eq!(links().lines().count(), before, "{}", links());
}
