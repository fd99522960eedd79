//! The adapter between the agent and the network layer.
//!
//! The network layer runs as long as the daemon; joining and leaving a cluster only change its addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use ipnet::IpNet;
use skep_agent::network::{Network, NetworkError as ViewError};
use skep_network::config::{MeshReplies, twin_net};
use skep_network::mac::Mac;
use skep_network::{
    Addressing, BridgeAttachment, BridgeExtras, BridgeOptions, BridgeSpec, BridgeSpec6, Config as NetworkConfig,
    HostPort, LinkKind, NetdClient, NetworkError, NodeIdentity, NodeNetwork, OverlayAttachment, Resolver, SandboxId,
    SandboxLink, SandboxSpec, SharedSpec,
};
use skep_proto::model::container::DnsConfig;
use skep_proto::model::doctor::Question;
use skep_proto::model::engine::PortBinding;
use skep_proto::model::network::Subnet;
use skep_proto::model::view::NetworkView;
use skep_proto::model::{NetworkId, NodeId};
use skep_runner::network::{
    Bridge, BridgeRequest, Encryption, Examined, Link, LinkOptions, LinkTo, LinkedNetwork, NameLink, Sandbox,
    SandboxError, SandboxRequest, Sharing,
};
use skep_runner::{NetworkLayer, Owner};

use super::config::Config;

/// How long a worker delays doctor's probes of other nodes. If it is behind NAT, they open the path that the managers'
/// probes are to test.
const MANAGERS_FIRST: Duration = Duration::from_secs(1);
/// UDP port of VXLAN for unencrypted networks.
const VXLAN_PORT: u16 = 4789;
/// Time for trying out connections, within the time that doctor has for a node.
const CONNECTIVITY: Duration = Duration::from_secs(8);

pub struct ClusterNetwork {
    layer: NodeNetwork,
    /// For sandboxes that ask for nothing else.
    dns: DnsConfig,
}

impl ClusterNetwork {
    /// Starts the network layer before it is known whether the node is in a cluster: local bridges work, and networks
    /// of the cluster continue with the view that an earlier process received. `data_path` is the address for overlays.
    ///
    /// # Errors
    /// When the kernel refuses, or a setting is invalid.
    pub fn start(
        config: &Config,
        data_path: IpAddr,
        names: Arc<dyn NetdClient>,
        netd: PathBuf,
    ) -> anyhow::Result<Self> {
        let settings = NetworkConfig {
            state_dir: config.root.join("network"),
            run_dir: config.run_dir.clone(),
            vxlan_port: VXLAN_PORT,
            mesh_replies: MeshReplies::for_this_kernel(),
            wireguard_port: config.wireguard_port,
            prefix: "sk".into(),
            bridge_subnet: config.bridge_subnet,
            bridge: config.defaults.bridge.clone(),
            pools: config.defaults.pools.clone(),
            infra: config.infra_subnet,
            netd_exe: netd,
        };
        let identity = NodeIdentity { node: None, data_path: vec![data_path] };
        let layer = NodeNetwork::start(settings, identity, names).context("starting the node's network")?;
        Ok(Self { layer, dns: config.defaults.dns.clone() })
    }

    /// Switches the network layer to the cluster that the node has joined.
    ///
    /// # Errors
    /// When the kernel refuses, or the data path is invalid.
    pub async fn enter_cluster(&self, node: NodeId, data_path: IpAddr) -> anyhow::Result<()> {
        self.layer.enter(node, vec![data_path]).await.context("joining the cluster's network")
    }

    /// Removes the networks of the cluster that the node has left.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn leave_cluster(&self) -> anyhow::Result<()> {
        self.layer.leave().await.context("leaving the cluster's network")
    }

    /// The addresses at which other nodes reach this one, that of the data path first. They change with the host's
    /// interfaces, so callers poll them. Returns `data_path` alone when the kernel cannot be asked.
    pub async fn announced(&self, data_path: IpAddr) -> Vec<IpAddr> {
        let layer = self.layer.clone();
        let announced = skep_io::task::spawn_blocking(move || layer.announced()).await;
        match announced {
            Ok(Ok(addresses)) if !addresses.is_empty() => addresses,
            Ok(Err(error)) => {
                tracing::warn!(error = skep_proto::chain(&error), "cannot read the node's addresses");
                vec![data_path]
            }
            Ok(Ok(_)) | Err(_) => vec![data_path],
        }
    }

    /// Whether the node's tasks can use their IPv6 addresses.
    pub fn speaks_ipv6(&self) -> bool {
        self.layer.speaks_ipv6()
    }

    /// The latest view from the managers.
    pub fn view(&self) -> Arc<NetworkView> {
        self.layer.view()
    }

    pub fn layer(&self) -> &NodeNetwork {
        &self.layer
    }

    fn bridge(&self, made: &skep_network::Bridge) -> Bridge {
        let v4 = Subnet {
            subnet: IpNet::V4(made.subnet),
            range: made.addressing.range.map(IpNet::V4),
            gateway: IpAddr::V4(made.gateway()),
        };
        let subnets = [v4].into_iter().chain(made.ipv6.map(subnet6)).collect();
        Bridge { name: made.name.clone(), link: self.layer.link_of(made), subnets }
    }
}

#[async_trait]
impl Network for ClusterNetwork {
    async fn apply(&self, view: Arc<NetworkView>) -> Result<(), ViewError> {
        self.layer.apply(view).await.map_err(|error| ViewError(skep_proto::chain(&error)))
    }

    fn silent_peers(&self) -> tokio::sync::watch::Receiver<BTreeSet<NodeId>> {
        self.layer.silent_peers()
    }

    async fn dead_hosts(&self, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let dead = self.layer.dead_hosts(nodes).await;
        dead.inspect_err(|error| tracing::debug!(%error, "cannot probe other hosts")).unwrap_or_default()
    }
}

#[async_trait]
impl NetworkLayer for ClusterNetwork {
    async fn create_sandbox(&self, request: SandboxRequest) -> Result<Sandbox, SandboxError> {
        let made = self.layer.create_sandbox(specification(&request, &self.dns)?).await.map_err(error)?;
        Ok(sandbox(&made, request.owner, &self.view()))
    }

    async fn reshape_sandbox(&self, request: SandboxRequest) -> Result<Sandbox, SandboxError> {
        let made = self.layer.reshape_sandbox(specification(&request, &self.dns)?).await.map_err(error)?;
        Ok(sandbox(&made, request.owner, &self.view()))
    }

    async fn rejoin(
        &self,
        owner: Owner,
        bridges: Vec<skep_runner::network::BridgeJoin>,
    ) -> Result<Sandbox, SandboxError> {
        let mut request = SandboxRequest::new(owner);
        request.join(bridges);
        let added = specification(&request, &self.dns)?;
        let mut spec = self.layer.specification(&added.id).map_err(error)?;
        // A task has no other bridge than the default one, and no options of its own.
        spec.bridges.retain(|attachment| attachment.bridge == skep_network::DEFAULT_BRIDGE);
        spec.bridges.extend(added.bridges);
        spec.link_options = added.link_options;
        let made = self.layer.reshape_sandbox(spec).await.map_err(error)?;
        Ok(sandbox(&made, owner, &self.view()))
    }

    async fn delete_sandbox(&self, owner: Owner) -> Result<(), SandboxError> {
        self.layer.delete_sandbox(&sandbox_id(owner)).await.map_err(error)
    }

    async fn sandbox(&self, owner: Owner) -> Option<Sandbox> {
        let found = self.layer.sandbox(&sandbox_id(owner)).await?;
        Some(sandbox(&found, owner, &self.view()))
    }

    async fn sandboxes(&self) -> Vec<Sandbox> {
        let all = self.layer.sandboxes().await;
        let view = self.view();
        all.iter().filter_map(|found| Some(sandbox(found, Owner::parse(found.id.as_str())?, &view))).collect()
    }

    fn keep_addresses(&self, addresses: Vec<IpAddr>) {
        self.layer.keep_addresses(addresses);
    }

    async fn create_bridge(&self, request: BridgeRequest) -> Result<Bridge, SandboxError> {
        let spec = bridge_spec(&request)?;
        if let Some(sharing) = &request.sharing {
            return self.layer.create_shared(shared_spec(spec, sharing)).await.map(|made| shared(&made)).map_err(error);
        }
        if let Some(known) = self.layer.bridges().into_iter().find(|b| b.name == request.name) {
            self.layer.change_bridge(&known.name, spec.options).await.map_err(error)?;
            return Ok(self.bridge(&known));
        }
        self.layer.create_bridge(spec).await.map(|made| self.bridge(&made)).map_err(error)
    }

    async fn remove_bridge(&self, name: &str) -> Result<(), SandboxError> {
        self.layer.remove_bridge(name).await.map_err(error)
    }

    fn bridges(&self) -> Vec<Bridge> {
        let shared = self.layer.shared_networks().iter().map(shared).collect::<Vec<_>>();
        self.layer.bridges().iter().map(|made| self.bridge(made)).chain(shared).collect()
    }

    fn overlays(&self) -> Vec<NetworkId> {
        self.view().networks.keys().copied().collect()
    }

    async fn is_internal(&self, network: NetworkId) -> Result<bool, SandboxError> {
        self.layer.is_internal(network).await.map_err(error)
    }

    fn mesh_subnets(&self) -> Vec<IpNet> {
        let infra = self.layer.infra();
        let twin = if let IpNet::V4(net) = infra { Some(twin_net(net).into()) } else { None };
        [infra].into_iter().chain(twin).collect()
    }

    async fn encryption(&self) -> Encryption {
        super::encryption::status(&self.layer).await
    }

    async fn examine(&self, question: &Question) -> Examined {
        let layer = &self.layer;
        let known = layer.known();
        let node = layer.node().map(|node| node.to_string());
        let own = question.members.iter().find(|member| Some(&member.id) == node.as_ref());
        let addresses = layer.peer_addresses();
        let name = |id: NodeId| {
            let address = addresses.get(&id);
            let id = id.to_string();
            let member = question.members.iter().find(|member| member.id == id);
            match (member, address) {
                (Some(member), _) => member.name.clone(),
                // A manager that asks recognizes the nodes that it has left out by their ids.
                (None, Some(address)) if own.is_none() => address.to_string(),
                (None, _) => id,
            }
        };
        let managing = own.and_then(|own| own.manager).map(|address| address.port());
        let pairs = async {
            if known.is_none() {
                return Vec::new();
            }
            if own.is_some() && managing.is_none() {
                tokio::time::sleep(MANAGERS_FIRST).await;
            }
            [layer.examine_families(name), layer.examine_pairs(&name).await].concat()
        };
        let local = async {
            let kernel = layer.examine_kernel().await;
            // The test container loads the node's rules again, which would repair them before they are compared.
            let drift = layer.examine_drift().await;
            ([kernel, layer.examine_connectivity(CONNECTIVITY).await].concat(), drift)
        };
        let (pairs, (mut checks, drift)) = tokio::join!(pairs, local);
        checks.extend(pairs.into_iter().chain(drift));
        checks.extend(layer.examine_ports(managing).await);
        checks.extend(layer.examine_firewall(managing).await);
        Examined { node, checks, known }
    }
}

fn sandbox_id(owner: Owner) -> SandboxId {
    SandboxId::new(owner.to_string()).expect("ids consist of letters and digits")
}

fn specification(request: &SandboxRequest, defaults: &DnsConfig) -> Result<SandboxSpec, SandboxError> {
    let mut spec = SandboxSpec::new(sandbox_id(request.owner));
    spec.task = match request.owner {
        Owner::Task(task) => Some(task),
        Owner::Container(_) => None,
    };
    for join in &request.overlays {
        let attachment = OverlayAttachment::new(join.network, &join.addresses, join.names.clone());
        spec.overlays
            .push(attachment.ok_or_else(|| SandboxError::Invalid("an overlay network gave no IPv4 address".into()))?);
    }
    spec.mesh = request.task_link;
    for join in &request.bridges {
        let address = join.addresses.iter().find_map(|a| match a {
            IpAddr::V4(address) => Some(*address),
            IpAddr::V6(_) => None,
        });
        let address6 = join.addresses.iter().find_map(|a| match a {
            IpAddr::V6(address) => Some(*address),
            IpAddr::V4(_) => None,
        });
        let bridge = join.bridge.clone();
        let names = join.names.clone();
        spec.bridges.push(BridgeAttachment { bridge, address, names, address6, mac: join.mac.map(Mac) });
    }
    spec.host_ports = request
        .ports
        .iter()
        .map(|p| HostPort { bind: p.host_ip, published: p.host_port, target: p.container_port, protocol: p.protocol })
        .collect();
    let last = |(at, port): (usize, &PortBinding)| Some((at, port.host_port_last?));
    spec.ranges = request.ports.iter().enumerate().filter_map(last).collect();
    spec.dns = Resolver::from(&request.dns);
    spec.links = request.links.iter().map(name_link).collect();
    let options = |options: &LinkOptions| skep_network::LinkOptions {
        network: kind(&options.network),
        gateway_priority: options.gateway_priority,
        sysctls: options.sysctls.clone(),
    };
    spec.link_options = request.link_options.iter().map(options).collect();
    spec.is_host_relay = request.is_host_relay;
    spec.extras.no_ipv6 = request.no_ipv6;
    spec.extras.link_local = request.link_local.iter().map(|(network, address)| (kind(network), *address)).collect();
    // Each setting by itself, as with Docker.
    if spec.dns.servers.is_empty() {
        spec.dns.servers.clone_from(&defaults.nameservers);
    }
    if spec.dns.search.is_empty() {
        spec.dns.search.clone_from(&defaults.search);
    }
    if spec.dns.options.is_empty() {
        spec.dns.options.clone_from(&defaults.options);
    }
    Ok(spec)
}

fn kind(network: &LinkedNetwork) -> LinkKind {
    match network {
        LinkedNetwork::Bridge(name) => LinkKind::Bridge(name.clone()),
        LinkedNetwork::Cluster(id) => LinkKind::Overlay(*id),
    }
}

fn name_link(link: &NameLink) -> skep_network::NameLink {
    skep_network::NameLink { network: kind(&link.network), name: link.name.clone(), alias: link.alias.clone() }
}

fn sandbox(made: &skep_network::Sandbox, owner: Owner, view: &NetworkView) -> Sandbox {
    let port = |p: &HostPort| PortBinding {
        protocol: p.protocol,
        container_port: p.target,
        host_ip: p.bind,
        host_port: p.published,
        host_port_last: None,
    };
    Sandbox {
        owner,
        netns: made.netns.clone(),
        links: made.links.iter().map(|l| link(l, view)).collect(),
        ports: made.host_ports.iter().map(port).collect(),
        resolv_conf: made.resolv_conf.clone(),
    }
}

fn link(made: &SandboxLink, view: &NetworkView) -> Link {
    let to = match &made.kind {
        LinkKind::Overlay(id) => {
            let name = view.networks.get(id).map_or_else(|| id.to_string(), |n| n.name.clone());
            LinkTo::Cluster { id: *id, name }
        }
        LinkKind::Bridge(name) | LinkKind::Shared(name) => LinkTo::Bridge(name.clone()),
        LinkKind::Task => LinkTo::Node,
    };
    let is_hidden = made.has_twin();
    let address6 = if is_hidden { None } else { made.address6 };
    let gateway6 = if is_hidden { None } else { made.gateway6 };
    let gateways = made.gateway.map(IpAddr::V4).into_iter().chain(gateway6.map(IpAddr::V6));
    Link {
        to,
        addresses: [IpNet::V4(made.address)].into_iter().chain(address6.map(IpNet::V6)).collect(),
        gateways: gateways.filter(|gateway| !gateway.is_unspecified()).collect(),
        mac: made.mac.0,
        has_hidden_ipv6: is_hidden,
    }
}

/// Refuses more than one subnet of a family: the network layer has one of each.
fn bridge_spec(request: &BridgeRequest) -> Result<BridgeSpec, SandboxError> {
    let mut spec = BridgeSpec { name: request.name.clone(), internal: request.internal, ..BridgeSpec::default() };
    spec.ipv6 = request.ipv6.then(BridgeSpec6::default);
    let asked = &request.options;
    let link = asked.link.clone();
    let mtu = asked.mtu;
    spec.options = BridgeOptions { link, mtu, isolated: asked.isolated, routed: asked.routed };
    spec.extras = BridgeExtras { reserved: request.reserved.clone(), link_prefix: asked.link_prefix.clone() };
    for asked in &request.subnets {
        let mixed = || SandboxError::Invalid(format!("the addresses of {} are not of one family", asked.subnet));
        let second = || SandboxError::Invalid(format!("{} is a second subnet of its family", asked.subnet));
        match (asked.subnet, asked.gateway) {
            (IpNet::V4(subnet), IpAddr::V4(gateway)) => {
                if spec.subnet.replace(subnet).is_some() {
                    return Err(second());
                }
                let range = asked.range.map(|range| if let IpNet::V4(r) = range { Ok(r) } else { Err(mixed()) });
                spec.addressing = Addressing { gateway: Some(gateway), range: range.transpose()? };
            }
            (IpNet::V6(subnet), IpAddr::V6(gateway)) => {
                let no = || SandboxError::Invalid(format!("the subnet {subnet} needs IPv6 on the network"));
                let ipv6 = spec.ipv6.as_mut().ok_or_else(no)?;
                let range = asked.range.map(|range| if let IpNet::V6(r) = range { Ok(r) } else { Err(mixed()) });
                let whole = BridgeSpec6 { subnet: Some(subnet), gateway: Some(gateway), range: range.transpose()? };
                if std::mem::replace(ipv6, whole).subnet.is_some() {
                    return Err(second());
                }
            }
            (IpNet::V4(_), IpAddr::V6(_)) | (IpNet::V6(_), IpAddr::V4(_)) => return Err(mixed()),
        }
    }
    Ok(spec)
}

fn shared_spec(spec: BridgeSpec, sharing: &Sharing) -> SharedSpec {
    SharedSpec {
        name: spec.name,
        subnet: spec.subnet,
        addressing: spec.addressing,
        ipv6: spec.ipv6,
        reserved: spec.extras.reserved,
        internal: spec.internal,
        parent: sharing.parent.clone(),
        mode: sharing.mode,
    }
}

fn shared(made: &skep_network::SharedNetwork) -> Bridge {
    let range = made.addressing.range.map(IpNet::V4);
    let v4 = Subnet { subnet: IpNet::V4(made.subnet), range, gateway: IpAddr::V4(made.gateway()) };
    let subnets = [v4].into_iter().chain(made.ipv6.map(subnet6)).collect();
    Bridge { name: made.name.clone(), link: String::new(), subnets }
}

fn subnet6(v6: skep_network::Bridge6) -> Subnet {
    Subnet { subnet: IpNet::V6(v6.subnet), range: v6.range.map(IpNet::V6), gateway: IpAddr::V6(v6.gateway) }
}

fn error(error: NetworkError) -> SandboxError {
    match error {
        NetworkError::PortTaken { .. }
        | NetworkError::PortUnusable { .. }
        | NetworkError::NoPortLeft { .. }
        | NetworkError::Full { .. }
        | NetworkError::SubnetTaken { .. }
        | NetworkError::Address { .. } => SandboxError::Taken(error.to_string()),
        NetworkError::UnknownBridge { name } => SandboxError::NoSuchBridge(name),
        NetworkError::Bridge { .. } => SandboxError::InUse(error.to_string()),
        NetworkError::Config { .. }
        | NetworkError::NoWayOut { .. }
        | NetworkError::NoEncryption { .. }
        | NetworkError::RangeTaken { .. }
        | NetworkError::Unsupported { .. } => SandboxError::Invalid(error.to_string()),
        NetworkError::Kernel { .. }
        | NetworkError::UnknownNetwork { .. }
        | NetworkError::NoIndex
        | NetworkError::Names { .. } => SandboxError::Unavailable(Box::new(error)),
        NetworkError::RangeTooSmall { .. }
        | NetworkError::PoolExhausted { .. }
        | NetworkError::Differs { .. }
        | NetworkError::UnknownSandbox { .. }
        | NetworkError::Record { .. }
        | NetworkError::Stopped => SandboxError::Failed(Box::new(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(ipv6: bool, subnets: &[(&str, &str)]) -> BridgeRequest {
        let one = |(subnet, gateway): &(&str, &str)| Subnet {
            subnet: subnet.parse().unwrap(),
            range: None,
            gateway: gateway.parse().unwrap(),
        };
        BridgeRequest { name: "b".into(), subnets: subnets.iter().map(one).collect(), ipv6, ..BridgeRequest::default() }
    }

    #[test]
    fn a_bridge_has_at_most_one_subnet_of_each_family() {
        let spec = bridge_spec(&request(true, &[("fd01::/64", "fd01::1"), ("10.1.0.0/24", "10.1.0.9")])).unwrap();
        assert_eq!(spec.subnet.map(|s| s.to_string()).as_deref(), Some("10.1.0.0/24"));
        assert_eq!(spec.addressing.gateway.map(|g| g.to_string()).as_deref(), Some("10.1.0.9"));
        assert_eq!(spec.ipv6.and_then(|v6| v6.gateway).map(|g| g.to_string()).as_deref(), Some("fd01::1"));
        let chosen = bridge_spec(&request(true, &[])).unwrap();
        assert_eq!((chosen.subnet, chosen.ipv6), (None, Some(BridgeSpec6::default())));
        assert_eq!(bridge_spec(&request(false, &[])).unwrap().ipv6, None);
        let wrong = [
            request(false, &[("fd01::/64", "fd01::1")]),
            request(true, &[("fd01::/64", "fd01::1"), ("fd02::/64", "fd02::1")]),
            request(true, &[("10.1.0.0/24", "10.1.0.1"), ("10.2.0.0/24", "10.2.0.1")]),
            request(true, &[("fd01::/64", "10.1.0.1")]),
        ];
        wrong.iter().for_each(|request| assert!(bridge_spec(request).is_err(), "{request:?}"));
    }
}
