//! Published ports of the routing mesh: the tasks behind each port, and the resulting part of the node's tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use skep_proto::model::ServiceId;
use skep_proto::model::kube::backends::{Frontend, Listener, Resolved};
use skep_proto::model::service::{Protocol, PublishMode};
use skep_proto::model::view::{EndpointView, NetworkView};

use super::balance;
use super::change::{Backends, ViewChange};
use super::node::{in_ip, protocol_number};
use super::pods::namespace_of;
use crate::config::PUBLISHED_MARK;
use crate::nft::expr::Verdict;
use crate::nft::patch::TablePatch;
use crate::nft::rule::Rule;
use crate::nft::table::{Chain, Field, Ip, MapTo, Set, Table, Value, address_and_port, concat, octets, service_key};

/// The tasks behind a published port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// Port on which the tasks listen.
    pub target: u16,
    /// Addresses on the task links, in the order of their numbers. Empty for an address that is left to one of
    /// the node's [own programs](super::listeners).
    pub tasks: Vec<Ipv4Addr>,
    /// Those of `tasks` that have IPv6, in the order of their numbers in the IPv6 table.
    pub twins: Vec<Ipv4Addr>,
}

impl Published {
    fn tasks_of(&self, ip: Ip) -> &[Ipv4Addr] {
        match ip {
            Ip::V4 => &self.tasks,
            Ip::V6 => &self.twins,
        }
    }
}

/// A port of the node, which the routing mesh publishes or on which a program listens. A port that is published on one
/// address is open only on the nodes that have it.
///
/// The node's record has the fields in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListenPort {
    pub protocol: Protocol,
    pub number: u16,
    /// `None` for all addresses.
    pub address: Option<IpAddr>,
}

impl ListenPort {
    /// It sorts before the ports with the same protocol and number on one address.
    pub fn on_all_addresses(protocol: Protocol, number: u16) -> Self {
        Self { protocol, number, address: None }
    }
}

/// All published ports of the routing mesh. A port without tasks is not included: the node refuses connections to it,
/// as to any closed port.
pub type Ingress = OrdMap<ListenPort, Arc<Published>>;

/// The published ports in a view. Tasks keep their numbers from `before` as far as possible.
pub fn ingress(view: &NetworkView, backends: &Backends, before: &Ingress) -> Ingress {
    view.services.keys().flat_map(|id| published(view, backends, *id, before)).collect()
}

/// The ports that a service publishes, with or without tasks.
pub fn ports(view: &NetworkView, service: ServiceId) -> impl Iterator<Item = (ListenPort, u16)> {
    let ports = view.services.get(&service).into_iter().flat_map(|service| &service.ports);
    let ports = ports.filter(|port| port.mode == PublishMode::Ingress);
    ports.filter_map(|port| {
        let published = ListenPort { protocol: port.protocol, number: port.published?, address: port.address };
        Some((published, port.target))
    })
}

fn published(
    view: &NetworkView,
    backends: &Backends,
    service: ServiceId,
    before: &Ingress,
) -> Vec<(ListenPort, Arc<Published>)> {
    let mut ports = ports(view, service).peekable();
    if ports.peek().is_none() {
        return Vec::new();
    }
    let address = |mesh: Option<IpAddr>| match mesh {
        Some(IpAddr::V4(address)) => Some(address),
        _ => None,
    };
    let has_ipv6 = |task: &EndpointView| view.peers.get(&task.node).is_none_or(|peer| !peer.ipv4_only);
    let reachable = backends.reachable(view, service);
    let serving = || reachable.iter().copied();
    let own: Vec<_> = serving().filter_map(|task| Some((address(task.mesh)?, has_ipv6(task)))).collect();
    let name = &view.services[&service].name;
    let namespace = view.namespaces.get(namespace_of(name));
    let of_frontend = |ListenPort { protocol, number, .. }| {
        let is_it = |frontend: &Frontend| {
            (&frontend.owner, frontend.protocol, &frontend.listener) == (name, protocol, &Listener::Port(number))
        };
        let (service, frontend) = namespace?.frontends().find(|(_, frontend)| is_it(frontend))?;
        let (target, servers) = Resolved::of(namespace?, view).behind(service, frontend);
        let servers = servers
            .into_iter()
            .map(|(task, address)| (address, task.and_then(|id| view.endpoints.get(&id)).is_some_and(has_ipv6)));
        Some((target, servers.into_iter().collect::<Vec<_>>()))
    };
    let rules = |(port, target)| {
        let (target, servers) = of_frontend(port).unwrap_or_else(|| (target, own.clone()));
        let known = before.get(&port);
        let arrange = |ip| {
            let wanted = servers.iter().filter(|(_, has_ipv6)| ip == Ip::V4 || *has_ipv6).map(|(address, _)| *address);
            balance::arrange(
                known.map_or(&[], |known| known.tasks_of(ip)),
                &wanted.into_iter().collect::<BTreeSet<_>>(),
            )
        };
        let published = Published { target, tasks: arrange(Ip::V4), twins: arrange(Ip::V6) };
        (port, known.filter(|known| ***known == published).cloned().unwrap_or_else(|| Arc::new(published)))
    };
    ports.map(rules).filter(|(_, published)| !published.tasks.is_empty()).collect()
}

/// Changed published ports, before and after.
pub type Changed = BTreeMap<ListenPort, (Option<Arc<Published>>, Option<Arc<Published>>)>;

/// Updates `ingress` for the services in `change`, from the view `before` to `after`. `backends` must match `after`.
/// Returns the differences.
pub fn update(
    ingress: &mut Ingress,
    (before, after): (&NetworkView, &NetworkView),
    backends: &Backends,
    change: &ViewChange<'_>,
) -> Changed {
    let known = ingress.clone();
    let mut all = Changed::new();
    for (port, _) in change.services.iter().flat_map(|id| ports(before, *id)) {
        if let Some(gone) = ingress.remove(&port) {
            all.insert(port, (Some(gone), None));
        }
    }
    // After all removals, because another service may have taken over the port.
    for (port, published) in change.services.iter().flat_map(|id| published(after, backends, *id, &known)) {
        ingress.insert(port, published.clone());
        all.entry(port).or_insert_with(|| (known.get(&port).cloned(), None)).1 = Some(published);
    }
    all.retain(|_, (before, after)| before != after);
    all
}

/// Map from protocol and port to the chain of the matching size.
pub const PORTS: &str = "ingress-ports";
/// Map from protocol, port and number to a task's address and port.
const TASKS: &str = "ingress-tasks";
/// The same two for ports on one address, which follows the protocol in their keys.
pub const BOUND_PORTS: &str = "ingress-bound-ports";
const BOUND_TASKS: &str = "ingress-bound-tasks";

/// Adds the published ports to a table of the node.
pub fn add_to(table: &mut Table, ip: Ip, ingress: &Ingress) {
    for (is_bound, service) in
        [(false, vec![Field::Protocol, Field::Port]), (true, vec![Field::Protocol, ip.field(), Field::Port])]
    {
        let mut ports = Set::map(service.clone(), MapTo::Verdict);
        let mut tasks = Set::map([service, vec![Field::Index]].concat(), MapTo::Fields(vec![ip.field(), Field::Port]));
        for (port, published) in
            ingress.iter().filter(|(port, _)| port.address.is_some() == is_bound && is_of(ip, **port))
        {
            if published.tasks.is_empty() {
                ports.put(key(*port), Value::Verdict(Verdict::Accept));
            }
            let Some((name, rules)) = chain(ip, is_bound, published) else { continue };
            ports.put(key(*port), Value::Verdict(Verdict::Goto(name.clone())));
            table.chain(name, rules);
            for (position, task) in published.tasks_of(ip).iter().enumerate() {
                tasks.put(task_key(*port, balance::index(position)), value(ip, *task, published.target));
            }
        }
        let names = maps(is_bound);
        table.sets.extend([(names.ports.to_owned(), ports), (names.tasks.to_owned(), tasks)]);
    }
}

/// The changes of a node's table for changed published ports. Chains that become unused are not included.
pub fn patch(name: &str, ip: Ip, changed: &Changed) -> TablePatch {
    let mut patch = TablePatch::new(ip.family(), name);
    for (port, (before, after)) in changed.iter().filter(|(port, _)| is_of(ip, **port)) {
        let MapNames { ports, tasks } = maps(port.address.is_some());
        let chain = after.as_deref().and_then(|published| chain(ip, port.address.is_some(), published));
        let goto = chain.as_ref().map(|(name, _)| Value::Verdict(Verdict::Goto(name.clone())));
        patch.element(ports, key(*port), goto);
        if let Some((name, rules)) = chain {
            patch.chain(name, Some(Chain { base: None, rules }));
        }
        let ends = |published: &Option<Arc<Published>>| -> Vec<(Ipv4Addr, u16)> {
            let ends = published
                .iter()
                .flat_map(|published| published.tasks_of(ip).iter().map(|task| (*task, published.target)));
            ends.collect()
        };
        for (index, end) in balance::changed_positions(&ends(before), &ends(after)) {
            patch.element(tasks, task_key(*port, index), end.map(|(task, target)| value(ip, *task, *target)));
        }
    }
    patch
}

struct MapNames {
    ports: &'static str,
    tasks: &'static str,
}

fn maps(is_bound: bool) -> MapNames {
    if is_bound { MapNames { ports: BOUND_PORTS, tasks: BOUND_TASKS } } else { MapNames { ports: PORTS, tasks: TASKS } }
}

fn is_of(ip: Ip, port: ListenPort) -> bool {
    port.address.is_none_or(|address| Ip::of(address) == ip)
}

fn key(port: ListenPort) -> Vec<u8> {
    let protocol = protocol_number(port.protocol);
    match port.address {
        Some(address) => concat(&[&[protocol], &octets(address), &port.number.to_be_bytes()]),
        None => service_key(protocol, port.number),
    }
}

fn task_key(port: ListenPort, index: u32) -> Vec<u8> {
    concat(&[&key(port), &index.to_ne_bytes()])
}

fn value(ip: Ip, task: Ipv4Addr, target: u16) -> Value {
    Value::Bytes(address_and_port(in_ip(ip, task), target))
}

/// The chain for a port with this number of tasks, which all ports of the same size share; `None` without tasks.
fn chain(ip: Ip, is_bound: bool, published: &Published) -> Option<(String, Vec<Rule>)> {
    let count = published.tasks_of(ip).len();
    if count == 0 {
        return None;
    }
    let size = balance::size(count);
    let draw = |below| match is_bound {
        true => Rule::of(ip).balance_by_address_and_service(BOUND_TASKS, below),
        false => Rule::of(ip).balance_by_service(TASKS, below),
    };
    let rules = balance::thresholds(size).into_iter().map(draw);
    let rules = std::iter::once(Rule::of(ip).or_ct_mark(PUBLISHED_MARK)).chain(rules);
    Some((format!("ingress-{}{size}", if is_bound { "bound-" } else { "" }), rules.collect()))
}
