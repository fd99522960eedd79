//! Network policies, as rules in the sandbox of each pod that they select.
//!
//! The rules see packets after the translation of virtual addresses, and only the first one of a connection. They stay
//! in the kernel while no daemon runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use skep_proto::model::TaskId;
use skep_proto::model::kube::namespace::{NetworkPolicy, PolicyPeer, PolicyPort, PolicyRule, TargetPort, Workload};
use skep_proto::model::service::Protocol;
use skep_proto::model::view::NetworkView;

use super::{Pods, Resolved, namespace_of};
use crate::nft::rule::Rule;
use crate::nft::table::{Hook, Ip, Kind, Set, Table, octets};
use crate::plan::node::protocol_number;

/// After the translation of destinations, and before that of sources.
const FILTER: i32 = 0;

/// What a pod may do. A direction is `None` if no policy restricts it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Isolation {
    ingress: Option<Vec<Allowed>>,
    egress: Option<Vec<Allowed>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Allowed {
    peers: Peers,
    /// `None` for all protocols.
    ports: Option<Vec<Ports>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Peers {
    Any,
    Pods(BTreeSet<IpAddr>),
    Range(IpNet),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ports {
    protocol: Protocol,
    first: u16,
    last: u16,
}

impl Pods {
    /// `None` if the view does not say: the task is no pod, or its workload was deleted. Its rules then stay as they are.
    pub fn isolation(&self, view: &NetworkView, task: TaskId) -> Option<Isolation> {
        let service = view.services.get(&view.endpoints.get(&task)?.service?)?;
        let namespace = self.namespaces.get(namespace_of(&service.name))?;
        let pod = namespace.pods.get(&task)?;
        let policies = namespace.spec.policies.iter().filter(|policy| policy.pods.matches(namespace.labels(pod)));
        let direction = |rules: fn(&NetworkPolicy) -> Option<&Vec<PolicyRule>>, server: Option<&Workload>| {
            let mut lists = policies.clone().filter_map(rules).peekable();
            lists.peek()?;
            Some(lists.flatten().flat_map(|rule| self.allowed(namespace, rule, server)).collect())
        };
        let mut ingress: Option<Vec<_>> = direction(|policy| policy.ingress.as_ref(), Some(namespace.workload(pod)));
        if let Some(allowed) = &mut ingress {
            allowed.extend(self.host_relays());
        }
        Some(Isolation { ingress, egress: direction(|policy| policy.egress.as_ref(), None) })
    }

    /// A relay carries the connections of its whole node. So it counts as that node, and no selector matches it, which is
    /// one of the two ways that Kubernetes allows ("NetworkPolicy and hostNetwork pods").
    fn host_relays(&self) -> Option<Allowed> {
        let with_any = self.namespaces.values().filter(|namespace| {
            let mut templates = namespace.spec.workloads.iter().flat_map(|one| one.earlier.values().chain([one]));
            templates.any(|template| template.has_host_relay)
        });
        let relays = with_any.flat_map(|one| one.pods.values().filter(|pod| one.workload(pod).has_host_relay));
        let addresses: BTreeSet<_> = relays.filter_map(|pod| pod.address).collect();
        (!addresses.is_empty()).then_some(Allowed { peers: Peers::Pods(addresses), ports: None })
    }

    /// `server` has the named ports of an ingress rule. Those of an egress rule are each peer's.
    fn allowed(&self, own: &Resolved, rule: &PolicyRule, server: Option<&Workload>) -> Vec<Allowed> {
        let ports = |server: Option<&Workload>| {
            (!rule.ports.is_empty()).then(|| rule.ports.iter().filter_map(|port| resolve(port, server)).collect())
        };
        let mut all = Vec::new();
        let mut pods: BTreeMap<Option<Vec<Ports>>, BTreeSet<IpAddr>> = BTreeMap::new();
        let mut add_pods = |namespace: &Resolved, selector| {
            for pod in namespace.select(selector).filter(|pod| !namespace.workload(pod).has_host_relay) {
                pods.entry(ports(server.or(Some(namespace.workload(pod))))).or_default().extend(&pod.addresses);
            }
        };
        let everything = Default::default();
        if rule.peers.is_empty() {
            all.push(Allowed { peers: Peers::Any, ports: ports(server) });
            if server.is_none() && rule.ports.iter().any(|port| matches!(port.port, Some(TargetPort::Name(_)))) {
                self.namespaces.values().for_each(|namespace| add_pods(namespace, &everything));
            }
        }
        for peer in &rule.peers {
            match peer {
                PolicyPeer::Pods { namespaces: None, pods } => add_pods(own, pods),
                PolicyPeer::Pods { namespaces: Some(selector), pods } => {
                    let selected = self.namespaces.values().filter(|one| selector.matches(&one.spec.labels));
                    selected.for_each(|namespace| add_pods(namespace, pods));
                }
                PolicyPeer::Block { range, except } => {
                    let ranges = without(range.trunc(), except).into_iter();
                    all.extend(ranges.map(|range| Allowed { peers: Peers::Range(range), ports: ports(server) }));
                }
            }
        }
        all.extend(pods.into_iter().map(|(ports, addresses)| Allowed { peers: Peers::Pods(addresses), ports }));
        all
    }
}

fn resolve(PolicyPort { protocol, port, last }: &PolicyPort, server: Option<&Workload>) -> Option<Ports> {
    let first = match port {
        None => return Some(Ports { protocol: *protocol, first: 0, last: u16::MAX }),
        Some(TargetPort::Number(number)) => *number,
        Some(name) => server?.port(name, *protocol)?,
    };
    Some(Ports { protocol: *protocol, first, last: last.unwrap_or(first) })
}

/// The subnets that cover `range` without the `holes`.
fn without(range: IpNet, holes: &[IpNet]) -> Vec<IpNet> {
    if holes.iter().any(|hole| hole.contains(&range)) {
        return Vec::new();
    }
    let inside: Vec<IpNet> = holes.iter().copied().filter(|hole| range.contains(hole)).collect();
    match range.subnets(range.prefix_len() + 1) {
        Ok(halves) if !inside.is_empty() => halves.flat_map(|half| without(half, &inside)).collect(),
        _ => vec![range],
    }
}

impl Isolation {
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the rules for one IP version. Connections from `nodes` are always accepted, as Kubernetes does for a pod's own
    /// node; any node may be the gateway.
    pub fn add_to(&self, table: &mut Table, ip: Ip, nodes: &[IpNet]) {
        if let Some(allowed) = &self.ingress {
            let nodes = nodes.iter().filter(|range| Ip::of_net(range) == ip).map(|range| Rule::of(ip).source(*range));
            let always = nodes.chain([Rule::of(ip).iif("lo")]).collect();
            let rules = chain(table, ip, "ingress", always, allowed, (Rule::source, Rule::source_in));
            table.base("ingress", Kind::Filter, Hook::Prerouting, FILTER, rules);
        }
        if let Some(allowed) = &self.egress {
            let always = vec![Rule::of(ip).oif("lo")];
            let rules = chain(table, ip, "egress", always, allowed, (Rule::destination, Rule::destination_in));
            table.base("egress", Kind::Filter, Hook::Postrouting, FILTER, rules);
        }
    }
}

/// The conditions that a packet's peer is in a range, and in a set.
type Conditions = (fn(Rule, IpNet) -> Rule, fn(Rule, &str) -> Rule);

fn chain(
    table: &mut Table,
    ip: Ip,
    name: &str,
    always: Vec<Rule>,
    allowed: &[Allowed],
    (in_range, in_set): Conditions,
) -> Vec<Rule> {
    let mut rules = vec![Rule::of(ip).established()];
    rules.extend(always);
    // Neighbour discovery. Kubernetes leaves protocols without ports undefined.
    if ip == Ip::V6 {
        rules.push(Rule::of(ip).protocol(ip.icmp()));
    }
    for (position, Allowed { peers, ports }) in allowed.iter().enumerate() {
        let peer = match peers {
            Peers::Any => Rule::of(ip),
            Peers::Range(range) if Ip::of_net(range) == ip => in_range(Rule::of(ip), *range),
            Peers::Range(_) => continue,
            Peers::Pods(addresses) => {
                let name = format!("{name}-{position}");
                let mut set = Set::of([ip.field()]);
                addresses
                    .iter()
                    .filter(|address| Ip::of(**address) == ip)
                    .for_each(|address| set.add(octets(*address)));
                table.sets.insert(name.clone(), set);
                in_set(Rule::of(ip), &name)
            }
        };
        match ports {
            None => rules.push(peer),
            Some(ports) => {
                for Ports { protocol, first, last } in ports {
                    rules.extend(peer.destination_ports(protocol_number(*protocol), *first..=*last));
                }
            }
        }
    }
    rules.into_iter().map(Rule::accept).chain([Rule::of(ip).drop()]).collect()
}
