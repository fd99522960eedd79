//! Chooses the nodes for the parts of a restore, and points the specs to them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_core::exposure::data::Copies;
use skep_core::placement::groups::{GroupFit, ServiceGroup};
use skep_core::view::View;
use skep_proto::model::stack::storage::{ORDINAL, SLOT};
use skep_proto::model::{NodeId, NodeState, ServiceMode, ServiceSpec};

use super::point::{Part, Point};
use super::services;

/// The id of a node for the record of each part. Data stays on its present node if that is up; otherwise the parts that
/// shared a node share one again.
pub fn choose(point: &Point, state: &View, node_is_off: bool) -> Result<BTreeMap<String, String>, String> {
    let stack = &point.wanted.name;
    let copies = Copies::of(state);
    // Where the point's specs have a folder counts only if the present ones do not have it.
    let present = copies.data(stack, services(state, stack).iter().map(|service| &service.spec));
    let data = [present, copies.data(stack, point.specs())].concat();
    let mut chosen = BTreeMap::new();
    let mut homeless = BTreeMap::<_, Vec<_>>::new();
    for part in &point.parts {
        let owner = data.iter().filter_map(|one| one.place.source()).find(|(name, _)| **name == part.record);
        match owner.and_then(|(_, node)| state.node(node)) {
            Some(node) if node.state == NodeState::Ready => _ = chosen.insert(&part.record, node.id),
            Some(node) if !node_is_off => {
                return Err(format!(
                    "node {} may only be cut off, and still write to {}: make sure that it is off, and add --node-is-off",
                    node.description.hostname, part.name
                ));
            }
            Some(_) | None => homeless.entry(&part.node).or_default().push(part),
        }
    }
    let able: Vec<_> = state.nodes().into_iter().filter(|node| node.state == NodeState::Ready).collect();
    for (hostname, parts) in homeless {
        let sibling =
            point.parts.iter().filter(|part| part.node == *hostname).find_map(|part| chosen.get(&part.record)).copied();
        let unused = || able.iter().filter(|node| chosen.values().all(|used| *used != node.id));
        let namesake = unused().find(|node| node.description.hostname == *hostname);
        let users = point.specs().filter(|spec| parts.iter().any(|part| part.is_mounted_by(spec)));
        let of_replicas = point.parts.iter().filter(|part| users.clone().any(|spec| part.is_mounted_by(spec)));
        let crowded: BTreeSet<_> = of_replicas.filter_map(|part| chosen.get(&part.record)).collect();
        let apart =
            || unused().next().or_else(|| able.iter().find(|node| !crowded.is_empty() && !crowded.contains(&node.id)));
        let preferred =
            sibling.or(namesake.or_else(|| if chosen.is_empty() { None } else { apart() }).map(|node| node.id));
        let group = ServiceGroup {
            services: users.map(on_one_node).collect(),
            nodes: able.iter().map(|node| node.id).collect(),
            preferred,
        };
        let node = match state.fit(&[group]).pop() {
            Some(GroupFit::Node(node)) => node,
            Some(GroupFit::NoNodeFor(service, why)) => return Err(format!("no node can run {service}: {why}")),
            Some(GroupFit::NotTogether(why)) => {
                return Err(format!("no node can run all services that had their data on {hostname}: {why}"));
            }
            None => return Err("no node is ready".into()),
        };
        chosen.extend(parts.into_iter().map(|part| (&part.record, node)));
    }
    Ok(chosen.into_iter().map(|(record, node)| (record.clone(), node.to_string())).collect())
}

/// Refuses to stop a running service whose earlier spec no node would take, or not the one with its data.
pub fn check(point: &Point, chosen: &BTreeMap<String, String>, state: &View) -> Result<(), String> {
    for (name, spec) in point.wanted.services.iter().chain(&point.pods) {
        let nodes: Vec<_> = point
            .parts
            .iter()
            .filter(|part| part.is_mounted_by(spec))
            .filter_map(|part| node_of(part, chosen))
            .collect();
        let place = if nodes.is_empty() { "any node" } else { "the node of its data" };
        let runs = state.service_named(name).is_some_and(|service| state.task_counts(service.id).running > 0);
        if (runs || !nodes.is_empty())
            && let Some(GroupFit::NoNodeFor(_, why) | GroupFit::NotTogether(why)) =
                state.fit(&[ServiceGroup { services: vec![single(spec)], nodes, preferred: None }]).pop()
        {
            return Err(format!(
                "{name} cannot run on {place} as it is in the backup: {why}; change the node, or restore only the data with --path"
            ));
        }
    }
    Ok(())
}

fn single(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = ServiceSpec { storage: None, ..spec.clone() };
    if let ServiceMode::Replicated { replicas: tasks @ 2.. }
    | ServiceMode::ReplicatedJob { max_concurrent: tasks @ 2.., .. } = &mut spec.mode
    {
        *tasks = 1;
    }
    spec
}

/// Replicas with a volume each need not share a node.
fn on_one_node(spec: &ServiceSpec) -> ServiceSpec {
    if spec.mounts().any(|mount| mount.source.contains(SLOT) || mount.source.contains(ORDINAL)) {
        single(spec)
    } else {
        ServiceSpec { storage: None, ..spec.clone() }
    }
}

pub fn node_of(part: &Part, chosen: &BTreeMap<String, String>) -> Option<NodeId> {
    chosen.get(&part.record)?.parse().ok()
}

/// Replaces the nodes that the specs are tied to. A service that only read a path of nodes that are gone runs anywhere.
pub fn adapt(point: &mut Point, chosen: &BTreeMap<String, String>, state: &View) {
    let Point { wanted, parts, nodes: hostnames, .. } = point;
    let nodes = state.nodes();
    let successor = |old: &NodeId| {
        let hostname = hostnames.get(&old.to_string());
        let same = nodes
            .iter()
            .find(|node| node.id == *old)
            .or_else(|| nodes.iter().find(|node| Some(&node.description.hostname) == hostname));
        same.map(|node| node.id).or_else(|| node_of(parts.iter().find(|part| Some(&part.node) == hostname)?, chosen))
    };
    for spec in wanted.services.values_mut() {
        let own = parts
            .iter()
            .filter(|part| part.is_mounted_by(spec))
            .min_by_key(|part| part.folder.is_none())
            .and_then(|part| node_of(part, chosen));
        let Some(storage) = &mut spec.storage else { continue };
        storage.home = storage.home.and_then(|home| own.or_else(|| successor(&home)));
        storage.nodes = match (&storage.nodes[..], own) {
            ([], _) => Vec::new(),
            ([_], Some(own)) => vec![own],
            (several, own) => {
                several.iter().filter_map(successor).chain(own).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
            }
        };
    }
}
