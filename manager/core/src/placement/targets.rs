//! Chooses a node for tasks that will follow their volumes there.

use skep_proto::model::{NodeId, Timestamp};

use super::affinity::{Candidate, Neighbours};
use super::columns::{Bits, Cache, Columns, Refused};
use super::distance::{Avoided, Distance, Pod};
use super::filter::Filter;
use super::rank::Domain;
use super::service_tasks::ServiceTasks;
use crate::store::{Reference, ServiceRef, SharedSpec, State};

/// The free resources of nodes, minus the reservations of tasks that are moving there. A task is identified by its
/// service, whose present spec it will have.
pub struct Targets<'a> {
    state: &'a State,
    now: Timestamp,
    cache: Cache,
    columns: Columns,
    neighbours: Option<Neighbours<'a>>,
    /// Built when a pod needs a node.
    distance: Option<Distance<'a>>,
    /// The tasks on their way, with the handles of their nodes.
    expected: Vec<(ServiceRef, u32)>,
}

impl<'a> Targets<'a> {
    pub fn new(state: &'a State, now: Timestamp) -> Self {
        let mut cache = Cache::default();
        cache.refresh(state);
        Self {
            state,
            now,
            columns: Columns::of(state, &cache),
            cache,
            neighbours: Neighbours::of(state),
            distance: None,
            expected: Vec::new(),
        }
    }

    pub fn reserve(&mut self, node: NodeId, tasks: &[ServiceRef]) {
        let Some(node) = self.state.nodes().reference(node) else { return };
        for CurrentSpec { service, version, spec } in specs(self.state, tasks) {
            if let Some(all) = &mut self.neighbours {
                all.add(Candidate::of_spec(service, version), node.handle());
            }
            self.columns.take(node.handle(), spec);
            self.expected.push((service, node.handle()));
        }
    }

    /// Counts pods whose move begins in this version of the state.
    pub(crate) fn expect(&mut self, node: NodeId, pods: &[Pod]) {
        pods.iter().for_each(|pod| self.distance().add(*pod, node));
    }

    pub(crate) fn avoided_by(&mut self, pod: Pod) -> Avoided {
        self.distance().avoided_by(pod)
    }

    fn distance(&mut self) -> &mut Distance<'a> {
        self.distance.get_or_insert_with(|| Distance::of(self.state))
    }

    /// Returns the node among `nodes` that has room for all `tasks`, and that the scheduler prefers.
    ///
    /// # Errors
    /// The explanation why no node has room.
    pub fn best(&mut self, nodes: &[NodeId], tasks: &[ServiceRef]) -> Result<NodeId, String> {
        let state = self.state;
        let mut fitting = Bits::default();
        nodes.iter().filter_map(|node| state.nodes().reference(*node)).for_each(|n| fitting.set(n.handle(), true));
        let mut columns = self.columns.clone();
        let mut own = ServiceTasks::default();
        let mut best = fitting.iter().next();
        let mut counted = None;
        for CurrentSpec { service, version, spec } in specs(state, tasks) {
            if counted.replace(service) != Some(service) {
                own.count(state, &self.cache, service, version, self.now);
                self.expected.iter().filter(|(other, _)| *other == service).for_each(|(_, node)| own.take(*node));
            }
            let mut refused = Refused::default();
            fitting = columns.fitting(state, &mut self.cache, spec, &mut refused, Some(&fitting));
            refused.add(Filter::MaxReplicas, fitting.retain(|node| own.allows(node, spec, None)));
            own.retain_even(state, spec, &mut fitting, &mut refused);
            if let Some(neighbours) = &self.neighbours {
                let others = specs(state, tasks).filter(|other| other.service != service);
                let others: Vec<_> = others.map(|other| Candidate::of_spec(other.service, other.version)).collect();
                neighbours.retain(Candidate::of_spec(service, version), &others, &mut fitting, &mut refused);
            }
            let keys = fitting.iter().map(|node| own.key(state, node, spec, &columns)).collect();
            let preferences = self.cache.preferences(state, &spec.task.placement.preferences);
            best = Domain::of(keys, &preferences, &own.by_node()).best().map(|choice| choice.key.node);
            if best.is_none() {
                return Err(refused.explain(&spec.task).to_string());
            }
            for node in fitting.iter() {
                columns.take(node, spec);
                own.take(node);
            }
        }
        best.and_then(|node| state.nodes().at(node)).map(|node| node.id).ok_or_else(|| "no suitable node".into())
    }
}

/// The spec in force of a service.
struct CurrentSpec<'a> {
    service: ServiceRef,
    version: u64,
    spec: &'a SharedSpec,
}

fn specs<'a>(state: &'a State, tasks: &[ServiceRef]) -> impl Iterator<Item = CurrentSpec<'a>> {
    tasks.iter().filter_map(|service| {
        let version = state.services().lookup(*service)?.spec_version;
        Some(CurrentSpec { service: *service, version, spec: state.spec(*service, version)? })
    })
}
