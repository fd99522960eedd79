//! Chooses nodes for groups of services that have to run together, before their specs are stored.

use std::sync::Arc;

use skep_proto::model::service::Endpoint;
use skep_proto::model::status::Rejections;
use skep_proto::model::{Meta, NodeId, Service, ServiceId, ServiceMode, ServiceSpec};

use super::columns::{Bits, Cache, Columns, Refused};
use crate::store::{Reference, SharedSpec, State};

/// Services that have to run on one node, with the specs that they are about to get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceGroup {
    pub services: Vec<ServiceSpec>,
    /// Empty for any.
    pub nodes: Vec<NodeId>,
    pub preferred: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupFit {
    Node(NodeId),
    /// No node of the cluster would take a task of this member, even alone.
    NoNodeFor(String, Rejections),
    NotTogether(Rejections),
}

/// Returns for each group the least loaded node that has room for it, after the earlier groups have been placed.
pub fn fit(state: &State, groups: &[ServiceGroup]) -> Vec<GroupFit> {
    let mut cache = Cache::default();
    cache.refresh(state);
    let mut columns = Columns::of(state, &cache);
    for member in groups.iter().flat_map(|group| &group.services) {
        release(state, &mut columns, &member.annotations.name);
    }
    groups.iter().map(|group| fit_one(state, &mut cache, &mut columns, group)).collect()
}

/// Frees the resources of a service's present tasks, because its new tasks will replace them.
fn release(state: &State, columns: &mut Columns, name: &str) {
    let service = state.services().named(name).and_then(|service| state.services().reference(service.id));
    let rows = service.into_iter().flat_map(|service| state.rows_of_service(service));
    for (handle, row) in rows.filter(|(_, row)| row.occupies_node()) {
        if let Some(node) = row.node.filter(|node| state.nodes().lookup(*node).is_some()) {
            columns.without(node.handle(), handle, state.spec_of(row));
        }
    }
}

fn fit_one(state: &State, cache: &mut Cache, columns: &mut Columns, group: &ServiceGroup) -> GroupFit {
    let mut fitting = Bits::default();
    let allowed = state.nodes().iter().filter(|(_, node)| group.nodes.is_empty() || group.nodes.contains(&node.id));
    allowed.for_each(|(node, _)| fitting.set(node.handle(), true));
    let members: Vec<(SharedSpec, u64)> = group.services.iter().map(|spec| (shared(spec), tasks(spec))).collect();
    for (spec, _) in &members {
        let mut refused = Refused::default();
        if columns.fitting(state, cache, spec, &mut refused, None).is_empty() {
            return GroupFit::NoNodeFor(spec.service.spec.annotations.name.clone(), refused.rejections(&spec.task));
        }
    }
    let mut trial = columns.clone();
    for (spec, count) in &members {
        for _ in 0..*count {
            let mut refused = Refused::default();
            fitting = trial.fitting(state, cache, spec, &mut refused, Some(&fitting));
            if fitting.is_empty() {
                return GroupFit::NotTogether(refused.rejections(&spec.task));
            }
            fitting.iter().for_each(|node| trial.take(node, spec));
        }
    }
    let is_preferred = |node: u32| state.nodes().at(node).is_some_and(|node| Some(node.id) == group.preferred);
    let best = fitting.iter().min_by_key(|node| (!is_preferred(*node), columns.load(*node), *node));
    let Some((handle, node)) = best.and_then(|handle| Some((handle, state.nodes().at(handle)?))) else {
        return GroupFit::NotTogether(Default::default());
    };
    members.iter().for_each(|(spec, count)| (0..*count).for_each(|_| columns.take(handle, spec)));
    GroupFit::Node(node.id)
}

/// Returns the number of tasks that need room. A service without replicas still needs a node that would take one task.
fn tasks(spec: &ServiceSpec) -> u64 {
    match spec.mode {
        ServiceMode::Replicated { replicas: tasks } | ServiceMode::ReplicatedJob { max_concurrent: tasks, .. } => {
            tasks.max(1)
        }
        ServiceMode::Global | ServiceMode::GlobalJob => 1,
    }
}

/// Prepares a spec for the filters. Its host ports are left out, because the service's own tasks hold them now.
fn shared(spec: &ServiceSpec) -> SharedSpec {
    SharedSpec::of(&Arc::new(Service {
        id: ServiceId(0),
        meta: Meta::default(),
        spec: ServiceSpec { endpoint: None, ..spec.clone() },
        spec_version: 0,
        previous: None,
        endpoint: Endpoint::default(),
        update_status: None,
        pending_delete: false,
        runs: None,
        canary: None,
        decision: None,
        clearance: None,
    }))
}
