//! Local networks whose sandboxes share a link of the node, and options of bridges and of links.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::io::Write;
use std::path::Path;
use std::process::Command;

use skep_network::{
    Addressing, BridgeAttachment, BridgeExtras, BridgeSpec, HostPort, IpvlanFlag, IpvlanMode, LinkKind, LinkOptions,
    MacvlanMode, SandboxId, SandboxSpec, SharedSpec, SharingMode,
};
use skep_proto::model::service::Protocol;

use crate::world::{CLIENT, World, bridge, pings, reaches, run};

fn shared(name: &str, parent: Option<&str>, mode: SharingMode) -> SharedSpec {
    let gateway = Some(CLIENT.parse().unwrap());
    SharedSpec {
        name: name.into(),
        subnet: Some("10.99.0.0/24".parse().unwrap()),
        addressing: Addressing { gateway, range: Some("10.99.0.128/25".parse().unwrap()) },
        ipv6: None,
        reserved: vec!["10.99.0.129".parse().unwrap()],
        internal: false,
        parent: parent.map(str::to_owned),
        mode,
    }
}

fn on(id: &str, networks: &[&str]) -> SandboxSpec {
    let mut spec = SandboxSpec::new(SandboxId::new(id).unwrap());
    let attachment = |network: &&str| BridgeAttachment {
        bridge: (*network).into(),
        names: vec![id.into()],
        ..BridgeAttachment::default_bridge()
    };
    spec.bridges = networks.iter().map(attachment).collect();
    spec
}

fn inside(netns: &Path, command: &str) -> String {
    run(&format!("nsenter --net={} {command}", netns.display()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn sandboxes_with_macvlan_are_on_the_network_of_the_nodes_link() {
    let mut w = World::new(2);
    let mode = SharingMode::Macvlan(MacvlanMode::Bridge);
    let network = w.nodes[0].network.clone();
    let made = network.create_shared(shared("lan", Some("uplink"), mode)).await.unwrap();
    assert!(!made.owns_parent);
    let mut spec = on("one", &["lan"]);
    spec.host_ports = vec![HostPort { bind: None, published: Some(8080), target: 80, protocol: Protocol::Tcp }];
    let one = network.create_sandbox(spec.clone()).await.unwrap();
    let two = network.create_sandbox(on("two", &["lan"])).await.unwrap();
    let addresses = [&one, &two].map(|sandbox| sandbox.links[0].address.to_string());
    assert_eq!(addresses, ["10.99.0.128/24", "10.99.0.130/24"], "the reserved one is left out");
    assert_eq!((one.links[0].kind.clone(), one.host_ports.len()), (LinkKind::Shared("lan".into()), 0));
    assert!(inside(&one.netns, "ip route").contains(&format!("default via {CLIENT} dev eth0")));
    // Its neighbour, another host, and the other way round.
    assert!(reaches(&one.netns, "10.99.0.130") && reaches(&one.netns, "10.99.0.12"));
    assert!(reaches(&w.hub(), "10.99.0.128"));
    assert!(w.nodes[0].netd.zones().values().any(|zone| zone.resolve("two").is_some()));

    // A new process finds the network and its sandboxes.
    w.restart(0);
    let network = w.nodes[0].network.clone();
    assert_eq!(network.shared_networks(), [made]);
    assert_eq!(network.create_sandbox(spec.clone()).await.unwrap().links, one.links);
    assert!(reaches(&one.netns, "10.99.0.12"));

    // It leaves while its processes run, and comes back.
    let joined = spec.bridges.clone();
    spec.bridges = vec![BridgeAttachment::default_bridge()];
    network.reshape_sandbox(spec.clone()).await.unwrap();
    assert!(!inside(&one.netns, "ip -o address").contains("10.99.0."));
    assert!(!pings(&w.hub(), "10.99.0.128"));
    spec.bridges.extend(joined);
    let both = network.reshape_sandbox(spec).await.unwrap();
    assert_eq!(both.links.len(), 2);
    assert!(reaches(&w.hub(), "10.99.0.128"));

    assert!(network.remove_bridge("lan").await.is_err(), "sandboxes are on it");
    for sandbox in [one, two] {
        network.delete_sandbox(&sandbox.id).await.unwrap();
    }
    network.remove_bridge("lan").await.unwrap();
    assert!(inside(&w.nodes[0].netns, "ip -o link").contains("uplink"), "the node's own link stays");
    network.clear().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn impossible_shared_networks_are_refused() {
    let w = World::new(1);
    let network = &w.nodes[0].network;
    let mode = SharingMode::Macvlan(MacvlanMode::Bridge);
    network.create_shared(shared("lan", Some("uplink"), mode)).await.unwrap();
    let elsewhere = |name: &str, parent: &str, mode| SharedSpec {
        subnet: Some("10.98.0.0/24".parse().unwrap()),
        addressing: Addressing::default(),
        ..shared(name, Some(parent), mode)
    };
    let passthru = SharingMode::Macvlan(MacvlanMode::Passthru);
    let ipvlan = SharingMode::Ipvlan(IpvlanMode::L2, IpvlanFlag::Bridge);
    for (spec, words) in [
        (shared("again", Some("uplink"), mode), "is not free"),
        (elsewhere("a", "uplink", passthru), "already using parent interface uplink"),
        (elsewhere("a", "uplink", ipvlan), "either macvlan or ipvlan"),
        (elsewhere("a", "eth9", mode), "no link eth9"),
        (elsewhere("a", "eth9.50", mode), "no link eth9 for the VLAN"),
        (elsewhere("a", "uplink.5000", mode), "between 1 and 4094"),
        (elsewhere("a", "lo", mode), "loopback"),
    ] {
        let refused = network.create_shared(spec).await.unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
    }
    // A second network on the same link, with addresses of its own.
    network.create_shared(elsewhere("second", "uplink", mode)).await.unwrap();
    network.clear().await.unwrap();
}

/// Whether the kernel has a kind of link. Those of small virtual machines lack some.
fn has(netns: &Path, kind: &str) -> bool {
    let link = format!("--net={}", netns.display());
    let ip =
        |words: &[&str]| Command::new("nsenter").arg(&link).arg("ip").args(words).output().unwrap().status.success();
    let made = ip(&[&["link", "add", "probe0"], &kind.split(' ').collect::<Vec<_>>()[..]].concat());
    if made {
        assert!(ip(&["link", "del", "probe0"]));
    }
    made
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn vlan_and_dummy_links_are_made_and_removed_with_their_network() {
    let w = World::new(2);
    let node = &w.nodes[0];
    let kinds = ["link uplink type vlan id 9", "type dummy", "link uplink type ipvlan"];
    if let Some(missing) = kinds.iter().find(|kind| !has(&node.netns, kind)) {
        // No script can install a kernel, so this is allowed with CI=true, too.
        let _ = writeln!(std::io::stderr(), "left out: a test that needs a kernel with {missing:?}");
        return;
    }
    for (parent, link) in [(Some("uplink.50"), "uplink.50"), (None, "skep-dm0")] {
        for mode in [SharingMode::Macvlan(MacvlanMode::Bridge), SharingMode::Ipvlan(IpvlanMode::L2, IpvlanFlag::Bridge)]
        {
            let made = node.network.create_shared(shared("own", parent, mode)).await.unwrap();
            assert!(made.owns_parent && made.internal == parent.is_none());
            let one = node.network.create_sandbox(on("one", &["own"])).await.unwrap();
            let two = node.network.create_sandbox(on("two", &["own"])).await.unwrap();
            assert!(reaches(&one.netns, &two.links[0].address.addr().to_string()));
            assert!(inside(&node.netns, "ip -o link").contains(link));
            for sandbox in [one, two] {
                node.network.delete_sandbox(&sandbox.id).await.unwrap();
            }
            node.network.remove_bridge("own").await.unwrap();
            assert!(!inside(&node.netns, "ip -o link").contains(link));
        }
    }
    // Nobody answers ARP requests for addresses in layer 3: other hosts need a route to them.
    inside(&w.nodes[1].netns, &format!("ip route add 10.98.0.0/24 via {}", node.address));
    for mode in [IpvlanMode::L3, IpvlanMode::L3s] {
        let spec = SharedSpec {
            subnet: Some("10.98.0.0/24".parse().unwrap()),
            addressing: Addressing::default(),
            ..shared("routed", Some("uplink"), SharingMode::Ipvlan(mode, IpvlanFlag::Bridge))
        };
        node.network.create_shared(spec).await.unwrap();
        let one = node.network.create_sandbox(on("one", &["routed"])).await.unwrap();
        assert!(inside(&one.netns, "ip route").contains("default dev eth0"));
        assert!(reaches(&one.netns, "10.99.0.12"));
        node.network.delete_sandbox(&one.id).await.unwrap();
        node.network.remove_bridge("routed").await.unwrap();
    }
    node.network.clear().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn links_have_the_names_addresses_routes_and_parameters_that_were_asked_for() {
    let mut w = World::new(1);
    let network = w.nodes[0].network.clone();
    let extras = BridgeExtras {
        reserved: vec!["172.30.0.2".parse().unwrap(), "172.30.0.3".parse().unwrap()],
        link_prefix: Some("lan".into()),
    };
    let asked = BridgeSpec { extras, ..bridge("side", Some("172.30.0.0/24"), false) };
    network.create_bridge(asked).await.unwrap();
    w.restart(0);
    let network = w.nodes[0].network.clone();
    let mut spec = on("one", &["bridge", "side"]);
    spec.link_options = vec![LinkOptions {
        network: LinkKind::Bridge("side".into()),
        gateway_priority: 1,
        sysctls: vec![("ipv4/conf/IFNAME/log_martians".into(), "1".into())],
    }];
    let one = network.create_sandbox(spec.clone()).await.unwrap();
    let shown: Vec<_> = one.links.iter().map(|link| (link.name.as_str(), link.address.to_string())).collect();
    assert_eq!(shown, [("eth0", "172.17.0.2/16".into()), ("lan1", "172.30.0.4/24".into())]);
    assert!(inside(&one.netns, "ip route").contains("default via 172.30.0.1 dev lan1"));
    assert_eq!(inside(&one.netns, "cat /proc/sys/net/ipv4/conf/lan1/log_martians").trim(), "1");
    assert!(reaches(&one.netns, CLIENT));
    w.restart(0);
    let network = w.nodes[0].network.clone();
    assert_eq!(network.create_sandbox(spec).await.unwrap().links, one.links);
    network.clear().await.unwrap();
    let refused = |prefix: &str| {
        let extras = BridgeExtras { link_prefix: Some(prefix.into()), ..BridgeExtras::default() };
        network.create_bridge(BridgeSpec { extras, ..bridge("wrong", None, false) })
    };
    for prefix in ["lan0", "a/b", "fourteen-chars"] {
        assert!(refused(prefix).await.is_err(), "{prefix}");
    }
}
