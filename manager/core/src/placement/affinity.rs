//! Required affinity and anti-affinity between pods (Kubernetes, "Assigning Pods to Nodes").
//!
//! Unlike the other filters, this filter depends on the pods of other nodes and on the task's slot, so the tasks that
//! it concerns are placed one at a time. Its data structures are built only if a spec has a term.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::kube::placement::{self, PodTerm};
use skep_proto::model::{Labels, TaskState};

use super::columns::{Bits, Refused};
use super::eviction::{MustMove, must_move};
use super::filter::Filter;
use crate::pods::{self, WorkloadPosition};
use crate::store::{Reference, ServiceRef, State, TaskRow};

/// The pods on all nodes.
pub(crate) struct Neighbours<'a> {
    state: &'a State,
    namespaces: Vec<Namespace>,
    /// By the name of the service.
    workloads: BTreeMap<String, WorkloadPosition>,
    /// The labels of nodes, by handle.
    nodes: BTreeMap<u32, Labels>,
    groups: BTreeMap<Identity, Peers<'a>>,
}

/// A task that needs a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    identity: Identity,
    /// The key of its slot, if it starts only when the other tasks there have stopped.
    replaces: Option<u32>,
}

/// What the labels and terms of a pod depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    service: ServiceRef,
    version: u64,
    /// 0 unless the slots are members with labels of their own.
    slot: u32,
}

struct Pod<'a> {
    identity: Identity,
    /// The position of its namespace.
    namespace: usize,
    labels: Labels,
    affinity: &'a [PodTerm],
    anti_affinity: &'a [PodTerm],
}

/// Pods that differ only in where they are.
struct Peers<'a> {
    pod: Pod<'a>,
    tasks: Vec<Placed>,
}

struct Placed {
    /// `None` for a task that this plan has just placed.
    task: Option<u32>,
    slot_key: Option<u32>,
    node: u32,
    is_live: bool,
    /// It is going to be replaced on another node.
    must_move: bool,
}

/// Values of labels of nodes, by key.
type Domains<'a> = BTreeSet<(&'a str, &'a str)>;

impl Candidate {
    /// Any task of the spec.
    pub(crate) fn of_spec(service: ServiceRef, version: u64) -> Self {
        Self { identity: Identity { service, version, slot: 0 }, replaces: None }
    }

    pub(crate) fn of(service: ServiceRef, row: &TaskRow) -> Self {
        let identity = Identity { service, version: row.spec_version, slot: row.slot };
        Self { identity, replaces: (row.desired == TaskState::Ready).then(|| row.slot_key()) }
    }
}

impl<'a> Neighbours<'a> {
    /// Collects the pods on all nodes. Returns `None` if no spec has a term.
    pub(crate) fn of(state: &'a State) -> Option<Self> {
        let has_terms = |pod: &PodDetails| !(pod.pod_affinity.is_empty() && pod.pod_anti_affinity.is_empty());
        if !pods::exist(state) || !state.specs().any(|spec| PodDetails::of_task(&spec.task).is_some_and(has_terms)) {
            return None;
        }
        let namespaces: Vec<Namespace> = pods::namespaces(state).collect();
        let mut workloads = BTreeMap::new();
        for (outer, namespace) in namespaces.iter().enumerate() {
            for (inner, workload) in namespace.workloads.iter().enumerate() {
                workloads.insert(workload.service.clone(), WorkloadPosition { namespace: outer, workload: inner });
            }
        }
        let services: Vec<ServiceRef> =
            workloads.keys().filter_map(|name| state.services().reference(state.services().named(name)?.id)).collect();
        let nodes =
            state.nodes().iter().map(|(reference, node)| (reference.handle(), placement::labels(node))).collect();
        let mut all = Self { state, namespaces, workloads, nodes, groups: BTreeMap::new() };
        for service in services {
            for (handle, row) in state.rows_of_service(service).filter(|(_, row)| row.occupies_node()) {
                let why = must_move(state, row);
                // Ignore a stopping task on a lost node, because its exit would never be reported.
                if !row.is_live() && why == Some(MustMove::Lost) {
                    continue;
                }
                let Some(node) = row.node else { continue };
                let placed = Placed {
                    task: Some(handle),
                    slot_key: Some(row.slot_key()),
                    node: node.handle(),
                    is_live: row.is_live(),
                    must_move: why.is_some(),
                };
                all.insert(Candidate::of(service, row).identity, placed);
            }
        }
        Some(all)
    }

    /// Counts a task that has just been placed on `node`.
    pub(crate) fn add(&mut self, candidate: Candidate, node: u32) {
        self.insert(candidate.identity, Placed { task: None, slot_key: None, node, is_live: true, must_move: false });
    }

    /// Treats a task as if it had stopped.
    pub(crate) fn remove(&mut self, task: u32) {
        self.groups.values_mut().for_each(|peers| peers.tasks.retain(|placed| placed.task != Some(task)));
    }

    /// Whether any term restricts the nodes of the candidate.
    pub(crate) fn concerns(&self, candidate: Candidate) -> bool {
        self.pod(candidate.identity).is_some_and(|pod| {
            let avoids =
                |peers: &Peers<'_>| peers.pod.anti_affinity.iter().any(|term| self.selects(&peers.pod, term, &pod));
            !pod.affinity.is_empty() || !pod.anti_affinity.is_empty() || self.groups.values().any(avoids)
        })
    }

    /// Removes the nodes that the terms refuse. Tasks of the `companions` go to the same node, whichever it is.
    pub(crate) fn retain(
        &self,
        candidate: Candidate,
        companions: &[Candidate],
        nodes: &mut Bits,
        refused: &mut Refused,
    ) {
        let Some(pod) = self.pod(candidate.identity) else { return };
        let companions: Vec<Pod<'_>> = companions.iter().filter_map(|other| self.pod(other.identity)).collect();
        for term in pod.affinity {
            // A pod that is leaving attracts no other pods: its node may accept no tasks, and the pod is waiting for
            // its replacement.
            let staying =
                self.selected(&pod, term).flat_map(|peers| &peers.tasks).filter(|one| one.is_live && !one.must_move);
            let wanted: Domains<'_> = staying.filter_map(|one| self.domain(one.node, term)).collect();
            let is_first = wanted.is_empty() && self.selects(&pod, term, &pod);
            let is_free = is_first || companions.iter().any(|other| self.selects(&pod, term, other));
            let passes = |node| self.domain(node, term).is_some_and(|domain| is_free || wanted.contains(&domain));
            refused.add(Filter::PodAffinity, nodes.retain(passes));
        }
        let avoided = self.avoided(candidate, &pod);
        let keys: BTreeSet<&str> = avoided.iter().map(|(key, _)| *key).collect();
        let passes =
            |node| !keys.iter().any(|key| self.label(node, key).is_some_and(|value| avoided.contains(&(*key, value))));
        refused.add(Filter::PodAntiAffinity, nodes.retain(passes));
    }

    /// Returns the domains of the pods that the candidate avoids, and of the pods that avoid the candidate.
    fn avoided(&self, candidate: Candidate, pod: &Pod<'a>) -> Domains<'_> {
        let mut avoided = Domains::new();
        for peers in self.groups.values() {
            let own = pod.anti_affinity.iter().filter(|term| self.selects(pod, term, &peers.pod));
            let theirs = peers.pod.anti_affinity.iter().filter(|term| self.selects(&peers.pod, term, pod));
            // Ignore the tasks that the candidate replaces: they wait for the candidate, or the candidate waits for
            // them.
            let is_replaced = |one: &Placed| {
                peers.pod.identity.service == pod.identity.service
                    && (one.must_move || (candidate.replaces.is_some() && candidate.replaces == one.slot_key))
            };
            for term in own.chain(theirs) {
                let others = peers.tasks.iter().filter(|one| !is_replaced(one));
                avoided.extend(others.filter_map(|one| self.domain(one.node, term)));
            }
        }
        avoided
    }

    fn selected(&self, owner: &Pod<'_>, term: &PodTerm) -> impl Iterator<Item = &Peers<'a>> {
        self.groups.values().filter(move |peers| self.selects(owner, term, &peers.pod))
    }

    fn selects(&self, owner: &Pod<'_>, term: &PodTerm, other: &Pod<'_>) -> bool {
        let namespace = &self.namespaces[other.namespace];
        let revision = |pod: &Pod<'_>| (pod.identity.service, pod.identity.version);
        (term.namespaces.contains(&namespace.name)
            || term.namespace_selector.as_ref().is_some_and(|selector| selector.matches(&namespace.labels)))
            && term.pods.as_ref().is_some_and(|selector| selector.matches(&other.labels))
            && (!term.same_revision || revision(owner) == revision(other))
    }

    fn domain<'s>(&'s self, node: u32, term: &'s PodTerm) -> Option<(&'s str, &'s str)> {
        Some((&term.topology_key, self.label(node, &term.topology_key)?))
    }

    fn label(&self, node: u32, key: &str) -> Option<&str> {
        self.nodes.get(&node)?.get(key).map(String::as_str)
    }

    fn insert(&mut self, identity: Identity, placed: Placed) {
        if let Some(pod) = self.pod(identity) {
            self.groups.entry(pod.identity).or_insert(Peers { pod, tasks: Vec::new() }).tasks.push(placed);
        }
    }

    /// Returns `None` if the task is not a pod that kubectl has created.
    fn pod(&self, identity: Identity) -> Option<Pod<'a>> {
        let (service, spec) =
            self.state.services().lookup(identity.service).zip(self.state.spec(identity.service, identity.version))?;
        let WorkloadPosition { namespace, workload: position } = *self.workloads.get(&service.spec.annotations.name)?;
        let workload = &self.namespaces[namespace].workloads[position];
        let details = PodDetails::of_task(&spec.task);
        Some(Pod {
            identity: Identity { slot: if workload.has_members { identity.slot } else { 0 }, ..identity },
            namespace,
            labels: pods::labels(workload, service, spec, identity.slot),
            affinity: details.map_or(&[][..], |pod| &pod.pod_affinity),
            anti_affinity: details.map_or(&[][..], |pod| &pod.pod_anti_affinity),
        })
    }
}
