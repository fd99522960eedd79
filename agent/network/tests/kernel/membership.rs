//! A node enters and leaves a cluster, and changes its address, without a restart of the network layer.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use skep_network::{BridgeAttachment, HostPort, NodeIdentity, SandboxId, SandboxSpec};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::service::Protocol;

use crate::world::{self, CLIENT, World, ask_tcp, reaches, run, serve_tcp};

fn mesh_link(netns: &Path) -> Option<String> {
    let name = netns.file_name().unwrap().to_string_lossy().into_owned();
    let list = run(&format!("ip -n {name} -o link"));
    list.lines().find(|line| line.contains("skep-mesh")).map(|line| line.split(':').next().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn traffic_continues_while_the_cluster_is_unknown_and_moves_to_a_new_address() {
    let mut w = World::new(2);
    let net = w.network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Tcp, 8080, 80)]);
    w.apply().await;
    let here = w.task(1, 0, None, net, "10.0.1.10/24").await;
    let there = w.task(2, 1, Some(service), net, "10.0.1.20/24").await;
    serve_tcp(&there.netns, 80, "b");
    w.apply().await;
    let works = |w: &World, node: Ipv4Addr| {
        assert!(reaches(&here.netns, "10.0.1.20"));
        assert_eq!(ask_tcp(&w.hub(), &format!("{node}:8080")).unwrap(), format!("b {CLIENT}"));
    };
    works(&w, w.nodes[0].address);
    let mesh = mesh_link(&w.nodes[0].netns);
    assert!(mesh.is_some());

    // A new process that first assumes another address.
    let id = w.nodes[0].id;
    let other = Ipv4Addr::new(10, 99, 0, 31);
    let guess = NodeIdentity { node: None, data_path: vec![IpAddr::V4(other)] };
    let network = world::start(&w.nodes[0].netns, &w.nodes[0].config, guess, &w.nodes[0].netd);
    works(&w, w.nodes[0].address);
    network.enter(id, vec![IpAddr::V4(w.nodes[0].address)]).await.unwrap();
    works(&w, w.nodes[0].address);
    assert_eq!(mesh_link(&w.nodes[0].netns), mesh);
    w.nodes[0].network = network;

    let ns = w.nodes[0].netns.file_name().unwrap().to_string_lossy().into_owned();
    let uplink = format!("addr del {}/24 dev uplink && ip -n {ns} addr add {other}/24 dev uplink", w.nodes[0].address);
    run(&format!("ip -n {ns} {uplink} && ip -n {ns} route add default via {CLIENT}"));
    w.nodes[0].network.enter(id, vec![IpAddr::V4(other)]).await.unwrap();
    w.view.peers.get_mut(&id).unwrap().data_path = vec![IpAddr::V4(other)];
    w.nodes[0].address = other;
    w.apply().await;
    works(&w, other);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_node_that_leaves_removes_cluster_networks_and_keeps_its_bridges() {
    let mut w = World::new(2);
    let net = w.network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Tcp, 8080, 80)]);
    w.apply().await;
    let task = w.task(1, 1, Some(service), net, "10.0.1.10/24").await;
    serve_tcp(&task.netns, 80, "b");
    let mut spec = SandboxSpec::new(SandboxId::new("plain").unwrap());
    spec.bridges.push(BridgeAttachment::default_bridge());
    spec.host_ports = vec![HostPort { bind: None, published: Some(8081), target: 80, protocol: Protocol::Tcp }];
    let plain = w.nodes[0].network.create_sandbox(spec).await.unwrap();
    serve_tcp(&plain.netns, 80, "plain");
    w.apply().await;
    let asked = |w: &World, port: u16| ask_tcp(&w.hub(), &format!("{}:{port}", w.nodes[0].address));
    assert_eq!(asked(&w, 8080).unwrap(), format!("b {CLIENT}"));
    w.nodes[0].network.leave().await.unwrap();
    assert_eq!(mesh_link(&w.nodes[0].netns), None);
    assert_eq!(asked(&w, 8080).unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
    assert_eq!(asked(&w, 8081).unwrap(), format!("plain {CLIENT}"));
    // The next process does not restore anything of the cluster.
    let data_path = vec![IpAddr::V4(w.nodes[0].address)];
    let identity = NodeIdentity { node: None, data_path };
    w.nodes[0].network = world::start(&w.nodes[0].netns, &w.nodes[0].config, identity, &w.nodes[0].netd);
    assert_eq!(mesh_link(&w.nodes[0].netns), None);
    assert_eq!(asked(&w, 8081).unwrap(), format!("plain {CLIENT}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_peer_that_goes_and_returns_leaves_the_same_entries_and_rules() {
    for is_encrypted in [true, false] {
        let mut w = World::new(3);
        let net = if is_encrypted { w.network(1) } else { w.plain_network(1) };
        w.mesh(is_encrypted);
        let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Tcp, 8080, 80)]);
        w.apply().await;
        let here = w.task(1, 0, None, net, "10.0.1.10/24").await;
        let there = w.task(2, 2, Some(service), net, "10.0.1.20/24").await;
        serve_tcp(&there.netns, 80, "b");
        w.apply().await;
        let held = || {
            let lists = ["nft -s list ruleset", "ip route show dev skep-mesh", "ip neigh show dev skep-mesh"];
            let text = lists.map(|list| run(&format!("nsenter --net={} {list}", w.nodes[0].netns.display()))).concat();
            let mut words: Vec<_> = text.split([' ', ',', '\n', '\t']).filter(|word| !word.is_empty()).collect();
            words.sort_unstable();
            words.join(" ")
        };
        let with_peer = held();
        let network = &w.nodes[0].network;

        // Its task stays in the view.
        let mut view = w.view.clone();
        view.peers.remove(&w.nodes[2].id);
        network.apply(Arc::new(view.clone())).await.unwrap();
        let without_peer = held();
        assert!(!without_peer.contains(&w.nodes[2].address.to_string()) && without_peer != with_peer);
        // The same view again is applied in full.
        network.apply(Arc::new(view)).await.unwrap();
        assert_eq!(held(), without_peer);

        network.apply(Arc::new(w.view.clone())).await.unwrap();
        assert_eq!(held(), with_peer);
        let mut checks = network.examine_drift().await;
        checks.retain(|check| ["rules", "links"].contains(&check.name.as_str()));
        assert!(!checks.is_empty() && checks.iter().all(|check| check.outcome == Outcome::Ok), "{checks:?}");
        assert!(reaches(&here.netns, "10.0.1.20"));
        assert_eq!(ask_tcp(&w.hub(), &format!("{}:8080", w.nodes[0].address)).unwrap(), format!("b {CLIENT}"));
    }
}
