//! The distance that pods prefer to keep (Kubernetes, "Assigning Pods to Nodes", preferred anti-affinity).
//!
//! A term counts for both pods, as in Kubernetes. The members of a StatefulSet avoid each other's nodes without a term.
//!
//! A *member* is a pod of a StatefulSet, or a single pod with a volume, such as the pods that database operators
//! create. Members that avoid each other are *siblings*: if they shared a node, its loss could break their quorum.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::{Namespace, Workload};
use skep_proto::model::kube::order::Order;
use skep_proto::model::kube::placement::{self, WeightedTerm};
use skep_proto::model::volume::VolumeUser;
use skep_proto::model::{Labels, NodeId, Service, ServiceId, ServiceMode, Timestamp};

use super::targets::Targets;
use super::{holder, mounts};
use crate::pods::{self, WorkloadPosition};
use crate::store::{ServiceRef, State, TaskRow};

const HOSTNAME: &str = "kubernetes.io/hostname";

/// A pod, whether or not it has a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pod {
    pub service: ServiceRef,
    /// 0 if it is not known, and in a global service.
    pub slot: u32,
}

/// The workloads of all namespaces. Pods count with the labels of their newest template.
pub(crate) struct Distance<'a> {
    state: &'a State,
    namespaces: Vec<Namespace>,
    workloads: BTreeMap<ServiceRef, WorkloadPosition>,
    /// Pods that are on their way to a node.
    expected: Vec<(Pod, NodeId)>,
}

/// The pods that one pod avoids, or that avoid it.
#[derive(Default)]
pub(crate) struct Avoided {
    /// The sums of the weights, by the key and the value of a label of nodes.
    weights: BTreeMap<String, BTreeMap<String, u32>>,
    pub siblings: BTreeMap<NodeId, Pod>,
}

/// Whether the tasks of the service are pods that may keep a distance.
pub(crate) fn concerns(service: &Service) -> bool {
    PodDetails::of_task(&service.spec.task).is_some()
}

fn is_member(service: &Service) -> bool {
    Order::of(&service.spec).members.is_some()
        || (service.spec.mode == ServiceMode::Replicated { replicas: 1 } && mounts::has_any(&service.spec.task))
}

impl<'a> Distance<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        let namespaces: Vec<_> = pods::namespaces(state).collect();
        let mut workloads = BTreeMap::new();
        for (outer, namespace) in namespaces.iter().enumerate() {
            for (inner, workload) in namespace.workloads.iter().enumerate() {
                let service = state.services().named(&workload.service).filter(|service| !service.pending_delete);
                if let Some(reference) = service.and_then(|own| state.services().reference(own.id)) {
                    workloads.insert(reference, WorkloadPosition { namespace: outer, workload: inner });
                }
            }
        }
        Self { state, namespaces, workloads, expected: Vec::new() }
    }

    /// Counts a pod that has just been placed on `node`.
    pub(crate) fn add(&mut self, pod: Pod, node: NodeId) {
        self.expected.push((pod, node));
    }

    /// Whether terms relate the service to another one. The scheduler spreads the tasks of one service anyway.
    pub(crate) fn has_others(&self, service: ServiceRef) -> bool {
        self.workloads.keys().any(|other| *other != service && !self.terms(service, *other).is_empty())
    }

    pub(crate) fn avoided_by(&self, pod: Pod) -> Avoided {
        let state = self.state;
        let mut avoided = Avoided::default();
        let Some(own) = state.services().lookup(pod.service) else { return avoided };
        let volumes = |service: &Service, slot| mounts::of_slot(&service.spec.task, service, slot);
        let own_volumes = volumes(own, pod.slot);
        for reference in self.workloads.keys().copied() {
            let terms = self.terms(pod.service, reference);
            if terms.is_empty() {
                continue;
            }
            let Some(other) = state.services().lookup(reference) else { continue };
            for (peer, id) in self.places(reference, other).into_iter().filter(|(peer, _)| *peer != pod) {
                let Some(node) = state.nodes().get(id) else { continue };
                let labels = placement::labels(node);
                for (key, weight) in &terms {
                    let Some(value) = labels.get(*key) else { continue };
                    *avoided.weights.entry((*key).to_owned()).or_default().entry(value.clone()).or_default() += weight;
                }
                // Pods that share a claim cannot run on different nodes.
                let shares = || {
                    volumes(other, peer.slot)
                        .iter()
                        .any(|one| one.is_pinned && own_volumes.iter().any(|own| own.name == one.name))
                };
                if is_member(own) && is_member(other) && !shares() {
                    avoided.siblings.entry(id).or_insert(peer);
                }
            }
        }
        avoided
    }

    /// The topology keys and weights of the terms by which either service avoids the other.
    fn terms(&self, one: ServiceRef, other: ServiceRef) -> Vec<(&str, u32)> {
        let Some((first, second)) = self.workload(one).zip(self.workload(other)) else { return Vec::new() };
        let selects = |WeightedTerm { term, .. }: &WeightedTerm, (namespace, workload): (&Namespace, &Workload)| {
            (term.namespaces.contains(&namespace.name)
                || term.namespace_selector.as_ref().is_some_and(|selector| selector.matches(&namespace.labels)))
                && term.pods.as_ref().is_some_and(|selector| selector.matches(&workload.labels))
                && (!term.same_revision || one == other)
        };
        let own = first.1.avoids.iter().filter(|term| selects(term, second));
        let theirs = second.1.avoids.iter().filter(|term| selects(term, first));
        let is_set =
            one == other && self.state.services().lookup(one).is_some_and(|service| holder::has_members(service));
        let terms = own.chain(theirs).map(|one| (one.term.topology_key.as_str(), one.weight));
        terms.chain(is_set.then_some((HOSTNAME, 1))).collect()
    }

    fn workload(&self, service: ServiceRef) -> Option<(&Namespace, &Workload)> {
        let position = self.workloads.get(&service)?;
        let namespace = &self.namespaces[position.namespace];
        Some((namespace, &namespace.workloads[position.workload]))
    }

    /// Returns the nodes of a service's pods. A member counts as being on the node that has or is getting its volume,
    /// even between two of its tasks.
    fn places(&self, reference: ServiceRef, service: &Service) -> BTreeSet<(Pod, NodeId)> {
        let state = self.state;
        let mut places: BTreeSet<_> =
            self.expected.iter().copied().filter(|(pod, _)| pod.service == reference).collect();
        let members = match service.spec.mode {
            ServiceMode::Replicated { replicas } if is_member(service) => replicas,
            _ => 0,
        };
        for (_, row) in state.rows_of_service(reference).filter(|(_, row)| !row.is_step()) {
            let home = if u64::from(row.slot) <= members { home(state, service, row.slot) } else { None };
            let is_placed = row.is_live() && row.occupies_node();
            let own = if is_placed { row.node.and_then(|at| state.nodes().lookup(at)) } else { None };
            let node = home.map(|(_, node)| node).or(own.map(|node| node.id));
            places.extend(node.map(|node| (Pod { service: reference, slot: row.slot }, node)));
        }
        places
    }

    fn name(&self, pod: Pod) -> String {
        match self.workload(pod.service) {
            Some((_, own)) if own.has_members => format!("{}-{}", own.hostname, pod.slot.saturating_sub(1)),
            Some((_, own)) => own.service.clone(),
            None => String::new(),
        }
    }
}

/// A recorded volume of the slot, and the node that has it or is getting it.
fn home(state: &State, service: &Service, slot: u32) -> Option<(String, NodeId)> {
    let is_own = |user: &VolumeUser| user.slot == slot && user.service == service.spec.annotations.name;
    mounts::of_slot(&service.spec.task, service, slot).into_iter().find_map(|volume| {
        let record = state.volumes_named(&volume.name).into_iter().find(|record| record.users.iter().any(is_own))?;
        Some((volume.name, record.moving.as_ref().map_or(record.owner, |moving| moving.to)))
    })
}

impl Avoided {
    /// The weight against a node with these labels. The lowest is best.
    pub(crate) fn weight(&self, labels: &Labels) -> u32 {
        self.weights.iter().filter_map(|(key, values)| values.get(labels.get(key)?)).sum()
    }
}

/// A member on the node of another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrowdedMember {
    pub service: ServiceId,
    pub namespace: String,
    /// The names of the two: of a StatefulSet's pod, or else of the service.
    pub name: String,
    pub beside: String,
    pub node: NodeId,
    /// A node without members that can take it.
    pub free: NodeId,
    /// A volume that it would follow there.
    pub volume: Option<String>,
    pub since: Timestamp,
}

/// See [`crate::view::View::crowded_members`]. It returns one member of a service at most.
pub fn crowded(state: &State) -> Vec<CrowdedMember> {
    let services = state.services().iter().filter(|(_, one)| !one.pending_delete && concerns(one) && is_member(one));
    let mut on_nodes = BTreeMap::<_, Vec<&TaskRow>>::new();
    for (_, row) in services.flat_map(|(service, _)| state.rows_of_service(service)) {
        if row.is_running() && !row.is_step() && super::eviction::must_move(state, row).is_none() {
            on_nodes.entry(row.node).or_default().push(row);
        }
    }
    // The newest task arrived last on its node, so it is the one that should leave.
    let mut rows: Vec<_> = on_nodes.into_values().filter(|rows| rows.len() > 1).flatten().collect();
    if rows.is_empty() {
        return Vec::new();
    }
    rows.sort_by_key(|row| std::cmp::Reverse((row.created_index, row.slot)));
    let distance = Distance::of(state);
    let mut targets = None;
    let mut named = BTreeSet::new();
    let crowded = |row: &TaskRow| {
        let pod = Pod { service: row.service.filter(|service| !named.contains(service))?, slot: row.slot };
        let service = state.services().lookup(pod.service)?;
        let node = state.nodes().lookup(row.node?)?.id;
        let home = home(state, service, row.slot);
        // Its volume is being moved, or is not recorded yet.
        if home.as_ref().map_or(mounts::has_any(&service.spec.task), |(_, home)| *home != node) {
            return None;
        }
        let siblings = distance.avoided_by(pod).siblings;
        let beside = *siblings.get(&node)?;
        let free: Vec<_> = state.nodes().values().map(|node| node.id).filter(|id| !siblings.contains_key(id)).collect();
        let free = targets.get_or_insert_with(|| Targets::new(state, state.now())).best(&free, &[pod.service]).ok()?;
        named.extend([pod.service, beside.service]);
        Some(CrowdedMember {
            service: service.id,
            namespace: distance.workload(pod.service)?.0.name.clone(),
            name: distance.name(pod),
            beside: distance.name(beside),
            node,
            free,
            volume: home.map(|(volume, _)| volume),
            since: Timestamp(row.created_ms),
        })
    };
    rows.into_iter().filter_map(crowded).collect()
}
