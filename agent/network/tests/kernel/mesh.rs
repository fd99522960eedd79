//! The routing mesh: published ports on every node, with the client's address kept.

use std::collections::BTreeSet;

use skep_network::config::MeshReplies;
use skep_network::{BridgeAttachment, HostPort, SandboxId, SandboxSpec};
use skep_proto::model::TaskId;
use skep_proto::model::service::Protocol;

use crate::world::wire::Capture;
use crate::world::{self, CLIENT, UdpClient, World, ask_tcp, ask_udp, run, serve_tcp, serve_udp};

/// Three nodes, and a service on port 8080 with one task on the second node.
async fn world() -> World {
    with_service(World::new(3)).await
}

async fn with_service(mut w: World) -> World {
    let net = w.network(1);
    let ports = [(Protocol::Tcp, 8080, 80), (Protocol::Udp, 8080, 80)];
    let service = w.service(1, net, "10.0.1.200/24", &ports);
    w.apply().await;
    let task = w.task(1, 1, Some(service), net, "10.0.1.10/24").await;
    serve_tcp(&task.netns, 80, "b");
    serve_udp(&task.netns, 80, "b");
    w.apply().await;
    w
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn every_node_forwards_clients_to_the_task_with_their_address() {
    let w = world().await;
    for node in &w.nodes {
        let to = format!("{}:8080", node.address);
        for _ in 0..5 {
            assert_eq!(ask_tcp(&w.hub(), &to).unwrap(), format!("b {CLIENT}"), "by {to}");
            assert_eq!(ask_udp(&w.hub(), &to).unwrap(), format!("b {CLIENT}"), "by {to}");
        }
    }
    // The same client port through all entry nodes at once.
    let connections: Vec<_> = w.nodes.iter().map(|node| world::hold_tcp(&w.hub(), 40000, node.address, 8080)).collect();
    for connection in connections {
        assert_eq!(world::read(connection.unwrap()).unwrap(), format!("b {CLIENT}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_mesh_link_of_an_earlier_release_continues_to_work() {
    let mut w = world().await;
    for node in 0..w.nodes.len() {
        // It was in no link group.
        run(&format!("nsenter --net={} ip link set skep-mesh group default", w.nodes[node].netns.display()));
        w.restart(node);
    }
    w.announce();
    w.apply().await;
    for node in &w.nodes {
        let to = format!("{}:8080", node.address);
        assert_eq!(ask_tcp(&w.hub(), &to).unwrap(), format!("b {CLIENT}"), "by {to}");
        assert_eq!(ask_udp(&w.hub(), &to).unwrap(), format!("b {CLIENT}"), "by {to}");
    }
    // The same client port through all entry nodes at once, which requires separate conntrack zones.
    let connections: Vec<_> = w.nodes.iter().map(|node| world::hold_tcp(&w.hub(), 40000, node.address, 8080)).collect();
    for connection in connections {
        assert_eq!(world::read(connection.unwrap()).unwrap(), format!("b {CLIENT}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_clients_segment_size_is_lowered_to_the_mtu_between_nodes() {
    let w = world().await;
    let task = w.nodes[1].config.sandbox_dir().join(format!("{}.net", TaskId(1)));
    let mut seen = Vec::new();
    for node in [&w.nodes[1], &w.nodes[0]] {
        let capture = Capture::start(&task);
        ask_tcp(&w.hub(), &format!("{}:8080", node.address)).unwrap();
        // A SYN to port 80 without ACK, behind the Ethernet and IP headers. Linux sends the maximum segment size as the
        // first option (RFC 9293 section 3.7.1).
        let is_syn = |f: &&Vec<u8>| f.len() >= 58 && f[23] == 6 && f[36..38] == [0, 80] && f[47] & 0x12 == 2;
        let frames = capture.stop().0;
        seen.push(frames.iter().find(is_syn).map(|f| (f[54], u16::from_be_bytes([f[56], f[57]]))));
    }
    assert_eq!(seen, [Some((2, 1460)), Some((2, 1390 - 40))]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn nodes_and_their_containers_can_be_clients() {
    let mut w = world().await;
    let net = skep_proto::model::NetworkId(1);
    let other = w.task(2, 0, None, net, "10.0.1.20/24").await;
    w.apply().await;
    for node in &w.nodes {
        for to in ["127.0.0.1".to_owned(), node.address.to_string(), w.nodes[0].address.to_string()] {
            let to = format!("{to}:8080");
            for ask in [ask_tcp, ask_udp] {
                let answer = ask(&node.netns, &to).unwrap_or_else(|e| panic!("node {} by {to}: {e}", node.id));
                assert!(answer.starts_with("b "), "{answer}");
            }
        }
    }
    for node in &w.nodes {
        let answer = ask_tcp(&other.netns, &format!("{}:8080", node.address)).unwrap();
        assert!(answer.starts_with("b "), "{answer}");
    }
    // The task itself, through the port of its own node.
    let own = w.nodes[1].config.sandbox_dir().join(format!("{}.net", TaskId(1)));
    for node in &w.nodes {
        assert!(ask_tcp(&own, &format!("{}:8080", node.address)).unwrap().starts_with("b "), "by {}", node.address);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn connections_are_distributed_over_tasks_except_draining_ones() {
    let mut w = world().await;
    let net = skep_proto::model::NetworkId(1);
    let service = skep_proto::model::ServiceId(1);
    for (number, node, name) in [(2, 0, "a"), (3, 2, "c")] {
        let task = w.task(number, node, Some(service), net, &format!("10.0.1.{}/24", 10 + number)).await;
        serve_tcp(&task.netns, 80, name);
    }
    w.apply().await;
    let ask = |w: &World| -> BTreeSet<String> {
        (0..40).map(|_| ask_tcp(&w.hub(), &format!("{}:8080", w.nodes[0].address)).unwrap()).collect()
    };
    assert_eq!(ask(&w), ["a", "b", "c"].map(|name| format!("{name} {CLIENT}")).into());
    w.view.endpoints.get_mut(&TaskId(2)).unwrap().serving = false;
    w.apply().await;
    assert_eq!(ask(&w), ["b", "c"].map(|name| format!("{name} {CLIENT}")).into());
    for task in [1, 2, 3] {
        w.view.endpoints.remove(&TaskId(task));
    }
    w.apply().await;
    let refused = ask_tcp(&w.hub(), &format!("{}:8080", w.nodes[0].address)).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_host_port_keeps_the_clients_address_and_can_be_published_only_once() {
    let w = World::new(1);
    let mut spec = SandboxSpec::new(SandboxId::new("one").unwrap());
    spec.bridges.push(BridgeAttachment::default_bridge());
    let port = HostPort { bind: None, published: Some(8081), target: 80, protocol: Protocol::Tcp };
    spec.host_ports = vec![port, HostPort { published: None, ..port }];
    let network = &w.nodes[0].network;
    let one = network.create_sandbox(spec.clone()).await.unwrap();
    let chosen = one.host_ports[1].published.unwrap();
    serve_tcp(&one.netns, 80, "one");
    for port in [8081, chosen] {
        let answer = ask_tcp(&w.hub(), &format!("{}:{port}", w.nodes[0].address)).unwrap();
        assert_eq!(answer, format!("one {CLIENT}"));
    }
    assert!(ask_tcp(&w.nodes[0].netns, "127.0.0.1:8081").unwrap().starts_with("one "));
    assert!(ask_tcp(&one.netns, &format!("{}:8081", w.nodes[0].address)).unwrap().starts_with("one "));
    spec.id = SandboxId::new("two").unwrap();
    let error = network.create_sandbox(spec.clone()).await.unwrap_err();
    assert_eq!(error.to_string(), "Bind for 0.0.0.0:8081 failed: port is already allocated");
    network.delete_sandbox(&one.id).await.unwrap();
    network.create_sandbox(spec).await.unwrap();
    assert_eq!(
        ask_tcp(&w.hub(), &format!("{}:8081", w.nodes[0].address)).unwrap_err().kind(),
        std::io::ErrorKind::ConnectionRefused,
        "the new sandbox serves nothing yet"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_udp_flow_stays_with_a_draining_task_and_leaves_one_whose_node_has_died() {
    let mut w = World::new(3);
    let net = w.network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Udp, 8080, 80)]);
    w.apply().await;
    serve_udp(&w.task(1, 1, Some(service), net, "10.0.1.10/24").await.netns, 80, "b");
    w.apply().await;
    let client = UdpClient::connect(&w.hub(), "10.99.0.11:8080").unwrap();
    world::eventually("an answer", || client.poll().is_some_and(|reply| reply.starts_with('b')));
    serve_udp(&w.task(2, 2, Some(service), net, "10.0.1.11/24").await.netns, 80, "c");
    w.view.endpoints.get_mut(&TaskId(1)).unwrap().serving = false;
    w.apply().await;
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    assert!(client.ask().unwrap().starts_with('b'));
    world::run(&format!("nsenter --net={} ip link set n2 down", w.hub().display()));
    world::eventually("an answer of the other task", || client.poll().is_some_and(|reply| reply.starts_with('c')));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn an_early_udp_client_reaches_the_service_once_it_exists() {
    let mut w = World::new(2);
    let net = w.network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Udp, 8080, 80)]);
    w.apply().await;
    let client = UdpClient::connect(&w.hub(), "10.99.0.11:8080").unwrap();
    let ask = || client.poll();
    assert_eq!((ask(), ask(), ask()), (None, None, None));
    let task = w.task(1, 1, Some(service), net, "10.0.1.10/24").await;
    serve_udp(&task.netns, 80, "b");
    w.apply().await;
    world::eventually("an answer", || ask() == Some(format!("b {CLIENT}")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn replies_find_their_entry_node_without_an_egress_hook() {
    let mut w = World::new(3);
    w.nodes[1].config.mesh_replies = MeshReplies::Routes;
    w.restart(1);
    let mut w = with_service(w).await;
    let enter = format!("nsenter --net={}", w.nodes[1].netns.display());
    run(&format!("! {enter} nft list tables | grep netdev && {enter} ip rule del priority 5099"));
    w.restart(1);
    w.apply().await;
    for (node, number) in w.nodes.iter().zip(1..) {
        assert_eq!(ask_tcp(&w.hub(), &format!("{}:8080", node.address)).unwrap(), format!("b {CLIENT}"));
        assert_eq!(
            ask_udp(&w.hub(), &format!("[{}]:8080", world::node6(number))).unwrap(),
            format!("b {}", world::CLIENT6)
        );
    }
    let rules = || run(&format!("{enter} ip rule; {enter} ip -6 rule")).matches("5099:").count();
    w.view.peers.remove(&w.nodes[2].id);
    w.nodes[1].network.apply(w.view.clone().into()).await.unwrap();
    assert_eq!(rules(), 2);
    w.nodes[1].network.leave().await.unwrap();
    assert_eq!(rules(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_strict_reverse_path_filter_is_undone() {
    let w = world().await;
    let network = w.nodes[1].network.clone();
    let stop = tokio_util::sync::CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    tokio::spawn(async move { network.watch(stop).await });
    // The second time is after the watch's first check.
    for _ in 0..2 {
        run(&format!(
            "nsenter --net={} sh -c 'echo 1 | tee /proc/sys/net/ipv4/conf/*/rp_filter'",
            w.nodes[1].netns.display()
        ));
        world::eventually("the mesh works", || ask_tcp(&w.hub(), "10.99.0.11:8080").is_ok());
    }
}
