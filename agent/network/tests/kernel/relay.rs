//! IPv6 clients of programs that listen on IPv4 alone.

use std::io::Write;
use std::net::TcpListener;

use skep_network::{BridgeAttachment, HostPort, SandboxId, SandboxSpec};
use skep_proto::model::service::Protocol;
use skep_test_support::programs;

use crate::world::netd_process::NetdProcess;
use crate::world::{CLIENT6, World, ask_tcp, node6, serve_tcp, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_published_port_is_relayed_only_if_nothing_listens_on_ipv6() {
    let mut w = World::new(2);
    let folder = tempfile::tempdir().unwrap();
    let _netd = NetdProcess::start(&mut w, 1, folder.path(), &programs::netd()).await;
    let net = w.network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[80, 81, 82].map(|port| (Protocol::Tcp, 8000 + port, port)));
    w.apply().await;
    let task = w.task(1, 1, Some(service), net, "10.0.1.10/24").await;
    w.apply().await;
    let port = |target| HostPort { bind: None, published: Some(9000 + target), target, protocol: Protocol::Tcp };
    let bridges = vec![BridgeAttachment::default_bridge()];
    let host_ports = [80, 81, 82].map(port).into();
    let spec = SandboxSpec { bridges, host_ports, ..SandboxSpec::new(SandboxId::new("plain").unwrap()) };
    let plain = w.nodes[1].network.create_sandbox(spec).await.unwrap();

    for (sandbox, node, ports) in [(task, 1, 8000), (plain, 2, 9000)] {
        for address in ["0.0.0.0:80", "127.0.0.1:82"] {
            let listener = within(&sandbox.netns, move || TcpListener::bind(address)).join().unwrap().unwrap();
            std::thread::spawn(move || {
                while let Ok((mut stream, client)) = listener.accept() {
                    write!(stream, "{}", client.ip()).unwrap();
                }
            });
        }
        serve_tcp(&sandbox.netns, 81, "both");
        let ask = |port: u16| ask_tcp(&w.hub(), &format!("[{}]:{}", node6(node), ports + port)).ok();
        assert_eq!([80, 81, 82].map(ask), [Some("240.0.0.6".into()), Some(format!("both {CLIENT6}")), None]);
        assert_eq!(ask_tcp(&w.nodes[1].netns, &format!("[::1]:{}", ports + 80)).unwrap(), "240.0.0.6");
    }
}
