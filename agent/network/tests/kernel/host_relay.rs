//! Pods on the node's network, and their relays.

use skep_network::{OverlayAttachment, SandboxId, SandboxSpec};
use skep_proto::model::TaskId;

use crate::world::{World, ask_tcp, serve_tcp};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_relay_connects_its_node_with_an_overlay_in_both_directions() {
    let mut w = World::new(2);
    let net = w.network(1);
    let [db, home] = [1, 2].map(|number| w.service(number, net, &format!("10.0.1.20{number}/24"), &[]));
    w.apply().await;
    let pod = w.task(1, 1, Some(db), net, "10.0.1.10/24").await;
    // It enters the view as a task, and then gets the sandbox of a relay.
    w.task(2, 0, Some(home), net, "10.0.1.11/24").await;
    let relay = |number: u128, address: &str| SandboxSpec {
        overlays: vec![OverlayAttachment::new(net, &[address.parse().unwrap()], Vec::new()).unwrap()],
        is_host_relay: true,
        ..SandboxSpec::new(SandboxId::of_task(TaskId(number)))
    };
    w.nodes[0].network.delete_sandbox(&SandboxId::of_task(TaskId(2))).await.unwrap();
    w.nodes[0].network.create_sandbox(relay(2, "10.0.1.11/24")).await.unwrap();
    w.apply().await;
    let node = w.nodes[0].netns.clone();
    serve_tcp(&pod.netns, 80, "db");
    serve_tcp(&node, 80, "home");
    let server = |from: &std::path::Path, to: &str| {
        ask_tcp(from, to).ok().map(|text| text.split(' ').next().unwrap().to_owned())
    };
    assert_eq!(ask_tcp(&node, "10.0.1.201:80").unwrap(), "db 10.0.1.11");
    assert_eq!(ask_tcp(&node, "10.0.1.10:80").unwrap(), "db 10.0.1.11");
    assert_eq!(
        [&pod.netns, &node].map(|from| server(from, "10.0.1.202:80")),
        [Some("home".into()), Some("home".into())]
    );

    w.task(3, 0, None, net, "10.0.1.12/24").await;
    w.nodes[0].network.delete_sandbox(&SandboxId::of_task(TaskId(3))).await.unwrap();
    w.nodes[0].network.create_sandbox(relay(3, "10.0.1.12/24")).await.unwrap();
    w.restart(0);
    w.apply().await;
    assert_eq!(ask_tcp(&node, "10.0.1.201:80").unwrap(), "db 10.0.1.11", "the oldest relay keeps the route");
    w.nodes[0].network.delete_sandbox(&SandboxId::of_task(TaskId(2))).await.unwrap();
    assert_eq!(ask_tcp(&node, "10.0.1.201:80").unwrap(), "db 10.0.1.12");
}
