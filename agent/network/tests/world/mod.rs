//! Nodes for tests: network namespaces on a common bridge, each with a [`NodeNetwork`], and a client outside the
//! cluster.
#![allow(dead_code, clippy::unwrap_used, reason = "each test uses its part, and may panic")]

pub mod load;
pub mod netd_process;
pub mod wire;

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use skep_network::config::{DefaultBridge, MeshReplies};
use skep_network::{
    BridgeSpec, Config, FakeNetd, NodeIdentity, NodeNetwork, OverlayAttachment, SandboxId, SandboxSpec,
};
use skep_proto::chain;
use skep_proto::model::network::{INGRESS_VNI, Subnet};
use skep_proto::model::service::{EndpointMode, PortConfig, Protocol, PublishMode, VirtualIp};
use skep_proto::model::view::{EndpointAddress, EndpointView, NetworkView, OverlayNetwork, Peer, ServiceView};
use skep_proto::model::{NetworkId, NodeId, ServiceId, TaskId};
#[allow(unused_imports, reason = "each test uses its part")]
pub use skep_test_support::{eventually, run, within};

static WORLDS: AtomicU32 = AtomicU32::new(0);

/// Address of the client outside the cluster.
pub const CLIENT: &str = "10.99.0.9";
pub const CLIENT6: &str = "2001:db8:99::9";

/// The bridge stands for a network cable. If br_netfilter is loaded, bridged packets would pass the firewall of each
/// new namespace.
const WIRE: &str = "net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0";

/// Nodes and a client on one network.
pub struct World {
    tag: String,
    folder: tempfile::TempDir,
    pub nodes: Vec<Node>,
    pub view: NetworkView,
}

pub struct Node {
    pub netns: PathBuf,
    pub config: Config,
    pub network: NodeNetwork,
    pub netd: Arc<FakeNetd>,
    pub address: Ipv4Addr,
    pub id: NodeId,
}

/// IPv6 address of the node with that number.
pub fn node6(number: u16) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, 0x99, 0, 0, 0, 0, 0x10 + number)
}

pub fn start(netns: &Path, config: &Config, identity: NodeIdentity, netd: &Arc<FakeNetd>) -> NodeNetwork {
    let settings = config.clone();
    let server = netd.clone();
    within(netns, move || NodeNetwork::start(settings, identity, server)).join().unwrap().unwrap()
}

impl World {
    pub fn new(count: u16) -> Self {
        let tag = format!("net{}x{}", std::process::id(), WORLDS.fetch_add(1, Ordering::Relaxed));
        let folder = tempfile::tempdir().unwrap();
        let hub = format!("{tag}-hub");
        run(&format!(
            "ip netns add {hub} && ip -n {hub} link set lo up && ip -n {hub} link add wire type bridge && \
             ip -n {hub} addr add {CLIENT}/24 dev wire && ip -n {hub} link set wire up && \
             ip -n {hub} addr add {CLIENT6}/64 dev wire nodad && \
             nsenter --net=/run/netns/{hub} sysctl -qew {WIRE}"
        ));
        let mut world = Self { tag, folder, nodes: Vec::new(), view: NetworkView::default() };
        for number in 1..=count {
            let ns = world.ns(number);
            let address = Ipv4Addr::new(10, 99, 0, 10 + u8::try_from(number).unwrap());
            run(&format!(
                "ip netns add {ns} && ip -n {ns} link set lo up && \
                 ip -n {hub} link add n{number} type veth peer name uplink netns {ns} && \
                 ip -n {hub} link set n{number} master wire up && ip -n {ns} addr add {address}/24 dev uplink && \
                 ip -n {ns} link set uplink up && ip -n {ns} route add default via {CLIENT} && \
                 ip -n {ns} addr add {}/64 dev uplink nodad && ip -n {ns} route add default via {CLIENT6}",
                node6(number)
            ));
            let id = NodeId(u128::from(number));
            let config = Config {
                state_dir: world.folder.path().join(format!("n{number}")),
                run_dir: world.folder.path().join(format!("r{number}")),
                vxlan_port: 4789,
                mesh_replies: MeshReplies::for_this_kernel(),
                wireguard_port: 51820,
                prefix: "skep".into(),
                bridge_subnet: Some("172.17.0.0/16".parse().unwrap()),
                bridge: DefaultBridge::default(),
                pools: Vec::new(),
                infra: None,
                netd_exe: PathBuf::new(),
            };
            let netns = PathBuf::from(format!("/run/netns/{ns}"));
            let netd = Arc::new(within(&netns, || FakeNetd::with_tunnels().unwrap()).join().unwrap());
            let data_path = vec![IpAddr::V4(address)];
            let network = start(&netns, &config, NodeIdentity { node: Some(id), data_path }, &netd);
            let wireguard = Some(network.wireguard().unwrap());
            let data_path = vec![IpAddr::V4(address), IpAddr::V6(node6(number))];
            world.view.peers.insert(
                id,
                Peer { node: id, index: number, data_path, wireguard, ipv4_only: false, serves_api: false, boot: 1 },
            );
            world.nodes.push(Node { netns, config, network, netd, address, id });
        }
        world
    }

    fn ns(&self, number: u16) -> String {
        format!("{}-n{number}", self.tag)
    }

    pub fn hub(&self) -> PathBuf {
        PathBuf::from(format!("/run/netns/{}-hub", self.tag))
    }

    /// Starts the network layer of a node again, like a new process.
    pub fn restart(&mut self, node: usize) {
        let at = &self.nodes[node];
        let identity = NodeIdentity { node: Some(at.id), data_path: vec![IpAddr::V4(at.address)] };
        self.nodes[node].network = start(&at.netns, &at.config, identity, &at.netd);
    }

    /// Adds the current keys of all nodes to the view.
    pub fn announce(&mut self) {
        for node in &self.nodes {
            let peer = self.view.peers.get_mut(&node.id).unwrap();
            peer.wireguard = Some(node.network.wireguard().unwrap());
        }
    }

    /// Changes the address of a node; a new process would find the new one.
    pub fn move_node(&mut self, node: usize, address: Ipv4Addr) {
        let at = &mut self.nodes[node];
        let inside = format!("nsenter --net={}", at.netns.display());
        run(&format!(
            "{inside} ip addr flush dev uplink scope global && {inside} ip addr add {address}/24 dev uplink && \
             {inside} ip route replace default via {CLIENT}"
        ));
        at.address = address;
        self.view.peers.get_mut(&at.id).unwrap().data_path = vec![IpAddr::V4(address)];
        self.restart(node);
    }

    /// Disables IPv6 on a node; a new process would find none.
    pub fn turn_off_ipv6(&mut self, node: usize) {
        let at = &self.nodes[node];
        run(&format!("nsenter --net={} sysctl -qw net.ipv6.conf.all.disable_ipv6=1", at.netns.display()));
        let peer = self.view.peers.get_mut(&at.id).unwrap();
        peer.ipv4_only = true;
        peer.data_path.retain(IpAddr::is_ipv4);
        self.restart(node);
    }

    /// Removes the IPv4 address of a node; a new process would only find the IPv6 address.
    pub fn leave_ipv6_alone(&mut self, node: usize) {
        let at = &mut self.nodes[node];
        let address = IpAddr::V6(node6(self.view.peers[&at.id].index));
        run(&format!("nsenter --net={} ip -4 addr flush dev uplink", at.netns.display()));
        self.view.peers.get_mut(&at.id).unwrap().data_path = vec![address];
        at.network =
            start(&at.netns, &at.config, NodeIdentity { node: Some(at.id), data_path: vec![address] }, &at.netd);
    }

    /// Gives a node another data path.
    pub async fn enter_with(&mut self, node: usize, data_path: Vec<IpAddr>) {
        let at = &self.nodes[node];
        at.network.enter(at.id, data_path).await.unwrap();
    }

    pub async fn apply(&self) {
        let view = Arc::new(self.view.clone());
        for node in &self.nodes {
            node.network.apply(view.clone()).await.unwrap_or_else(|error| panic!("{}", chain(&error)));
        }
    }

    /// Adds an unencrypted network `10.0.NUMBER.0/24`.
    pub fn plain_network(&mut self, number: u8) -> NetworkId {
        let id = self.network(number);
        self.view.networks.get_mut(&id).unwrap().encrypted = false;
        id
    }

    /// Adds an ingress network with or without encryption, as an operator could.
    pub fn mesh(&mut self, encrypted: bool) {
        let id = self.network(16);
        let mesh = self.view.networks.get_mut(&id).unwrap();
        mesh.vni = INGRESS_VNI;
        mesh.encrypted = encrypted;
        mesh.subnets.clear();
    }

    /// Adds an encrypted network `10.0.NUMBER.0/24`.
    pub fn network(&mut self, number: u8) -> NetworkId {
        let id = NetworkId(u128::from(number));
        let subnet = Subnet {
            subnet: format!("10.0.{number}.0/24").parse().unwrap(),
            range: None,
            gateway: IpAddr::V4(Ipv4Addr::new(10, 0, number, 1)),
        };
        let network = OverlayNetwork {
            id,
            name: format!("net{number}"),
            vni: 4096 + u32::from(number),
            subnets: vec![subnet],
            internal: false,
            encrypted: true,
            mtu: None,
            port: 0,
        };
        self.view.networks.insert(id, network);
        id
    }

    /// Adds an encrypted network `10.0.NUMBER.0/24` and `fd00:NUMBER::/64`.
    pub fn dual_network(&mut self, number: u8) -> NetworkId {
        let id = self.network(number);
        let gateway: std::net::Ipv6Addr = format!("fd00:{number}::1").parse().unwrap();
        let subnet = format!("fd00:{number}::/64").parse().unwrap();
        let second = Subnet { subnet, range: None, gateway: IpAddr::V6(gateway) };
        self.view.networks.get_mut(&id).unwrap().subnets.push(second);
        id
    }

    /// Adds another virtual address to a service.
    pub fn add_vip(&mut self, service: ServiceId, network: NetworkId, vip: &str) {
        let vip = VirtualIp { network, address: vip.parse().unwrap() };
        self.view.services.get_mut(&service).unwrap().virtual_ips.push(vip);
    }

    /// Adds a service with a virtual address on a network and published ports.
    pub fn service(
        &mut self,
        number: u128,
        network: NetworkId,
        vip: &str,
        ports: &[(Protocol, u16, u16)],
    ) -> ServiceId {
        let id = ServiceId(number);
        let ports = ports.iter().map(|(protocol, published, target)| PortConfig {
            name: String::new(),
            protocol: *protocol,
            target: *target,
            published: Some(*published),
            mode: PublishMode::Ingress,
            address: None,
        });
        let service = ServiceView {
            id,
            name: format!("service{number}"),
            mode: EndpointMode::Vip,
            virtual_ips: vec![VirtualIp { network, address: vip.parse().unwrap() }],
            aliases: BTreeMap::new(),
            ports: ports.collect(),
            redirects: Vec::new(),
        };
        self.view.services.insert(id, service);
        id
    }

    /// Creates the sandbox of a task, and adds the task to the view for the next [`World::apply`].
    pub async fn task(
        &mut self,
        number: u128,
        node: usize,
        service: Option<ServiceId>,
        network: NetworkId,
        address: &str,
    ) -> skep_network::Sandbox {
        self.task_at(number, node, service, network, &[address]).await
    }

    /// As [`World::task`], with one address per IP version.
    pub async fn task_at(
        &mut self,
        number: u128,
        node: usize,
        service: Option<ServiceId>,
        network: NetworkId,
        addresses: &[&str],
    ) -> skep_network::Sandbox {
        let id = TaskId(number);
        let mut spec = SandboxSpec::new(SandboxId::of_task(id));
        let addresses: Vec<ipnet::IpNet> = addresses.iter().map(|address| address.parse().unwrap()).collect();
        spec.overlays.push(OverlayAttachment::new(network, &addresses, Vec::new()).unwrap());
        spec.task = Some(id);
        let made = self.nodes[node].network.create_sandbox(spec).await;
        let sandbox = made.unwrap_or_else(|error| panic!("{}", chain(&error)));
        let endpoint = EndpointView {
            task: id,
            service,
            node: self.nodes[node].id,
            name: format!("task{number}"),
            addresses: addresses
                .into_iter()
                .map(|address| EndpointAddress { network, address, aliases: Vec::new(), names: Vec::new() })
                .collect(),
            mesh: sandbox.mesh,
            serving: true,
            is_canary: false,
            is_starting: false,
            spec_version: 0,
        };
        self.view.endpoints.insert(id, endpoint);
        sandbox
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for node in &self.nodes {
            let network = node.network.clone();
            // On a separate runtime, because the test's runtime is busy unwinding.
            let cleared = thread::spawn(move || tokio::runtime::Runtime::new().unwrap().block_on(network.clear()));
            if let Err(error) = cleared.join().unwrap() {
                eprintln!("clear: {}", chain(&error));
            }
            let _ = Command::new("umount").args(["-R", "-l"]).arg(&node.config.state_dir).output();
        }
        let list = fs::read_dir("/run/netns").into_iter().flatten().flatten();
        for name in list.filter_map(|entry| entry.file_name().into_string().ok()) {
            if name.starts_with(&format!("{}-", self.tag)) {
                let _ = Command::new("ip").args(["netns", "del", &name]).output();
            }
        }
    }
}

/// A TCP server that sends `NAME ADDRESS` to each client, with the client's address as the server sees it.
pub fn serve_tcp(netns: &Path, port: u16, name: &str) {
    let name = name.to_owned();
    let listener = within(netns, move || TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap()).join().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let peer = stream.peer_addr().unwrap();
            let _ = stream.write_all(format!("{name} {}", peer.ip().to_canonical()).as_bytes());
        }
    });
}

/// A TCP connection from a fixed local port.
pub fn hold_tcp(netns: &Path, from: u16, to: impl Into<IpAddr>, port: u16) -> std::io::Result<TcpStream> {
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket, sockopt};
    let to = to.into();
    within(netns, move || {
        let (family, any) = match to {
            IpAddr::V4(_) => (AddressFamily::INET, IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            IpAddr::V6(_) => (AddressFamily::INET6, IpAddr::V6(Ipv6Addr::UNSPECIFIED)),
        };
        let fd = socket(family, SocketType::STREAM, None)?;
        sockopt::set_socket_reuseaddr(&fd, true)?;
        sockopt::set_socket_timeout(&fd, sockopt::Timeout::Send, Some(TIMEOUT))?;
        bind(&fd, &SocketAddr::new(any, from))?;
        connect(&fd, &SocketAddr::new(to, port))?;
        Ok(TcpStream::from(fd))
    })
    .join()
    .unwrap()
}

/// Reads from a connection until it is closed.
pub fn read(mut stream: TcpStream) -> std::io::Result<String> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// A UDP server with the same replies as [`serve_tcp`].
pub fn serve_udp(netns: &Path, port: u16, name: &str) {
    let name = name.to_owned();
    let socket = within(netns, move || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap()).join().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 64];
        while let Ok((_, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(format!("{name} {}", from.ip().to_canonical()).as_bytes(), from);
        }
    });
}

const TIMEOUT: Duration = Duration::from_secs(3);

/// The reply of a TCP server to a client in the namespace.
pub fn ask_tcp(netns: &Path, to: &str) -> std::io::Result<String> {
    let to: SocketAddr = to.parse().unwrap();
    within(netns, move || {
        let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    })
    .join()
    .unwrap()
}

/// The reply of a UDP server to a client in the namespace.
pub fn ask_udp(netns: &Path, to: &str) -> std::io::Result<String> {
    UdpClient::connect(netns, to)?.ask()
}

/// A client that keeps its port, so that conntrack sees one flow.
pub struct UdpClient(UdpSocket);

impl UdpClient {
    pub fn connect(netns: &Path, to: &str) -> std::io::Result<Self> {
        let to: SocketAddr = to.parse().unwrap();
        let any = if to.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
        let socket = within(netns, move || UdpSocket::bind((any, 0))).join().unwrap()?;
        socket.connect(to)?;
        Ok(Self(socket))
    }

    pub fn ask(&self) -> std::io::Result<String> {
        self.ask_within(TIMEOUT)
    }

    /// Asks with a short timeout, where the request may be dropped.
    pub fn poll(&self) -> Option<String> {
        self.ask_within(Duration::from_millis(300)).ok()
    }

    fn ask_within(&self, timeout: Duration) -> std::io::Result<String> {
        self.0.set_read_timeout(Some(timeout))?;
        self.0.send(b"?")?;
        let mut buffer = [0; 64];
        let length = self.0.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }
}

/// Whether a ping that should be answered is answered. The timeout is long, because on a busy machine both the packets
/// and ping itself wait for a CPU.
pub fn reaches(netns: &Path, to: &str) -> bool {
    ping(netns, to, 10)
}

/// Whether a ping is answered, with a short timeout; for addresses that should be unreachable.
pub fn pings(netns: &Path, to: &str) -> bool {
    ping(netns, to, 2)
}

fn ping(netns: &Path, to: &str, seconds: u32) -> bool {
    let net = format!("--net={}", netns.display());
    let output = Command::new("nsenter")
        .args([net.as_str(), "busybox", if to.contains(':') { "ping6" } else { "ping" }])
        .args(["-c1", "-W", &seconds.to_string(), to])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let no_route = String::from_utf8_lossy(&output.stderr).contains("Network is unreachable");
    assert!(text.contains("1 packets transmitted") || no_route, "no ping was tried: {output:?}");
    output.status.success()
}

/// A local bridge to create.
pub fn bridge(name: &str, subnet: Option<&str>, internal: bool) -> BridgeSpec {
    let subnet = subnet.map(|subnet| subnet.parse().unwrap());
    BridgeSpec { name: name.into(), subnet, internal, ..BridgeSpec::default() }
}
