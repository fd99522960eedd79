//! The kernel objects of a sandbox: its namespace, links and rules.

mod carrier;
pub(super) mod lifecycle;
mod links;
mod port_check;
mod reshape;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use skep_io::backoff::Backoff;
use skep_proto::model::NetworkId;

use super::Inner;
use super::node::shared::refused_link;
use super::node::{MAIN_TABLE, index_of, redirect_to_loopback, sysctl};
use super::state::{Record, netns_path};
use super::switch::{Attachment, Switch};
use crate::config::{LOOPBACK_TWIN, PORT_GROUP, TASK_GROUP};
use crate::config::{mesh_range, twin_net};
use crate::error::{NetworkError, Step};
use crate::mac::Mac;
use crate::netlink::{Neighbour, Requests, Route, Rtnl, Veth, VethPeer, Via};
use crate::nft::Tables;
use crate::nft::table::{Family, Table};
use crate::plan::overlay::TABLE;
use crate::plan::pods::host_relay::HostRelay;
use crate::plan::pods::policy::Isolation;
use crate::plan::relay;
use crate::plan::vip::add_for_pod;
use crate::plan::vip::{Changed, sandbox_patches, sandbox_tables};
use crate::spec::DnsPorts;
use crate::spec::Sender;
use crate::spec::{LinkKind, SandboxLink, SharingMode};
use crate::sys::changes::ChangeListener;
use crate::sys::netns::{self, Netns};

const LOOPBACK: u32 = 1;
/// How often to check whether a namespace has ended, and the longest pause between checks: 600 ms in total.
const NAMESPACE_END_POLLS: usize = 34;
const NAMESPACE_END_POLL: Duration = Duration::from_millis(20);
/// An existing sandbox.
#[derive(Debug)]
pub struct LiveSandbox {
    pub netns: Netns,
    tables: Tables,
    /// Ports of the name server in the sandbox.
    pub dns: DnsPorts,
    /// Whether the name server confirmed these ports to this process.
    pub is_registered: bool,
    /// Detects changes of its rules.
    pub listener: ChangeListener,
    /// Number of a view whose rules it has; it may have newer ones.
    pub view: u64,
    /// What its rules enforce, as far as this process has loaded them.
    isolation: Isolation,
    /// Addresses behind which its rules have a single task of several.
    sticky: BTreeSet<(NetworkId, IpAddr)>,
    /// MTU of its links to cluster networks in their order, as far as this process has checked them.
    pub sizes: Vec<Option<u32>>,
}

impl LiveSandbox {
    /// A sandbox whose rules have not been read or loaded yet.
    pub fn new(netns: Netns, dns: DnsPorts, is_registered: bool) -> Self {
        let sizes = Vec::new();
        let listener = ChangeListener::default();
        // The IPv6 table exists only if there is an IPv6 virtual address.
        let tables = if is_registered { Tables::default() } else { Tables::taking_over(Family::Ipv6, TABLE) };
        Self {
            netns,
            tables,
            dns,
            is_registered,
            listener,
            view: 0,
            isolation: Default::default(),
            sticky: Default::default(),
            sizes,
        }
    }

    /// Loads the rules for the latest view.
    pub fn load_rules(&mut self, inner: &Inner, record: &Record) -> Result<(), NetworkError> {
        let view = inner.view_number();
        let (isolation, sticky) = self.as_pod(inner, record);
        let tables = self.wanted(inner, record, &isolation);
        if let Err(error) = self.tables.set(&self.netns, tables) {
            // A kernel answers ENOENT for an expression that it lacks.
            let loaded = match error.kind() {
                ErrorKind::NotFound => self.tables.set(&self.netns, self.required(inner, record, &isolation)),
                _ => Err(error),
            };
            loaded.step("load the rules of a sandbox")?;
            if record.published_link6().is_some() && !inner.lacks_relay.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "IPv6 clients reach no program that listens on IPv4: nft_socket or nft_tproxy is missing"
                );
            }
        }
        self.view = view;
        self.isolation = isolation;
        self.sticky = sticky;
        Ok(())
    }

    /// Whether another program changed its rules since the last call.
    pub fn is_changed(&mut self) -> bool {
        self.listener.changed(&self.netns, false).rules && !self.tables.is_last_change_ours(&self.netns)
    }

    /// Its isolation and its sticky addresses by the latest view.
    fn as_pod(&self, inner: &Inner, record: &Record) -> (Isolation, BTreeSet<(NetworkId, IpAddr)>) {
        let (pods, view) = {
            let state = inner.state();
            (state.pods.clone(), state.view.clone())
        };
        let isolation = match record.spec.task {
            Some(task) if !record.spec.is_host_relay => pods.isolation(&view, task),
            _ => None,
        };
        (isolation.unwrap_or_else(|| self.isolation.clone()), pods.sticky().collect())
    }

    fn wanted(&self, inner: &Inner, record: &Record, isolation: &Isolation) -> Vec<Table> {
        let mut tables = self.required(inner, record, isolation);
        if !inner.lacks_relay.load(Ordering::Relaxed)
            && let Some(link) = record.published_link6()
        {
            tables.extend(relay::tables(link, self.dns.tcp));
        }
        tables
    }

    fn required(&self, inner: &Inner, record: &Record, isolation: &Isolation) -> Vec<Table> {
        let (vips, pods, mesh, node) = {
            let state = inner.state();
            (state.vips.clone(), state.pods.clone(), mesh_range(state.infra), state.identity.underlay().v4)
        };
        let networks = record.networks();
        let mut vips = pods.vips_for(&record.spec.id, &vips);
        let relay = host_relay(record);
        if let Some(relay) = relay {
            relay.redirect(&mut vips, node);
        }
        let mut tables = sandbox_tables(&vips, &networks, self.dns);
        if let Some(relay) = relay {
            relay.add_to(&mut tables[0], node, self.dns);
        }
        let gateways = record.links.iter().filter(|link| link.kind == LinkKind::Task).flat_map(SandboxLink::gateways);
        let on_mesh = mesh.into_iter().flat_map(|range| [range.into(), twin_net(range).into()]);
        let nodes: Vec<IpNet> = gateways.map(IpNet::from).chain(on_mesh).collect();
        let shared = pods.subnet_among(&networks);
        let has_ipv6 = record.links.iter().any(|link| link.address6.is_some());
        add_for_pod(&mut tables, isolation, &nodes, shared, self.dns, has_ipv6);
        tables
    }

    /// Applies changes of virtual addresses to its rules.
    pub fn update_rules(&mut self, inner: &Inner, record: &Record, changed: &Changed) -> Result<(), NetworkError> {
        let (isolation, sticky) = self.as_pod(inner, record);
        let has_own_backends = record.spec.is_host_relay || sticky.iter().any(|vip| changed.contains_key(vip));
        if isolation != self.isolation || sticky != self.sticky || has_own_backends {
            return self.load_rules(inner, record);
        }
        let networks = record.networks();
        let patches = sandbox_patches(changed, &networks);
        // The IPv6 table goes with the last IPv6 virtual address.
        let is_last = changed.iter().any(|((_, vip), (_, after))| vip.is_ipv6() && after.is_none()) && {
            let vips = inner.state().vips.clone();
            !vips.keys().any(|(network, vip)| vip.is_ipv6() && networks.contains(network))
        };
        if !is_last && self.tables.patch(&self.netns, &patches).step("change the rules of a sandbox")? {
            return Ok(());
        }
        self.load_rules(inner, record)
    }

    /// Differences between the latest view, the loaded tables and the kernel. Changes nothing.
    pub fn differences(&self, inner: &Inner, record: &Record) -> Result<Vec<String>, NetworkError> {
        let tables = self.wanted(inner, record, &self.as_pod(inner, record).0);
        let mut found = self.tables.differences(&self.netns).step("read the rules of a sandbox")?;
        if !self.tables.is_loaded(&tables) {
            found.push("its virtual addresses do not match the latest view".into());
        }
        Ok(found)
    }
}

/// Creates namespace and links. After an error the caller must call [`remove`].
pub fn build(inner: &Inner, record: &Record) -> Result<Netns, NetworkError> {
    let id = &record.spec.id;
    let netns = Netns::create(&netns_path(&inner.config, id)).step("make a sandbox")?;
    sysctl::write(&netns, &sysctl::SANDBOX).step("set up a sandbox")?;
    if record.spec.is_host_relay {
        sysctl::write(&netns, &sysctl::HOST_RELAY).step("set up a sandbox")?;
    }
    let mut inside = Rtnl::open(&netns).step("open rtnetlink")?;
    inside.send(Requests::new().set_up(LOOPBACK)).step("set up the links of a sandbox")?;
    add_links(inner, &netns, record, &record.links)?;
    Ok(netns)
}

/// Creates links of a sandbox and updates its default route. After an error the caller must call [`remove_links`].
pub fn add_links(inner: &Inner, netns: &Netns, record: &Record, links: &[SandboxLink]) -> Result<(), NetworkError> {
    let mut node = Rtnl::open(&inner.netns).step("open rtnetlink")?;
    for link in links {
        make_link(inner, &mut node, netns, record, link)?;
    }
    set_up_inside(netns, record, links)?;
    for link in links {
        set_parameters(netns, &record.sysctls(link))?;
        carrier::wait(inner, &mut node, record, link).step("wait for the carrier of a link")?;
    }
    set_default_routes(netns, record)
}

/// Sets the requested kernel parameters of a link.
fn set_parameters(netns: &Netns, asked: &[(String, String)]) -> Result<(), NetworkError> {
    let set = || asked.iter().try_for_each(|(path, value)| std::fs::write(format!("/proc/sys/net/{path}"), value));
    if asked.is_empty() { Ok(()) } else { netns.enter(set).flatten().step("set the kernel parameters of a link") }
}

/// Configures the sandbox's ends of its links: addresses and neighbours.
fn set_up_inside(netns: &Netns, record: &Record, links: &[SandboxLink]) -> Result<(), NetworkError> {
    let mut inside = Rtnl::open(netns).step("open rtnetlink")?;
    let mut requests = Requests::new();
    for link in links {
        let index = index_of(&inside, &link.name)?;
        requests.add_address(index, link.address.addr(), link.address.prefix_len());
        let link_local = record.link_local(link);
        if link.address6.is_some() || link_local.iter().any(IpAddr::is_ipv6) {
            sysctl::write(netns, &sysctl::with_ipv6(&link.name)).step("set up IPv6 of a sandbox")?;
        }
        if let Some(address) = link.address6 {
            requests.add_address(index, address.addr(), address.prefix_len());
        }
        for address in link_local {
            requests.add_address(index, address, if address.is_ipv4() { 16 } else { 64 });
        }
        requests.set_up(index);
        match (&link.kind, link.gateway, link.gateway6) {
            (LinkKind::Task, _, _) => {
                for gateway in link.gateways() {
                    requests.replace_neighbour(index, Neighbour::Address(gateway, Mac::GATEWAY));
                }
            }
            // A host firewall that drops by default would also drop the neighbour solicitations.
            (LinkKind::Bridge(_), Some(gateway), Some(gateway6)) => {
                requests.replace_neighbour(index, Neighbour::Address(gateway6.into(), Mac::of(gateway)));
            }
            (LinkKind::Bridge(_) | LinkKind::Overlay(_) | LinkKind::Shared(_), _, _) => {}
        }
    }
    inside.send(&requests).step("set up the links of a sandbox")
}

/// Sets the default routes of a sandbox.
pub fn set_default_routes(netns: &Netns, record: &Record) -> Result<(), NetworkError> {
    let v4 =
        record.default_link().and_then(|link| Some((link, IpAddr::V4(link.gateway?), IpNet::V4(Ipv4Net::default()))));
    let v6 =
        record.default_link6().and_then(|link| Some((link, IpAddr::V6(link.gateway6?), IpNet::V6(Ipv6Net::default()))));
    let mut inside = Rtnl::open(netns).step("open rtnetlink")?;
    let mut requests = Requests::new();
    for (link, gateway, everywhere) in v4.into_iter().chain(v6) {
        let index = index_of(&inside, &link.name)?;
        let via = if gateway.is_unspecified() { Via::Link(index) } else { Via::Gateway(gateway, index) };
        requests.replace_route(everywhere, via, MAIN_TABLE);
    }
    inside.send(&requests).step("set the way out of a sandbox")
}

fn make_link(
    inner: &Inner,
    node: &mut Rtnl,
    netns: &Netns,
    record: &Record,
    link: &SandboxLink,
) -> Result<(), NetworkError> {
    let names = inner.config.names();
    let peer = |mtu| VethPeer { name: &link.name, mac: link.mac, mtu, netns: netns.raw_fd() };
    match &link.kind {
        LinkKind::Overlay(network) => {
            let port = port_name(link.number(), record.slot);
            let id = &record.spec.id;
            let sender = link.sender();
            inner.attach(*network, &Attachment { id, port, sender, link: &link.name, netns })
        }
        LinkKind::Bridge(network) => {
            let bridge = inner.bridge(network)?;
            if link.has_twin() {
                inner.add_twin_subnet(&bridge)?;
            }
            // The bridge's own MAC address, so that frames that are redirected to the loopback link are accepted as
            // addressed to this host.
            let mac = Some(Mac::of(bridge.gateway()));
            let index = index_of(node, &bridge.link(&names))?;
            let name = names.bridge_port(record.slot, link.number());
            let mtu = bridge.options.mtu.unwrap_or(inner.mtu());
            let veth = Veth { name: &name, mac, mtu, bridge: Some(index), group: PORT_GROUP, peer: peer(mtu) };
            let made = node.send(Requests::new().delete_link(&name).add_veth(&veth));
            made.map_err(|source| NetworkError::of_port(source, network))?;
            let port = index_of(node, &name)?;
            let mut requests = Requests::new();
            requests.no_own_address6(port).set_port(port, inner.port_flags(&bridge)).set_up(port);
            if let Some(neighbour) = link.neighbour6() {
                requests.replace_neighbour(index, neighbour);
            }
            node.send(&requests).step("set up a link to a bridge")?;
            if let Some(address) = link.address6 {
                redirect_to_loopback(node, port, Some(address.addr()), LOOPBACK_TWIN);
            }
            Ok(())
        }
        LinkKind::Shared(network) => inner.make_shared_link(node, netns, record.slot, network, link),
        LinkKind::Task => {
            let name = names.task_link(record.slot);
            let mtu = inner.mtu();
            let mac = Some(Mac::GATEWAY);
            let veth = Veth { name: &name, mac, mtu, bridge: None, group: TASK_GROUP, peer: peer(mtu) };
            node.send(Requests::new().delete_link(&name).add_veth(&veth)).step("make a task link")?;
            set_up_task_link(inner, node, record, link)
        }
    }
}

/// Configures the node's end of a task link: the gateway address, which all task links share, and a route to the task's
/// address.
pub fn set_up_task_link(
    inner: &Inner,
    node: &mut Rtnl,
    record: &Record,
    link: &SandboxLink,
) -> Result<(), NetworkError> {
    let name = &inner.config.names().task_link(record.slot);
    let mut parameters = sysctl::of_link(name, &sysctl::TASK_LINK);
    match link.address6 {
        Some(_) => parameters.extend(sysctl::with_ipv6(name)),
        None => parameters.push((format!("ipv6/conf/{name}/disable_ipv6"), "1")),
    }
    sysctl::write(&inner.netns, &parameters).step("set up a task link")?;
    let index = index_of(node, name)?;
    let mut requests = Requests::new();
    for gateway in link.gateways() {
        requests.add_address(index, gateway, if gateway.is_ipv4() { 32 } else { 128 });
    }
    for address in link.addresses() {
        requests.replace_neighbour(index, Neighbour::Address(address, link.mac));
        requests.replace_route(IpNet::from(address), Via::Link(index), MAIN_TABLE);
    }
    if let Some(route) = relayed_route(record, index) {
        // Each relay has one, and the oldest is used: connections through it would break if a newer one took over.
        requests.append_route(route);
    }
    node.send(&requests).step("set up a task link")?;
    if let Some(address) = link.address6 {
        redirect_to_loopback(node, index, Some(address.addr()), LOOPBACK_TWIN);
    }
    Ok(())
}

fn host_relay(record: &Record) -> Option<HostRelay<'_>> {
    if record.spec.is_host_relay { HostRelay::of(&record.links) } else { None }
}

/// The node's route through a host relay, whose task link has this index. It ends with that link.
pub fn relayed_route(record: &Record, index: u32) -> Option<Route> {
    let (subnet, gateway) = host_relay(record)?.route();
    Some(Route { to: subnet.into(), via: Via::Gateway(gateway.into(), index), table: MAIN_TABLE })
}

/// Removes links and namespace. Tries all steps, and returns the first error.
pub fn remove(inner: &Inner, record: &Record) -> Result<(), NetworkError> {
    let first = netns::remove(&netns_path(&inner.config, &record.spec.id)).step("remove a sandbox");
    let removed = take_links(inner, record, &record.links, true);
    first.and(removed)
}

/// Removes links of an existing sandbox.
pub fn remove_links(inner: &Inner, record: &Record, links: &[SandboxLink]) -> Result<(), NetworkError> {
    take_links(inner, record, links, false)
}

fn take_links(inner: &Inner, record: &Record, links: &[SandboxLink], with_netns: bool) -> Result<(), NetworkError> {
    let names = inner.config.names();
    let of_node: Vec<String> = links
        .iter()
        .filter_map(|link| match &link.kind {
            LinkKind::Overlay(_) => None,
            // A shared one has this name until it is inside.
            LinkKind::Bridge(_) | LinkKind::Shared(_) => Some(names.bridge_port(record.slot, link.number())),
            LinkKind::Task => Some(names.task_link(record.slot)),
        })
        .collect();
    let node = Rtnl::open(&inner.netns).step("open rtnetlink");
    let mut result = node.and_then(|mut node| {
        let mut requests = Requests::new();
        for link in &of_node {
            requests.delete_link(link);
        }
        for link in links {
            if let (LinkKind::Bridge(bridge), Some(neighbour)) = (&link.kind, link.neighbour6())
                && let Ok(bridge) = inner.bridge(bridge)
                && let Some(bridge) = node.index_of(&bridge.link(&names)).step("read a link")?
            {
                requests.delete_neighbour(bridge, neighbour);
            }
        }
        if with_netns {
            wait_until_gone(&node, &of_node)?;
        }
        node.send(&requests).step("delete the links of a sandbox")
    });
    for link in links {
        if let LinkKind::Overlay(network) = &link.kind {
            let detached = inner.detach(*network, record, &port_name(link.number(), record.slot));
            result = result.and(detached);
        }
        if matches!(link.kind, LinkKind::Shared(_)) && !with_netns {
            let inside = Netns::open(&netns_path(&inner.config, &record.spec.id)).and_then(|netns| Rtnl::open(&netns));
            let deleted = inside.and_then(|mut inside| inside.send(Requests::new().delete_link(&link.name)));
            result = result.and(deleted.step("delete a link of a sandbox"));
        }
    }
    result
}

/// Gives the kernel time to remove the namespace with its links. The kernel removes all pending namespaces together,
/// whereas deleting a link by itself waits until every CPU has released it: some 20 ms on a busy host, under the single
/// rtnetlink lock. A process that is still in the namespace keeps it alive; the links are deleted then.
fn wait_until_gone(node: &Rtnl, links: &[String]) -> Result<(), NetworkError> {
    for pause in Backoff::new(Duration::from_millis(1), NAMESPACE_END_POLL).take(NAMESPACE_END_POLLS) {
        let mut left = false;
        for link in links {
            left |= node.index_of(link).step("read a link")?.is_some();
        }
        if !left {
            break;
        }
        std::thread::sleep(pause);
    }
    Ok(())
}

pub fn port_name(number: usize, slot: u32) -> String {
    format!("p{slot}.{number}")
}

impl Inner {
    /// Creates a link that shares one of the node, and moves it into the sandbox.
    fn make_shared_link(
        &self,
        node: &mut Rtnl,
        netns: &Netns,
        slot: u32,
        network: &str,
        link: &SandboxLink,
    ) -> Result<(), NetworkError> {
        let unknown = || NetworkError::UnknownBridge { name: network.to_owned() };
        let network = self.state().shared.get(network).cloned().ok_or_else(unknown)?;
        let names = self.config.names();
        let parent = index_of(node, &network.parent_link(&names))?;
        // A link of the node may have the same name as the new one in the sandbox.
        let name = names.bridge_port(slot, link.number());
        let mac = Some(link.mac).filter(|mac| *mac != Mac([0; 6]));
        let mut requests = Requests::new();
        requests.delete_link(&name).add_sharing_link(&name, parent, network.mode, mac);
        let module = if matches!(network.mode, SharingMode::Macvlan(_)) { "macvlan" } else { "ipvlan" };
        node.send(&requests).map_err(|source| refused_link(source, &network.name, module))?;
        let index = index_of(node, &name)?;
        node.send(Requests::new().move_link(index, netns.raw_fd(), &link.name)).step("move a link into a sandbox")
    }

    fn attach(&self, network: NetworkId, attachment: &Attachment<'_>) -> Result<(), NetworkError> {
        let cell = self.switches.of(&network);
        let mut switch = cell.lock();
        if switch.is_none() {
            let (view, infra) = {
                let state = self.state();
                (state.view.clone(), state.infra)
            };
            let wanted = view.networks.get(&network).ok_or(NetworkError::UnknownNetwork { network })?;
            *switch = Some(Switch::create(&self.config, infra, &self.netns, wanted, self.open_path(wanted)?)?);
        }
        let (view, node) = {
            let state = self.state();
            (state.view.clone(), state.identity.node)
        };
        let result = match switch.as_mut() {
            Some(switch) => switch.attach(attachment, &view, node),
            None => Ok(()),
        };
        if result.is_err()
            && switch.as_ref().is_some_and(Switch::is_unused)
            && let Some(Err(error)) = switch.take().map(Switch::remove)
        {
            tracing::warn!(%error, network.id = %network, "cannot remove an unused switch");
        }
        result
    }

    fn detach(&self, network: NetworkId, record: &Record, port: &str) -> Result<(), NetworkError> {
        let cell = self.switches.of(&network);
        let mut switch = cell.lock();
        let Some(there) = switch.as_mut() else { return Ok(()) };
        let result = there.detach(&record.spec.id, port);
        if there.is_unused()
            && let Some(unused) = switch.take()
        {
            return result.and(unused.remove());
        }
        result
    }
}

/// Ports that a switch should have, by name.
pub fn ports_of(
    records: &BTreeMap<crate::spec::SandboxId, Record>,
    network: NetworkId,
) -> BTreeMap<String, (crate::spec::SandboxId, Sender)> {
    let mut ports = BTreeMap::new();
    for record in records.values() {
        for link in &record.links {
            if link.kind == LinkKind::Overlay(network) {
                ports.insert(port_name(link.number(), record.slot), (record.spec.id.clone(), link.sender()));
            }
        }
    }
    ports
}
