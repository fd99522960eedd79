//! Finds the nodes whose loss would leave tasks without room.

use std::cmp::Reverse;

use skep_proto::model::{NodeId, ServiceMode};

use super::columns::{Cache, Columns, Refused};
use super::filter::{suits, takes_tasks};
use super::mounts;
use crate::store::{NodeRef, Reference, SharedSpec, State};

/// The check takes time with the square of the nodes, and a larger cluster rarely depends on one of them.
const MAX_NODES: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub node: NodeId,
    /// The service of each task that would wait.
    pub services: Vec<String>,
}

/// The node whose loss would leave the most tasks without room. Tasks that only this node could run do not count.
pub fn worst(state: &State) -> Option<Shortage> {
    if state.nodes().len() > MAX_NODES || !state.specs().any(SharedSpec::reserves) {
        return None;
    }
    let mut cache = Cache::default();
    cache.refresh(state);
    let nodes = state.nodes().iter().filter(|(_, node)| takes_tasks(node));
    let all = nodes.map(|(lost, node)| Shortage { node: node.id, services: without_room(state, lost, &mut cache) });
    all.filter(|shortage| !shortage.services.is_empty()).max_by_key(|shortage| shortage.services.len())
}

fn without_room(state: &State, lost: NodeRef, cache: &mut Cache) -> Vec<String> {
    let running = state.rows_on_node(lost).filter(|(_, row)| row.is_running());
    let mut specs: Vec<_> = running.filter_map(|(_, row)| state.spec_of(row)).collect();
    specs.retain(|spec| spec.reserves() && can_move(state, spec, lost));
    specs.sort_by_key(|spec| Reverse((spec.memory, spec.nano_cpus)));
    let mut columns = Columns::of(state, cache);
    let mut services = Vec::new();
    for spec in specs {
        let fitting = columns.fitting(state, cache, spec, &mut Refused::default(), None);
        match fitting.iter().filter(|node| *node != lost.handle()).min_by_key(|node| columns.load(*node)) {
            Some(node) => columns.take(node, spec),
            None => services.push(spec.service.spec.annotations.name.clone()),
        }
    }
    services
}

fn can_move(state: &State, spec: &SharedSpec, from: NodeRef) -> bool {
    let service = &spec.service;
    let mut others = state.nodes().iter().filter(|(other, node)| *other != from && takes_tasks(node));
    matches!(service.spec.mode, ServiceMode::Replicated { .. })
        && !mounts::is_bound(&spec.task, service)
        && service.spec.storage.as_ref().is_none_or(|storage| storage.nodes.is_empty())
        && spec.task.placement.max_replicas == 0
        && spec.host_ports.is_empty()
        && others.any(|(_, node)| suits(node, &spec.task))
}
