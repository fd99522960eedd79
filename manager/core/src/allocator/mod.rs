//! Allocates VXLAN identifiers and subnets of networks, virtual addresses and published ports of services, and
//! addresses of tasks.
//!
//! It is one planner with one key, because all decisions compete for the same pools. A plan serves the networks first,
//! then the services, then the new tasks. What needs an allocation that is not stored yet waits for a later plan.
//!
//! Guarantees:
//! - The store checks each allocation again when it applies it, so a plan on an older state cannot allocate twice.
//! - A task leaves the state new only when it has every address that its spec requires.
//! - A task that cannot get an address records the reason, and does not block the other tasks.

mod backlog;
pub(crate) mod owners;
mod pool;
mod ports;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use skep_proto::model::addressing::{self, Family, SUBNET6, first_host, unique_local};
use skep_proto::model::network::LAST_VNI;
use skep_proto::model::network::Subnet;
use skep_proto::model::service::{Endpoint, EndpointMode, VirtualIp};
use skep_proto::model::status::Reason;
use skep_proto::model::{Cluster, Network, NetworkId, Service};

use self::backlog::Backlog;
pub(crate) use self::ports::DYNAMIC as DYNAMIC_PORTS;
use crate::admission::ports::are_closed;
use crate::reconcile::{Env, Plan, Planner};
use crate::store::claims::Claims;
use crate::store::{Change, Group, Kind, Matching, NetworkRef, Reference, State, TaskRow, Touched};

/// VXLAN identifiers are allocated from here on, as by swarmkit. Lower ones are for manual use (RFC 7348: 24 bits).
const FIRST_VNI: u32 = 4097;
/// The maximum number of tasks that get addresses in one round.
const ROUND: usize = 2000;

#[derive(Debug, Default)]
pub struct Allocator(Backlog);

impl Planner for Allocator {
    type Key = ();
    const NAME: &'static str = "allocator";

    fn keys(&self, _: &State) -> Vec<()> {
        vec![()]
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<()> {
        // Nothing is allocated to a node.
        let is_needed = touched.objects.iter().any(|o| o.kind != Kind::Node) || state.unallocated().next().is_some();
        if is_needed { vec![()] } else { Vec::new() }
    }

    fn plan(&mut self, state: &State, (): (), _: &mut Env<'_>) -> Plan {
        self.plan_missing(state)
    }
}

/// Allocations of this plan, which the state does not contain yet.
#[derive(Debug, Default)]
struct Allocations {
    addresses: BTreeSet<(u32, IpAddr)>,
    cursors: BTreeMap<(u32, Family), IpAddr>,
    /// Networks that get their subnets by this plan.
    networks: BTreeSet<NetworkId>,
    /// Full networks, with their error text, so that they are not searched again.
    full: BTreeMap<(u32, Family), String>,
    /// Services that cannot get what they require, by handle, with the reason.
    stuck: BTreeMap<u32, String>,
    /// The fixed addresses of all services, which nothing else gets.
    fixed: BTreeSet<(NetworkId, IpAddr)>,
}

/// Something cannot be allocated.
enum Unavailable {
    /// It waits for another allocation.
    Later,
    /// It is impossible, for this reason.
    Impossible(String),
}

impl Allocator {
    /// Plans all missing allocations.
    pub fn plan_missing(&mut self, state: &State) -> Plan {
        let backlog = &mut self.0;
        let mut plan = Plan::default();
        backlog.update(state);
        let mut allocations = Allocations { fixed: backlog.fixed_addresses(), ..Allocations::default() };
        networks(state, &backlog.networks, &mut allocations, &mut plan);
        services(state, &mut backlog.services, &mut allocations, &mut plan);
        tasks(state, &mut allocations, &mut plan);
        plan
    }
}

fn tasks(state: &State, allocations: &mut Allocations, plan: &mut Plan) {
    // An impossible allocation counts against the round only once, when its reason is recorded, so that it does not
    // block the other tasks.
    let mut round = ROUND;
    for (handle, row) in state.unallocated() {
        match task(state, handle, row, allocations) {
            Ok(group) => {
                plan.groups.push(group);
                round -= 1;
            }
            Err(Unavailable::Later) => {}
            Err(Unavailable::Impossible(detail)) => {
                if let Some(change) = state.explain_task(handle, row, Some(&Reason::NotAllocated { detail })) {
                    plan.groups.push(Group::of(change));
                    round -= 1;
                }
            }
        }
        if round == 0 {
            break;
        }
    }
}

fn networks(state: &State, waiting: &Matching<Network>, allocations: &mut Allocations, plan: &mut Plan) {
    let mut taken = state.claims().clone();
    for network in waiting.values() {
        let Some(changed) = with_subnets(state, network, &taken) else { continue };
        taken.add(&changed);
        allocations.networks.insert(network.id);
        plan.groups.push(Group::of(Change::update(&changed)));
    }
}

/// The network with its VXLAN identifier and its subnets; `None` if one of them is not available.
pub(crate) fn with_subnets(state: &State, network: &Network, taken: &Claims) -> Option<Network> {
    let asked = network.spec.asked_vni().filter(|vni| taken.next_vni(*vni) == Some(*vni));
    let vni = asked.or_else(|| taken.next_vni(FIRST_VNI).filter(|vni| *vni <= LAST_VNI))?;
    Some(Network { vni: Some(vni), subnets: subnets_for(state, network, taken)?, ..network.clone() })
}

/// The network's subnets, IPv4 first; `None` if one of them is not available.
fn subnets_for(state: &State, network: &Network, taken: &Claims) -> Option<Vec<Subnet>> {
    let mut subnets = vec![subnet_for(state, network, Family::V4, taken)?];
    if network.spec.ipv6 {
        subnets.push(subnet_for(state, network, Family::V6, taken)?);
    }
    Some(subnets)
}

/// The requested subnet of a family, or the next free one of the pools.
fn subnet_for(state: &State, network: &Network, family: Family, taken: &Claims) -> Option<Subnet> {
    let mut asked = network.spec.ipam.iter().filter_map(|config| Some((config.subnet?.trunc(), config)));
    let asked = asked.find(|(subnet, _)| Family::of(subnet.addr()) == family);
    let (subnet, range, gateway) = match asked {
        // A subnet that overlaps another network would be refused where it is applied.
        Some((subnet, _)) if taken.overlap(subnet).is_some() => return None,
        Some((subnet, config)) => (subnet, config.range, config.gateway),
        None => {
            let cluster = state.cluster()?;
            let next_free = |taken: &Claims| match family {
                Family::V4 => pool::next_free(&cluster.address_pools, family, cluster.subnet_size, taken),
                Family::V6 => pool::next_free(&pools6(cluster), family, SUBNET6, taken),
            };
            // If the nodes' networks cover the pools, an overlap is better than no network. A finding reports it.
            let free = next_free(&with_networks_of_nodes(state, taken)).or_else(|| next_free(taken))?;
            (free, None, None)
        }
    };
    let gateway = gateway.or_else(|| first_host(subnet))?;
    Some(Subnet { subnet, range, gateway })
}

/// An overlay hides these networks from its tasks, if it overlaps them.
fn with_networks_of_nodes(state: &State, taken: &Claims) -> Claims {
    let mut all = taken.clone();
    for node in state.nodes().values() {
        node.description.networks.iter().for_each(|network| all.add_subnet(*network));
    }
    all
}

/// Pools for IPv6 subnets: the cluster's, or a prefix derived from its id if it has none.
fn pools6(cluster: &Cluster) -> Vec<IpNet> {
    let given: Vec<IpNet> =
        cluster.address_pools.iter().filter(|pool| Family::of(pool.addr()) == Family::V6).copied().collect();
    if given.is_empty() { vec![unique_local(&cluster.id.0.to_be_bytes()).into()] } else { given }
}

/// Allocates the endpoints of the services in `open`, and removes from `open` the services that need nothing more.
fn services(state: &State, open: &mut BTreeSet<u32>, allocations: &mut Allocations, plan: &mut Plan) {
    let mut ports = ports::Ports::of(state);
    open.retain(|handle| {
        let Some(service) = state.services().at(*handle).filter(|service| !service.pending_delete) else {
            return false;
        };
        match endpoint(state, service, allocations, &mut ports) {
            Ok(wanted) if wanted == service.endpoint => return false,
            Ok(endpoint) => plan.groups.push(Group::of(Change::update(&Service { endpoint, ..(**service).clone() }))),
            Err(Unavailable::Later) => {}
            Err(Unavailable::Impossible(text)) => drop(allocations.stuck.insert(*handle, text)),
        }
        true
    });
}

/// The endpoint that a service should have.
fn endpoint(
    state: &State,
    service: &Service,
    allocations: &mut Allocations,
    ports: &mut ports::Ports<'_>,
) -> Result<Endpoint, Unavailable> {
    let spec = service.spec.endpoint.clone().unwrap_or_default();
    let resolved = if are_closed(&service.spec, state) {
        Vec::new()
    } else {
        ports.resolve(service, &spec).ok_or_else(|| Unavailable::Impossible(ports::none_free()))?
    };
    let mut virtual_ips = Vec::new();
    if spec.mode == EndpointMode::Vip {
        for id in overlay_networks(service.spec.task.networks.iter().map(|n| n.target.as_str())) {
            let network = allocated(state, id, allocations)?;
            for subnet in &network.subnets {
                let mut known = service.endpoint.virtual_ips.iter().filter(|v| v.network == id);
                let vip = match known.find(|v| subnet.subnet.contains(&v.address.addr())) {
                    Some(known) => *known,
                    None => VirtualIp { network: id, address: free_address(state, network, subnet, allocations)? },
                };
                virtual_ips.push(vip);
            }
        }
    }
    Ok(Endpoint { spec: Some(spec), ports: resolved, virtual_ips })
}

/// Whether a service has all its allocations.
fn is_allocated(state: &State, service: &Service) -> bool {
    let has_address = |id: NetworkId, subnet: &Subnet| {
        service.endpoint.virtual_ips.iter().any(|v| v.network == id && subnet.subnet.contains(&v.address.addr()))
    };
    let has_all = |id| {
        let network = state.networks().get(id).filter(|network| !network.subnets.is_empty());
        network.is_some_and(|network| network.subnets.iter().all(|subnet| has_address(id, subnet)))
    };
    // A task keeps the ports of its node that it has started with, and a change of networks alone opens or closes them.
    let publishes = service.spec.ports().next().is_some() && !are_closed(&service.spec, state);
    service.endpoint.spec.as_ref() == Some(&service.spec.endpoint.clone().unwrap_or_default())
        && service.endpoint.ports.is_empty() != publishes
        && (service.endpoint.spec.as_ref().is_none_or(|s| s.mode != EndpointMode::Vip)
            || overlay_networks(service.spec.task.networks.iter().map(|n| n.target.as_str())).all(has_all))
}

/// Networks of the cluster among the targets of a spec. The other targets are networks of the node.
fn overlay_networks<'a>(targets: impl Iterator<Item = &'a str> + 'a) -> impl Iterator<Item = NetworkId> + 'a {
    targets.filter_map(|target| target.parse().ok())
}

fn task(state: &State, handle: u32, row: &TaskRow, allocations: &mut Allocations) -> Result<Group, Unavailable> {
    if let Some(attached) = state.attached(handle) {
        let network = state.networks().lookup(attached.network).ok_or_else(network_gone)?;
        let network = allocated(state, network.id, allocations)?;
        let asked = attached.address.map(IpAddr::V4).into_iter().chain(state.asked_address6(handle).map(IpAddr::V6));
        let addresses = addresses_for(state, network, &asked.collect::<Vec<_>>(), allocations)?;
        let task = row.reference(handle);
        let addresses = vec![(attached.network, addresses)];
        return Ok(Group::of(Change::Allocate { task, if_version: row.version, addresses }));
    }
    let spec = state.spec_of(row).ok_or(Unavailable::Later)?;
    let service = row.service.and_then(|r| Some((r, state.services().lookup(r)?)));
    if let Some((reference, service)) =
        service.filter(|(_, s)| s.spec_version == row.spec_version && !is_allocated(state, s))
    {
        let reason = allocations.stuck.get(&reference.handle());
        let name = &service.spec.annotations.name;
        return Err(
            reason.map_or(Unavailable::Later, |text| Unavailable::Impossible(format!("service {name}: {text}")))
        );
    }
    let mut addresses: Vec<(NetworkRef, Vec<IpNet>)> = Vec::new();
    for id in overlay_networks(spec.task.networks.iter().map(|n| n.target.as_str())) {
        let network = allocated(state, id, allocations)?;
        let reference = state.networks().reference(id).ok_or_else(network_gone)?;
        addresses.push((reference, addresses_for(state, network, &[], allocations)?));
    }
    let task = row.reference(handle);
    Ok(Group::of(Change::Allocate { task, if_version: row.version, addresses }))
}

/// One address in each subnet of a network: the requested ones, otherwise any.
fn addresses_for(
    state: &State,
    network: &Network,
    asked: &[IpAddr],
    allocations: &mut Allocations,
) -> Result<Vec<IpNet>, Unavailable> {
    for address in asked {
        let known = addressing::subnet_of(*address, &network.subnets);
        let name = &network.spec.annotations.name;
        known.map_err(|text| {
            Unavailable::Impossible(format!("{text}: network {name} has {}", shown(&network.subnets)))
        })?;
    }
    let one = |subnet: &Subnet| match asked.iter().find(|address| subnet.subnet.contains(*address)) {
        Some(address) => asked_address(state, network, subnet, *address, allocations),
        None => free_address(state, network, subnet, allocations),
    };
    network.subnets.iter().map(one).collect()
}

fn shown(subnets: &[Subnet]) -> String {
    subnets.iter().map(|s| s.subnet.to_string()).collect::<Vec<_>>().join(" and ")
}

/// Allocates a requested address.
fn asked_address(
    state: &State,
    network: &Network,
    subnet: &Subnet,
    address: IpAddr,
    allocations: &mut Allocations,
) -> Result<IpNet, Unavailable> {
    let reference = state.networks().reference(network.id).ok_or_else(network_gone)?;
    let net = subnet.subnet;
    let is_edge = address == net.network() || (address.is_ipv4() && address == net.broadcast());
    let is_taken = is_edge
        || subnet.gateway == address
        || is_reserved(network, address)
        || allocations.fixed.contains(&(network.id, address))
        || state.is_address_used(reference, address)
        || !allocations.addresses.insert((reference.handle(), address));
    if is_taken {
        // Docker's text.
        return Err(Unavailable::Impossible("Address already in use".into()));
    }
    with_prefix(network, subnet, address)
}

fn with_prefix(network: &Network, subnet: &Subnet, address: IpAddr) -> Result<IpNet, Unavailable> {
    let name = &network.spec.annotations.name;
    let net = IpNet::new(address, subnet.subnet.prefix_len());
    net.map_err(|_| Unavailable::Impossible(format!("network {name} has an impossible subnet")))
}

/// Whether the address is reserved by `--aux-address`.
fn is_reserved(network: &Network, address: IpAddr) -> bool {
    network.spec.ipam.iter().flat_map(|config| config.reserved.values()).any(|kept| *kept == address)
}

fn network_gone() -> Unavailable {
    Unavailable::Impossible("a network of the task is gone".into())
}

/// Returns a network if it has its subnets.
fn allocated<'a>(state: &'a State, id: NetworkId, allocations: &Allocations) -> Result<&'a Network, Unavailable> {
    let network = state.networks().get(id).ok_or_else(network_gone)?;
    if allocations.networks.contains(&id) {
        return Err(Unavailable::Later);
    }
    let name = &network.spec.annotations.name;
    let lack = "has no subnet: the requested one overlaps that of another network, or the address pools are exhausted";
    if network.subnets.is_empty() {
        return Err(Unavailable::Impossible(format!("network {name} {lack}")));
    }
    Ok(network)
}

/// The next free address of a subnet after the one allocated last.
fn free_address(
    state: &State,
    network: &Network,
    subnet: &Subnet,
    allocations: &mut Allocations,
) -> Result<IpNet, Unavailable> {
    let reference = state.networks().reference(network.id).ok_or_else(network_gone)?;
    let handle = reference.handle();
    let family = Family::of(subnet.gateway);
    if let Some(text) = allocations.full.get(&(handle, family)) {
        return Err(Unavailable::Impossible(text.clone()));
    }
    let known = || match family {
        Family::V4 => state.address_cursor(reference).map(IpAddr::V4),
        Family::V6 => state.address_cursor6(reference).map(IpAddr::V6),
    };
    let cursor = allocations.cursors.get(&(handle, family)).copied().or_else(known);
    let is_free = |address: IpAddr| {
        !allocations.addresses.contains(&(handle, address))
            && !state.is_address_used(reference, address)
            && !is_reserved(network, address)
            && !allocations.fixed.contains(&(network.id, address))
    };
    let Some(address) = pool::next_address(subnet, cursor, is_free) else {
        let name = &network.spec.annotations.name;
        let text =
            format!("no free address in network {name} ({}): remove tasks or make a larger network", subnet.subnet);
        allocations.full.insert((handle, family), text.clone());
        return Err(Unavailable::Impossible(text));
    };
    allocations.addresses.insert((handle, address));
    allocations.cursors.insert((handle, family), address);
    with_prefix(network, subnet, address)
}
