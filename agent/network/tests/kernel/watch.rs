//! Configuration that another program removes is restored automatically.
#![expect(clippy::unwrap_used, reason = "a test")]

use skep_network::{BridgeAttachment, HostPort, Sandbox, SandboxId, SandboxSpec};
use skep_proto::model::NetworkId;
use skep_proto::model::service::Protocol;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::world::{CLIENT, World, ask_tcp, eventually, pings, run, serve_tcp};

/// Two nodes that watch their configuration, with tasks on a network, a virtual address, and published ports.
struct Watched {
    w: World,
    net: NetworkId,
    a: Sandbox,
    own: Sandbox,
    plain: Sandbox,
    stop: CancellationToken,
    watching: Vec<JoinHandle<()>>,
}

impl Watched {
    async fn new() -> Self {
        let mut w = World::new(2);
        let net = w.network(1);
        let service = w.service(1, net, "10.0.1.200/24", &[(Protocol::Tcp, 8080, 80)]);
        w.apply().await;
        let a = w.task(1, 0, None, net, "10.0.1.10/24").await;
        let b = w.task(2, 1, Some(service), net, "10.0.1.20/24").await;
        let own = w.task(3, 0, Some(service), net, "10.0.1.21/24").await;
        w.apply().await;
        serve_tcp(&b.netns, 80, "b");
        serve_tcp(&own.netns, 80, "b");
        let mut spec = SandboxSpec::new(SandboxId::new("plain").unwrap());
        spec.bridges.push(BridgeAttachment::default_bridge());
        spec.host_ports = vec![HostPort { bind: None, published: Some(8081), target: 80, protocol: Protocol::Tcp }];
        let plain = w.nodes[0].network.create_sandbox(spec).await.unwrap();
        serve_tcp(&plain.netns, 80, "plain");
        let stop = CancellationToken::new();
        let watching = w.nodes.iter().map(|node| {
            let network = node.network.clone();
            let stop = stop.clone();
            tokio::spawn(async move { network.watch(stop).await })
        });
        let watching = watching.collect();
        let watched = Self { w, net, a, own, plain, stop, watching };
        assert!(watched.works());
        watched
    }

    fn works(&self) -> bool {
        let by_port = |port: u16| ask_tcp(&self.w.hub(), &format!("10.99.0.11:{port}")).ok();
        ask_tcp(&self.a.netns, "10.0.1.200:80").is_ok_and(|text| text == "b 10.0.1.10")
            && (0..6).all(|_| by_port(8080) == Some(format!("b {CLIENT}")))
            && by_port(8081) == Some(format!("plain {CLIENT}"))
            && pings(&self.a.netns, "10.0.1.20")
            && pings(&self.own.netns, "10.0.1.20")
            && pings(&self.a.netns, CLIENT)
    }

    /// Runs each command, and waits until everything works again.
    fn survives(&self, commands: &[String]) {
        for command in commands {
            run(command);
            eventually(command, || self.works());
        }
    }

    /// The beginning of a command in the first node's namespace.
    fn on_node(&self) -> String {
        format!("nsenter --net={}", self.w.nodes[0].netns.display())
    }

    /// Likewise in the namespace of the first node's switch.
    fn on_switch(&self) -> String {
        format!("nsenter --net={}", self.w.nodes[0].config.switch_dir().join(self.net.to_string()).display())
    }

    async fn end(self) {
        self.stop.cancel();
        for watching in self.watching {
            watching.await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs root"]
async fn removed_rules_are_restored_and_repairs_are_not_repeated() {
    let watched = Watched::new().await;
    let node = watched.on_node();
    let switch = watched.on_switch();
    let inside = format!("nsenter --net={}", watched.a.netns.display());
    watched.survives(&[
        format!("{node} nft flush ruleset"),
        format!("{inside} nft flush ruleset"),
        format!(
            "{switch} nft 'flush ruleset; add table bridge skep {{ chain c {{ type filter hook prerouting priority 0; policy drop; }}; }}'"
        ),
        format!("{node} ip rule del priority 5100"),
    ]);
    // If the watch mistook its own repairs for foreign changes, it would repeat them twice a second.
    let is_silent = || run(&format!("timeout 3 {node} ip monitor link address route || true")).is_empty();
    eventually("the kernel reports nothing for three seconds", is_silent);
    // Changes are still noticed after an idle period and after one namespace was removed.
    watched.w.nodes[0].network.delete_sandbox(&watched.plain.id).await.unwrap();
    run(&format!("{node} nft flush ruleset && {inside} nft flush ruleset"));
    eventually("rules are back after a sandbox has gone", || {
        ask_tcp(&watched.a.netns, "10.0.1.200:80").is_ok() && ask_tcp(&watched.w.hub(), "10.99.0.11:8080").is_ok()
    });
    watched.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs root"]
async fn rules_are_restored_while_sandboxes_come_and_go_without_a_pause() {
    let mut watched = Watched::new().await;
    let network = watched.w.nodes[0].network.clone();
    let stop = watched.stop.clone();
    watched.watching.push(tokio::spawn(async move {
        while !stop.is_cancelled() {
            let sandbox = network.create_sandbox(SandboxSpec::new(SandboxId::new("brief").unwrap())).await.unwrap();
            network.delete_sandbox(&sandbox.id).await.unwrap();
        }
    }));
    watched.survives(&[format!("{} nft flush ruleset", watched.on_node())]);
    watched.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs root"]
async fn removed_links_of_the_node_are_restored() {
    let watched = Watched::new().await;
    let node = watched.on_node();
    let links = run(&format!("{node} ip -o link"));
    let named = |start: &str| {
        let names = links.lines().filter_map(|line| line.split([' ', ':', '@']).nth(2));
        names.filter(|name| name.starts_with(start)).map(str::to_owned).collect::<Vec<_>>()
    };
    let task_links = named("skep-t");
    let bridge_ports = named("skep-p");
    assert!(!task_links.is_empty() && !bridge_ports.is_empty(), "{links}");
    watched.survives(&[
        format!("{node} ip link del skep-mesh"),
        format!("{node} ip link del {}", task_links.join(&format!(" && {node} ip link del "))),
        format!("{node} ip link del {}", bridge_ports[0]),
        format!("{node} ip link del skep-br0"),
        format!("{node} ip link set {} nomaster", bridge_ports[0]),
    ]);
    watched.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs root"]
async fn removed_links_and_entries_of_a_switch_are_restored() {
    let watched = Watched::new().await;
    let switch = watched.on_switch();
    let ports = run(&format!("{switch} ip -o link show type veth"));
    let port = ports.split([' ', ':', '@']).nth(2).unwrap();
    watched.survives(&[
        format!("{switch} ip link del {port}"),
        format!("{switch} ip link set vx0 nomaster"),
        format!("{switch} bridge fdb flush dev vx0"),
        format!("{switch} ip link del vx0"),
        format!("{switch} ip link del br0"),
    ]);
    watched.end().await;
}
