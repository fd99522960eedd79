//! Which gateways are probed, and what follows from their answers. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_core::gateway::orders;
use skep_core::gateway::way_in::is_unicast;
use skep_proto::labels::PUBLIC_ADDRESS_LABEL;
use skep_proto::model::doctor::TUNNEL;
use skep_proto::model::way_in::Gateways;
use skep_proto::model::{Node, NodeId, NodeState, Service};

use crate::store::State;

/// Probes in a row that change the verdict on a gateway.
const STREAK: u8 = 3;
const MAX_PROBED: usize = 32;
/// Of each IP version, so that an answer fits into 512 bytes.
const MAX_ADDRESSES: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    /// An answer at any of them counts: few routers let a host reach a public address of its own network.
    pub probed: Vec<IpAddr>,
    /// For DNS. Empty if its label leaves it out, and `None` if no address is known.
    pub published: Option<Vec<IpAddr>>,
    pub is_down: bool,
}

#[derive(Debug, Default)]
pub struct Probes(BTreeMap<NodeId, History>);

#[derive(Debug, Default)]
struct History {
    verdict: Option<Result<(), String>>,
    /// Probes in a row that contradict it.
    streak: u8,
}

pub fn candidates(state: &State) -> Vec<Candidate> {
    let allows_private = state.gateway().records.is_some_and(|records| records.private_addresses);
    let able = state.nodes().values().filter(|node| node.can_be_way_in() && orders::settings(state, node).is_some());
    let mut all: Vec<_> = able.map(|node| candidate(node, allows_private)).collect();
    all.sort_by_key(|one| (one.is_down, one.published.as_ref().is_none_or(Vec::is_empty), one.node));
    all.truncate(MAX_PROBED);
    all
}

fn candidate(node: &Node, allows_private: bool) -> Candidate {
    let known = node.description.data_path.first().copied().into_iter().chain(node.address);
    let known = known.map(|address| address.to_canonical()).filter(|address| is_unicast(*address));
    let own = known.min_by_key(|address| is_private(*address));
    let parse = |text: &str| text.trim().parse().ok().filter(|address| is_unicast(*address));
    let published: Option<Vec<IpAddr>> = match node.spec.annotations.labels.get(PUBLIC_ADDRESS_LABEL) {
        Some(label) if label == "none" => Some(Vec::new()),
        Some(label) => label.split(',').take(MAX_ADDRESSES).map(parse).collect(),
        None => own.filter(|address| allows_private || !is_private(*address)).map(|address| vec![address]),
    };
    let mut probed: Vec<_> = own.into_iter().chain(published.iter().flatten().copied()).collect();
    probed.dedup();
    Candidate { node: node.id, probed, published, is_down: node.state == NodeState::Down }
}

/// Leaves out of `answering` the gateways whose tunnels reach no task of one of the host's services. If none remains,
/// the nodes with those tasks take their place: the leader's probes may fail on the same link.
pub fn for_host(state: &State, host: &str, answering: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    if !state.nodes().values().any(|node| has_closed_tunnel(node)) {
        return answering;
    }
    let homes = |service: &Service| {
        let rows = state.services().reference(service.id).into_iter().flat_map(|own| state.rows_of_service(own));
        let nodes = rows.filter(|(_, row)| row.is_running()).filter_map(|(_, row)| state.nodes().lookup(row.node?));
        nodes.filter(|node| node.state == NodeState::Ready).collect::<Vec<_>>()
    };
    let services: Vec<_> = state.routes_of(host).into_iter().map(|(_, service)| homes(service)).collect();
    let can_serve = |gateway: &Node| {
        services.iter().all(|homes| homes.is_empty() || homes.iter().any(|home| !is_cut(gateway, home)))
    };
    let (able, cut_off): (Vec<_>, Vec<_>) =
        candidates(state).into_iter().partition(|one| state.nodes().get(one.node).is_some_and(|node| can_serve(node)));
    let addresses = |one: &Candidate| one.published.clone().unwrap_or_default();
    let remaining = &answering - &cut_off.iter().flat_map(addresses).collect();
    let is_home = |one: &&Candidate| services.iter().flatten().any(|home| home.id == one.node);
    let of_homes = able.iter().filter(is_home).flat_map(addresses).take(MAX_ADDRESSES).collect();
    let choices = [remaining, if answering.is_empty() { BTreeSet::new() } else { of_homes }];
    choices.into_iter().find(|choice| !choice.is_empty()).unwrap_or(answering)
}

pub fn has_closed_tunnel(node: &Node) -> bool {
    node.description.problems().iter().any(|problem| problem.check == TUNNEL)
}

fn is_cut(one: &Node, other: &Node) -> bool {
    [(one, other), (other, one)].into_iter().any(|(from, to)| {
        from.description.problems().iter().any(|problem| problem.check == TUNNEL && problem.peers.contains(&to.id))
    })
}

impl Probes {
    /// Takes one result for each candidate. `None` while a new one has neither answered nor failed often enough.
    pub fn judge(&mut self, candidates: &[Candidate], results: Vec<Result<(), String>>) -> Option<Gateways> {
        self.0.retain(|node, _| candidates.iter().any(|one| one.node == *node));
        for (one, result) in candidates.iter().zip(results) {
            self.0.entry(one.node).or_default().add(result);
        }
        let mut found = Gateways::default();
        let mut answering = Vec::new();
        for one in candidates {
            match self.0.get(&one.node)?.verdict.as_ref()? {
                Ok(()) => answering.push(one),
                Err(error) => found.silent.extend([(one.node.to_string(), error.clone())]),
            }
            if one.published.is_none() {
                found.unaddressed.insert(one.node.to_string());
            }
        }
        found.answering = answering.iter().map(|one| one.node.to_string()).collect();
        for is_ipv4 in [true, false] {
            let of = |is_down: bool| {
                let nodes = answering.iter().filter(|one| one.is_down == is_down);
                let all = nodes.flat_map(|one| one.published.iter().flatten().copied());
                all.filter(|address| address.is_ipv4() == is_ipv4).take(MAX_ADDRESSES).collect::<Vec<_>>()
            };
            // A gateway without its daemon does not learn of new tasks, so it is only the last resort.
            let current = of(false);
            found.addresses.extend(if current.is_empty() { of(true) } else { current });
        }
        Some(found)
    }
}

impl History {
    fn add(&mut self, result: Result<(), String>) {
        let agrees = self.verdict.as_ref().is_some_and(|verdict| verdict.is_ok() == result.is_ok());
        self.streak = if agrees { 0 } else { self.streak + 1 };
        if self.streak >= STREAK || (self.verdict.is_none() && result.is_ok()) {
            *self = Self { verdict: Some(result), streak: 0 };
        }
    }
}

/// RFC 1918, RFC 6598 and RFC 4193.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}
