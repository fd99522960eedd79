//! The DNS records that a service, a task and a sandbox contribute, each by itself.

use std::net::IpAddr;

use skep_proto::model::NetworkId;
use skep_proto::model::service::EndpointMode;
use skep_proto::model::view::{EndpointView, ServiceView};

use super::LocalName;
use crate::dns::zone::ZoneKey;

/// Decides which name of an address is its answer to reverse queries: the lowest rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// A name of Kubernetes, by its position among those of its namespace.
    Pod(usize),
    /// A name of the task that has the address.
    Task(usize),
    /// A name of its service.
    Service(usize),
    /// A name of a sandbox on this node.
    Local(usize),
}

impl Rank {
    pub const LOWEST: Self = Self::Pod(0);
}

#[derive(Debug, Clone, Copy)]
pub struct DnsRecord<'a> {
    pub name: &'a str,
    /// The address; `None` if the name only exists and has no address.
    pub to: Option<(IpAddr, Rank)>,
}

/// Records of a service that do not depend on its tasks.
pub fn service(service: &ServiceView, add: &mut impl FnMut(&ZoneKey, DnsRecord<'_>)) {
    let mut networks: Vec<NetworkId> =
        service.virtual_ips.iter().map(|vip| vip.network).chain(service.aliases.keys().copied()).collect();
    networks.sort();
    networks.dedup();
    for network in networks {
        let zone = ZoneKey::Overlay(network);
        for ServiceName { rank, name, tasks } in names_of(service, network) {
            add(&zone, DnsRecord { name, to: None });
            add(&zone, DnsRecord { name: &tasks, to: None });
            for address in virtual_addresses(service, network).filter(IpAddr::is_ipv4) {
                add(&zone, DnsRecord { name, to: Some((address, Rank::Service(rank))) });
            }
        }
    }
}

/// Records of a task, including its part in the names of its service.
pub fn task(task: &EndpointView, service: Option<&ServiceView>, add: &mut impl FnMut(&ZoneKey, DnsRecord<'_>)) {
    for attachment in &task.addresses {
        let network = attachment.network;
        let address = attachment.address.addr();
        let zone = ZoneKey::Overlay(network);
        // A draining task keeps its own names, because it is still reachable. It only gets no new connections through
        // the service.
        let own = std::iter::once(&task.name).chain(&attachment.names);
        // An alias of a service has the same addresses as the service's name.
        let of_service = service.and_then(|service| service.aliases.get(&network));
        let aliases = attachment.aliases.iter().filter(|alias| !of_service.is_some_and(|all| all.contains(alias)));
        let aliases: Vec<_> = if task.serving { aliases.collect() } else { Vec::new() };
        for (rank, name) in own.chain(aliases).enumerate() {
            add(&zone, DnsRecord { name, to: Some((address, Rank::Task(rank))) });
        }
        let Some(service) = service else { continue };
        let by_name = virtual_addresses(service, network).next().is_none();
        // An IPv6 virtual address needs a task with IPv6: otherwise it would refuse connections, and clients try IPv6
        // before IPv4.
        let served =
            virtual_addresses(service, network).filter(|vip| task.serving && vip.is_ipv6() && address.is_ipv6());
        let served: Vec<IpAddr> = served.collect();
        for ServiceName { rank, name, tasks } in names_of(service, network) {
            for vip in &served {
                add(&zone, DnsRecord { name, to: Some((*vip, Rank::Service(rank))) });
            }
            // The names exist as long as there is a task, whether or not it serves.
            let to = task.serving.then_some((address, Rank::Service(rank)));
            add(&zone, DnsRecord { name, to: if by_name { to } else { None } });
            add(&zone, DnsRecord { name: &tasks, to: to.map(|_| (address, Rank::Service(rank + 1))) });
        }
    }
}

/// Records for the names of a namespace of Kubernetes.
pub fn of_pods(names: &[crate::plan::pods::names::Name], mut add: impl FnMut(DnsRecord<'_>)) {
    for (rank, (name, address)) in names.iter().enumerate() {
        add(DnsRecord { name, to: address.map(|address| (address, Rank::Pod(rank))) });
    }
}

/// Records of a sandbox on a network.
pub fn local(local: &LocalName, add: &mut impl FnMut(&ZoneKey, DnsRecord<'_>)) {
    for (rank, name) in local.names.iter().enumerate() {
        for address in &local.addresses {
            add(&local.zone, DnsRecord { name, to: Some((*address, Rank::Local(rank))) });
        }
    }
}

/// Whether a service contributes the same records in both states, including those of its tasks.
pub fn has_same_records(one: Option<&ServiceView>, other: Option<&ServiceView>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return one.is_none() && other.is_none() };
    (&one.name, one.mode, &one.virtual_ips, &one.aliases)
        == (&other.name, other.mode, &other.virtual_ips, &other.aliases)
}

struct ServiceName<'a> {
    rank: usize,
    name: &'a str,
    /// The name that resolves to its tasks.
    tasks: String,
}

/// Names of a service on a network.
fn names_of(service: &ServiceView, network: NetworkId) -> impl Iterator<Item = ServiceName<'_>> {
    let aliases = service.aliases.get(&network).into_iter().flatten();
    let names = std::iter::once(&service.name).chain(aliases).filter(|name| !name.is_empty());
    names.enumerate().map(|(at, name)| ServiceName {
        rank: 2 * at,
        name: name.as_str(),
        tasks: format!("tasks.{name}"),
    })
}

/// The addresses of a service's name; empty if it resolves to the tasks.
fn virtual_addresses(service: &ServiceView, network: NetworkId) -> impl Iterator<Item = IpAddr> {
    let has_any = service.mode == EndpointMode::Vip;
    service.virtual_ips.iter().filter(move |vip| has_any && vip.network == network).map(|vip| vip.address.addr())
}
