//! Virtual addresses of services in a sandbox. The destination is translated before the packet leaves the sandbox, so
//! the client's address stays, and a task can connect to itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::{IpNet, Ipv4Net};
use skep_proto::model::kube::namespace::dns_address;
use skep_proto::model::pod::PortRedirect;
use skep_proto::model::service::{EndpointMode, VirtualIp};
use skep_proto::model::view::{NetworkView, ServiceView};
use skep_proto::model::{NetworkId, ServiceId};

use super::balance;
use super::change::{Backends, ViewChange};
use super::node::protocol_number;
use super::overlay::TABLE;
use super::pods::policy::Isolation;
use crate::nft::expr::Verdict;
use crate::nft::patch::TablePatch;
use crate::nft::rule::{Rule, TCP, UDP};
use crate::nft::table::{Chain, Family, Field, Hook, Ip, Kind, MapTo, Set, Table, Value, concat, octets};
use crate::spec::DnsPorts;

pub(super) const DSTNAT: i32 = -100;
pub(super) const SRCNAT: i32 = 100;

/// The tasks behind a virtual address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VipBackends {
    /// Addresses of the tasks, in the order of their numbers.
    pub tasks: Vec<IpAddr>,
    /// Ports that are translated.
    pub redirects: Vec<PortRedirect>,
    /// Whether other ports are refused, if there are `redirects`. Otherwise they lead to the same port of a task.
    pub only_listed: bool,
}

pub type Vips = OrdMap<(NetworkId, IpAddr), Arc<VipBackends>>;

/// The virtual addresses in a view, with their serving tasks. An IPv6 virtual address has the tasks' IPv6 addresses.
/// Tasks keep their numbers from `before` as far as possible.
pub fn vips(view: &NetworkView, backends: &Backends, before: &Vips) -> Vips {
    let services = view.services.values().filter(|s| s.mode == EndpointMode::Vip);
    let there = services.flat_map(|s| s.virtual_ips.iter().map(move |vip| (s, vip)));
    there.map(|(service, vip)| (key(vip), vip_backends(view, backends, service, vip, before))).collect()
}

fn key(vip: &VirtualIp) -> (NetworkId, IpAddr) {
    (vip.network, vip.address.addr())
}

fn vip_backends(
    view: &NetworkView,
    backends: &Backends,
    service: &ServiceView,
    vip: &VirtualIp,
    before: &Vips,
) -> Arc<VipBackends> {
    let ip = Ip::of_net(&vip.address);
    let addresses = backends.reachable(view, service.id).into_iter().flat_map(|endpoint| &endpoint.addresses);
    let addresses = addresses.filter(|a| a.network == vip.network).map(|a| a.address.addr());
    let wanted: BTreeSet<IpAddr> = addresses.filter(|address| Ip::of(*address) == ip).collect();
    let known = before.get(&key(vip));
    let tasks = balance::arrange(known.map_or(&[], |target| target.tasks.as_slice()), &wanted);
    let target = VipBackends { tasks, redirects: service.redirects.clone(), only_listed: false };
    known.filter(|known| ***known == target).cloned().unwrap_or_else(|| Arc::new(target))
}

/// Changed virtual addresses, before and after.
pub type Changed = BTreeMap<(NetworkId, IpAddr), (Option<Arc<VipBackends>>, Option<Arc<VipBackends>>)>;

/// Updates `vips` for the services in `change`, from the view `before` to `after`. `backends` must match `after`.
/// Returns the differences.
pub fn update(
    vips: &mut Vips,
    (before, after): (&NetworkView, &NetworkView),
    backends: &Backends,
    change: &ViewChange<'_>,
) -> Changed {
    let of = |view: &NetworkView, id: &ServiceId| -> Vec<VirtualIp> {
        let service = view.services.get(id).filter(|s| s.mode == EndpointMode::Vip);
        service.map(|service| service.virtual_ips.clone()).unwrap_or_default()
    };
    let known = vips.clone();
    let mut all = Changed::new();
    for vip in change.services.iter().flat_map(|id| of(before, id)) {
        all.insert(key(&vip), (vips.remove(&key(&vip)), None));
    }
    // After all removals, because another service may have taken over the address.
    for id in &change.services {
        let Some(service) = after.services.get(id) else { continue };
        for vip in of(after, id) {
            let target = vip_backends(after, backends, service, &vip, &known);
            vips.insert(key(&vip), target.clone());
            all.entry(key(&vip)).or_insert_with(|| (known.get(&key(&vip)).cloned(), None)).1 = Some(target);
        }
    }
    all.retain(|_, (before, after)| before != after);
    all
}

/// Address of the name server in every sandbox, as in Docker.
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const DNS: u16 = 53;

/// Map from virtual address to the chain of the matching size.
const CHOSEN: &str = "vips";
/// Set of all virtual addresses, including those without tasks.
pub(super) const ALL: &str = "vip-addresses";
/// Map from virtual address and number to a task's address.
const TASKS: &str = "backends";
/// Map from virtual address, protocol and port to the translated port.
const PORTS: &str = "redirects";

/// The tables of a sandbox on these networks. `dns` are the ports of the name server. There is an IPv6 table only if
/// there is an IPv6 virtual address.
pub fn sandbox_tables(vips: &Vips, networks: &BTreeSet<NetworkId>, dns: DnsPorts) -> Vec<Table> {
    // By address, because two networks of the sandbox may have the same one.
    let here = vips.iter().filter(|((network, _), _)| networks.contains(network));
    let here: BTreeMap<IpAddr, &VipBackends> = here.map(|((_, vip), target)| (*vip, &**target)).collect();
    let of = |ip: Ip| here.iter().filter(move |(vip, _)| Ip::of(**vip) == ip).map(|(vip, target)| (*vip, *target));
    let mut tables = vec![sandbox_table(Ip::V4, of(Ip::V4), Some(dns))];
    if of(Ip::V6).next().is_some() {
        tables.push(sandbox_table(Ip::V6, of(Ip::V6), None));
    }
    tables
}

/// Adds what a pod needs to the tables of its sandbox. `nodes` are the addresses from which nodes connect to it, and
/// `shared` is the subnet of the shared network, if it is on that.
pub fn add_for_pod(
    tables: &mut Vec<Table>,
    isolation: &Isolation,
    nodes: &[IpNet],
    shared: Option<Ipv4Net>,
    dns: DnsPorts,
    ipv6: bool,
) {
    if let Some(shared) = shared {
        // For the API and other backends beyond that network. The source was chosen for the virtual address.
        let rules = vec![
            Rule::new().destination(shared).accept(),
            Rule::new().was_dnat().source(shared).oif_not("lo").masquerade(),
        ];
        tables[0].base("api", Kind::Nat, Hook::Postrouting, SRCNAT, rules);
        tables[0].base("kube-dns", Kind::Nat, Hook::Output, DSTNAT, resolver_rules(shared, dns));
    }
    if ipv6 && !isolation.is_open() && tables.len() == 1 {
        tables.push(sandbox_table(Ip::V6, std::iter::empty(), None));
    }
    for (table, ip) in tables.iter_mut().zip([Ip::V4, Ip::V6]) {
        isolation.add_to(table, ip, nodes);
    }
}

/// Leads the address of the Service `kube-dns` to the sandbox's own name server.
pub(super) fn resolver_rules(shared: Ipv4Net, dns: DnsPorts) -> Vec<Rule> {
    dns_address(shared).map(|address| queries(address, dns).into()).unwrap_or_default()
}

fn queries(to: Ipv4Addr, dns: DnsPorts) -> [Rule; 2] {
    [(UDP, dns.udp), (TCP, dns.tcp)].map(|(protocol, port)| {
        Rule::new().destination(Ipv4Net::from(to)).destination_port(protocol, DNS).dnat_to(NAME_SERVER.into(), port)
    })
}

/// The changes of a sandbox's tables for changed virtual addresses on its networks. Chains that become unused are not
/// included.
pub fn sandbox_patches(changed: &Changed, networks: &BTreeSet<NetworkId>) -> Vec<TablePatch> {
    let mut patches = [TablePatch::new(Family::Ipv4, TABLE), TablePatch::new(Family::Ipv6, TABLE)];
    for ((_, vip), (before, after)) in changed.iter().filter(|((network, _), _)| networks.contains(network)) {
        let patch = &mut patches[usize::from(vip.is_ipv6())];
        let before = before.as_deref();
        let after = after.as_deref();
        patch.element(ALL, octets(*vip), after.map(|_| Value::None));
        let chain = after.and_then(|target| chain(Ip::of(*vip), target));
        let goto = chain.as_ref().map(|(name, _)| Value::Verdict(Verdict::Goto(name.clone())));
        patch.element(CHOSEN, octets(*vip), goto);
        if let Some((name, rules)) = chain {
            patch.chain(name, Some(Chain { base: None, rules }));
        }
        for redirect in before.iter().flat_map(|target| &target.redirects) {
            patch.element(PORTS, port_key(*vip, redirect), None);
        }
        for redirect in after.iter().flat_map(|target| &target.redirects) {
            patch.element(PORTS, port_key(*vip, redirect), Some(port(redirect)));
        }
        let old = before.map_or(&[][..], |b| &b.tasks);
        let new = after.map_or(&[][..], |b| &b.tasks);
        for (index, task) in balance::changed_positions(old, new) {
            patch.element(TASKS, task_key(*vip, index), task.map(|task| Value::Bytes(octets(*task))));
        }
    }
    patches.into_iter().filter(|patch| !patch.is_empty()).collect()
}

fn task_key(vip: IpAddr, index: u32) -> Vec<u8> {
    concat(&[&octets(vip), &index.to_ne_bytes()])
}

fn port_key(vip: IpAddr, redirect: &PortRedirect) -> Vec<u8> {
    concat(&[&octets(vip), &[protocol_number(redirect.protocol)], &redirect.port.to_be_bytes()])
}

fn port(redirect: &PortRedirect) -> Value {
    Value::Bytes(redirect.target.to_be_bytes().to_vec())
}

/// The chain for a virtual address with this number of tasks, which all addresses of the same size share; `None`
/// without tasks.
fn chain(ip: Ip, VipBackends { tasks, redirects, only_listed }: &VipBackends) -> Option<(String, Vec<Rule>)> {
    if tasks.is_empty() {
        return None;
    }
    let size = balance::size(tasks.len());
    let thresholds = || balance::thresholds(size).into_iter();
    let balanced = thresholds().map(|below| Rule::of(ip).balance_by_destination(TASKS, below));
    if redirects.is_empty() {
        return Some((format!("balance-{size}"), balanced.collect()));
    }
    let redirected = thresholds().map(|below| Rule::of(ip).balance_by_destination_and_port(TASKS, PORTS, below));
    if *only_listed {
        return Some((format!("listed-{size}"), redirected.collect()));
    }
    Some((format!("redirect-{size}"), redirected.chain(balanced).collect()))
}

fn sandbox_table<'a>(ip: Ip, vips: impl Iterator<Item = (IpAddr, &'a VipBackends)>, dns: Option<DnsPorts>) -> Table {
    let mut table = Table::new(ip.family(), TABLE);
    let mut chosen = Set::map([ip.field()], MapTo::Verdict);
    let mut all = Set::of([ip.field()]);
    let mut tasks = Set::map([ip.field(), Field::Index], MapTo::Fields(vec![ip.field()]));
    let mut ports = Set::map([ip.field(), Field::Protocol, Field::Port], MapTo::Fields(vec![Field::Port]));
    for (vip, target) in vips {
        all.add(octets(vip));
        for redirect in &target.redirects {
            ports.put(port_key(vip, redirect), port(redirect));
        }
        for (position, task) in target.tasks.iter().enumerate() {
            tasks.put(task_key(vip, balance::index(position)), Value::Bytes(octets(*task)));
        }
        if let Some((name, rules)) = chain(ip, target) {
            chosen.put(octets(vip), Value::Verdict(Verdict::Goto(name.clone())));
            table.chain(name, rules);
        }
    }
    let sets = [(CHOSEN, chosen), (ALL, all), (TASKS, tasks), (PORTS, ports)];
    table.sets.extend(sets.map(|(name, set)| (name.to_owned(), set)));
    let choose = || vec![Rule::of(ip).verdict_by_destination(CHOSEN)];
    let mut output: Vec<Rule> = dns.into_iter().flat_map(|dns| queries(NAME_SERVER, dns)).collect();
    output.extend(choose());
    table.base("vip-output", Kind::Nat, Hook::Output, DSTNAT, output);
    table.base("vip-output-again", Kind::Nat, Hook::Output, DSTNAT + 1, choose());
    // For containers that forward packets, such as a proxy in front of nested containers.
    table.base("vip-prerouting", Kind::Nat, Hook::Prerouting, DSTNAT, choose());
    table.base("vip-prerouting-again", Kind::Nat, Hook::Prerouting, DSTNAT + 1, choose());
    // A packet that still has a virtual address as its destination has no task, or no listed port. It is refused, so
    // that the client does not wait.
    let refuse = vec![
        Rule::of(ip).destination_in(ALL).protocol(TCP).reject(true),
        Rule::of(ip).destination_in(ALL).reject(false),
    ];
    table.base("vip-refuse", Kind::Filter, Hook::Output, 0, refuse);
    table
}
