//! Finds the effects of an admitted change that its author may not want. Like a refusal, a review concerns only what
//! the change adds.

mod guards;

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_proto::labels::{CONTAINER_NAME_LABEL, EXPOSE_LABEL, VOLUME_POLICY_LABEL};
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::node::Allowance;
use skep_proto::model::service::{PortConfig, Protocol, PublishMode};
use skep_proto::model::{Availability, Node, NodeRole, ServiceSpec, docker_host, volume};

use super::ports;
use super::services::pod_security;
use crate::allocator::owners::Owner;
use crate::placement::filter::suits;
use crate::store::State;

/// The default TCP ports of servers that hold data.
const DATABASES: [(u16, &str); 14] = [
    (1433, "SQL Server"),
    (1521, "Oracle"),
    (2379, "etcd"),
    (3306, "MySQL"),
    (5432, "PostgreSQL"),
    (5984, "CouchDB"),
    (6379, "Redis"),
    (6432, "PgBouncer"),
    (7687, "Neo4j"),
    (9042, "Cassandra"),
    (9200, "Elasticsearch"),
    (11211, "memcached"),
    (26257, "CockroachDB"),
    (27017, "MongoDB"),
];

/// What the author of an admitted change should know of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Review {
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// What cannot work until another service changes. That may be a client's next request, but a release is complete.
    pub faults: Vec<String>,
    /// No node allows what its tasks need: the name of the closest one, and what that lacks.
    pub lacking: Option<(String, Vec<Allowance>)>,
}

/// Reviews the change of a service from `before` to `after`. `state` already contains the change. `None` stands for a
/// service that does not exist.
pub fn review(before: Option<&ServiceSpec>, after: Option<&ServiceSpec>, state: &State) -> Review {
    let mut review = Review::default();
    if let Some(spec) = after {
        of_ports(&mut review, spec, before, state);
        of_allowances(&mut review, spec, before, state);
        let surprises = |spec| [surprises(spec), docker_host::surprises(spec)].concat();
        let known = before.map(surprises).unwrap_or_default();
        review.warnings.extend(before.and_then(|before| stale_identity(before, spec)));
        let added = surprises(spec).into_iter().filter(|text| !known.contains(text));
        review.warnings.extend(added.map(|text| format!("service {}: {text}", spec.annotations.name)));
        let violated = pod_security(spec, state).and_then(|policy| policy.warn.judge_service(spec, before));
        review.warnings.extend(violated.map(|text| format!("service {} would violate {text}", spec.annotations.name)));
    }
    guards::review(&mut review, before, after, state);
    review
}

fn of_ports(review: &mut Review, spec: &ServiceSpec, before: Option<&ServiceSpec>, state: &State) {
    let name = &spec.annotations.name;
    let were_closed = before.is_some_and(|before| ports::are_closed(before, state));
    if ports::are_closed(spec, state) {
        if !were_closed || !ports::added(spec, before).is_empty() {
            review.warnings.push(format!(
                "service {name}: its ports are not published, because all its networks are internal; to publish them, \
                 add a network that is not"
            ));
        }
        return;
    }
    let added = ports::added(spec, if were_closed { None } else { before });
    review.warnings.extend(added.iter().filter_map(|port| open_database(name, port)));
    let mut seen = BTreeSet::new();
    for (port, owner) in ports::conflicts(spec, before, state) {
        if let Owner::Program(node, own) = owner
            && seen.insert(port)
        {
            let text = own.describe(&node.description.hostname);
            review.warnings.push(format!("service {name}: {text}, and that program keeps its clients until it stops"));
        }
    }
    // Managers know only the addresses that nodes use for the cluster.
    let is_known = |address: &IpAddr| {
        let has_it = |node: &Node| node.description.data_path.contains(address) || node.address == Some(*address);
        address.is_loopback() || address.is_unspecified() || state.nodes().values().any(|node| has_it(node))
    };
    let addresses: BTreeSet<_> = spec.ports().filter_map(|port| port.address).collect();
    review.notes.extend(addresses.into_iter().filter(|address| !is_known(address)).map(|address| {
        format!("service {name}: no node is known by the address {address}; its ports are closed unless a node has it")
    }));
}

/// Settings that do not do what they seem to.
fn surprises(spec: &ServiceSpec) -> Vec<&'static str> {
    let labels = &spec.annotations.labels;
    let platforms = &spec.task.placement.platforms;
    let sleeps = Autoscale::of(spec).is_some_and(|autoscale| autoscale.min == 0);
    let all = [
        (
            sleeps && spec.ports().next().is_some(),
            "only its routes wake it from zero tasks or keep it awake; connections to its published ports do not",
        ),
        (
            sleeps && spec.routes().iter().any(|route| route.weight.is_some()),
            "a route with a weight does not wake it from zero tasks while another service answers",
        ),
        (
            labels.get(VOLUME_POLICY_LABEL).is_some_and(|policy| policy == volume::MOVE),
            "the volume policy `move` starts a task elsewhere without its data: write `empty` if you mean that, or \
             `follow` to move the data",
        ),
        // The docker CLI leaves out the architecture arm.
        (
            !platforms.is_empty() && platforms.iter().all(|platform| platform.architecture.is_empty()),
            "its platform names no architecture: an image for 32-bit ARM needs a constraint on node.platform.arch",
        ),
    ];
    all.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}

/// Warns if `expose` or `container_name` changes without new containers. A container keeps the identity with which it
/// was created.
fn stale_identity(before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let differs = |label: &&str| before.annotations.labels.get(*label) != after.annotations.labels.get(*label);
    let is_stale = after.task.restarts_in_place && before.task.containers == after.task.containers;
    let name = &after.annotations.name;
    (is_stale && [CONTAINER_NAME_LABEL, EXPOSE_LABEL].iter().any(differs)).then(|| {
        format!(
            "service {name}: its containers keep their `expose` and `container_name` until they are replaced: `skep service \
             update --force {name}` does that"
        )
    })
}

fn open_database(service: &str, port: &PortConfig) -> Option<String> {
    if port.protocol != Protocol::Tcp || port.address.is_some_and(|address| !address.is_unspecified()) {
        return None;
    }
    let (target, database) = DATABASES.into_iter().find(|(number, _)| *number == port.target)?;
    let nodes = if port.mode == PublishMode::Ingress { "every node" } else { "its nodes" };
    Some(format!(
        "service {service}: {database}'s port {target} is open to the world on {nodes}, even where a firewall such as \
         ufw denies by default. Other services need no published port; to open it to the nodes alone, write \
         \"127.0.0.1:{}:{target}\" in a file for `skep apply`",
        port.published.unwrap_or(target)
    ))
}

fn of_allowances(review: &mut Review, spec: &ServiceSpec, before: Option<&ServiceSpec>, state: &State) {
    let needs = spec.task.allowances();
    let had = before.map(|before| before.task.allowances()).unwrap_or_default();
    if needs.iter().all(|what| had.contains(what)) {
        return;
    }
    let missing = |node: &Node| needs.iter().copied().filter(|what| !node.grants(*what)).collect::<Vec<_>>();
    let suitable =
        state.nodes().values().filter(|node| node.spec.availability == Availability::Active && suits(node, &spec.task));
    let storage = spec.storage.as_deref().cloned().unwrap_or_default();
    let has_data = |node: &Node| {
        storage.nodes.contains(&node.id) || storage.volumes.iter().any(|name| state.volume_on(name, node.id).is_some())
    };
    // Only a manager's socket shows the cluster.
    let best = suitable.min_by_key(|node| {
        (!has_data(node), missing(node).len(), node.spec.role != NodeRole::Manager, &node.description.hostname)
    });
    let Some(node) = best else { return };
    let name = &node.description.hostname;
    let missing = missing(node);
    if !missing.is_empty() {
        review.lacking = Some((name.clone(), missing));
    } else if node.spec.role == NodeRole::Worker && needs.contains(&Allowance::Socket) {
        review.notes.push(format!(
            "service {} gets the socket of a worker such as {name}, which shows only that node's containers",
            spec.annotations.name
        ));
    }
}
