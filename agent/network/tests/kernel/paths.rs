//! A path that silently loses large packets.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::io::Write;
use std::net::TcpListener;

use skep_proto::model::service::Protocol;

use crate::world::{World, ask_tcp, run, within};

/// Probes until each node has that many problems.
async fn probe_until(w: &World, problems: usize) {
    for _ in 0..10 {
        let (one, other) = tokio::join!(w.nodes[0].network.probe_peers(true), w.nodes[1].network.probe_peers(true));
        if [one, other].map(|found| found.unwrap().len()) == [problems; 2] {
            return;
        }
    }
    panic!("the nodes do not have {problems} problems");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn the_mtu_follows_the_path_down_and_up() {
    let mut w = World::new(2);
    let net = w.network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Tcp, 8080, 80)]);
    w.apply().await;
    let client = w.task(1, 0, None, net, "10.0.1.10/24").await;
    let server = w.task(2, 1, Some(service), net, "10.0.1.11/24").await;
    w.apply().await;
    let listener = within(&server.netns, || TcpListener::bind("0.0.0.0:80")).join().unwrap().unwrap();
    std::thread::spawn(move || listener.incoming().try_for_each(|stream| stream?.write_all(&vec![b'x'; 300_000])));
    let [hub, first, second, inside] = [&w.hub(), &w.nodes[0].netns, &w.nodes[1].netns, &client.netns]
        .map(|netns| format!("nsenter --net={}", netns.display()));
    // A veth link checks the size only of single packets.
    for node in [&first, &second] {
        run(&format!("{node} ip link set uplink gso_max_segs 1"));
    }
    run(&format!("{hub} ip link set n2 mtu 1400"));

    probe_until(&w, 1).await;
    run(&format!("{first} ip route | grep 'mtu 1344'"));
    assert_eq!(ask_tcp(&client.netns, "10.0.1.200:80").unwrap().len(), 300_000);
    assert_eq!(ask_tcp(&w.hub(), "10.99.0.11:8080").unwrap().len(), 300_000);
    run(&format!("{inside} busybox ping -s 3000 -c 2 10.0.1.11"));

    run(&format!("{hub} ip link set n2 mtu 1500"));
    probe_until(&w, 0).await;
    run(&format!("! {first} ip route | grep mtu"));
}
