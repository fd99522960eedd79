//! Services that run beside other services, or apart from them: the labels `skep.beside` and `skep.apart`.
//!
//! Like an affinity between pods, a relation is checked when a task is placed, and stops no running task. Within a
//! stack, it also binds the service that it names. That service stays apart too, and prefers the nodes of the services
//! that are beside it. A relation to another stack binds only its owner, so that no stack can keep another from running.

use std::collections::BTreeSet;

use skep_proto::labels::{APART_LABEL, BESIDE_LABEL, STACK_LABEL};
use skep_proto::model::{Service, ServiceId};

use super::columns::{Bits, Refused};
use super::eviction::{MustMove, must_move};
use super::filter::Filter;
use super::settings::label;
use crate::store::{Reference, State, Table, TaskRow};

/// A task that the present plan has given a node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Placed {
    pub service: ServiceId,
    pub node: u32,
}

/// The services that have a relation. It is kept between plans.
#[derive(Debug, Default)]
pub(crate) struct Relations {
    seen: Table<Service>,
    /// Their handles.
    owners: BTreeSet<u32>,
}

/// A name in a relation that no service has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownNeighbour {
    pub of: ServiceId,
    pub label: &'static str,
    pub name: String,
}

impl Relations {
    pub(super) fn refresh(&mut self, state: &State) {
        let earlier = std::mem::replace(&mut self.seen, state.services().clone());
        for handle in state.services().changed_since(&earlier) {
            let has_relation =
                |service: &Service| label(service, BESIDE_LABEL).or(label(service, APART_LABEL)).is_some();
            if state.services().at(handle).is_some_and(|service| has_relation(service)) {
                self.owners.insert(handle);
            } else {
                self.owners.remove(&handle);
            }
        }
    }

    pub(crate) fn exist(&self) -> bool {
        !self.owners.is_empty()
    }

    /// Removes the nodes that a relation refuses for a task of the service.
    pub(super) fn retain(
        &self,
        state: &State,
        id: ServiceId,
        placed: &[Placed],
        nodes: &mut Bits,
        refused: &mut Refused,
    ) {
        let Some(service) = state.services().get(id) else { return };
        for name in names(service, BESIDE_LABEL) {
            let other = find(state, service, name);
            let wanted = other.map(|other| nodes_of(state, other, placed, stays)).unwrap_or_default();
            // One of two services that name each other must be the first.
            let is_first = wanted.is_empty() && other.is_some_and(|other| has_relation(state, other, BESIDE_LABEL, id));
            if !is_first {
                refused.add(Filter::Beside, nodes.retain(|node| wanted.has(node)));
            }
        }
        let avoided = names(service, APART_LABEL).filter_map(|name| find(state, service, name));
        for other in avoided.chain(self.naming(state, service, APART_LABEL)).filter(|other| other.id != id) {
            let taken = nodes_of(state, other, placed, may_run);
            refused.add(Filter::Apart, nodes.retain(|node| !taken.has(node)));
        }
    }

    /// The nodes of the services that are beside this one.
    pub(super) fn followers(&self, state: &State, service: &Service) -> Bits {
        let mut nodes = Bits::default();
        for follower in self.naming(state, service, BESIDE_LABEL) {
            nodes_of(state, follower, &[], stays).iter().for_each(|node| nodes.set(node, true));
        }
        nodes
    }

    /// The services of its own stack that name `service` in this label.
    fn naming<'a>(&self, state: &'a State, service: &Service, key: &str) -> Vec<&'a Service> {
        let owners = self.owners.iter().filter_map(|handle| state.services().at(*handle)).map(|owner| &**owner);
        let of_stack = owners.filter(|owner| label(owner, STACK_LABEL) == label(service, STACK_LABEL));
        of_stack.filter(|owner| has_relation(state, owner, key, service.id)).collect()
    }
}

pub fn unknown_neighbours(state: &State) -> Vec<UnknownNeighbour> {
    let mut unknown = Vec::new();
    for service in state.services().values() {
        for label in [BESIDE_LABEL, APART_LABEL] {
            let missing = names(service, label).filter(|name| find(state, service, name).is_none());
            unknown.extend(missing.map(|name| UnknownNeighbour { of: service.id, label, name: name.to_owned() }));
        }
    }
    unknown
}

/// The services that `service` must be beside.
pub(crate) fn followed<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a Service> {
    names(service, BESIDE_LABEL).filter_map(|name| find(state, service, name))
}

fn names<'a>(service: &'a Service, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    label(service, key).unwrap_or_default().split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// A service of the owner's stack needs no prefix.
fn find<'a>(state: &'a State, owner: &Service, name: &str) -> Option<&'a Service> {
    let in_stack = label(owner, STACK_LABEL).and_then(|stack| state.services().named(&format!("{stack}_{name}")));
    in_stack.or_else(|| state.services().named(name)).map(|service| &**service)
}

fn has_relation(state: &State, owner: &Service, key: &str, to: ServiceId) -> bool {
    names(owner, key).any(|name| find(state, owner, name).is_some_and(|other| other.id == to))
}

fn nodes_of(state: &State, service: &Service, placed: &[Placed], counts: fn(&State, &TaskRow) -> bool) -> Bits {
    let rows = state.services().reference(service.id).into_iter().flat_map(|service| state.rows_of_service(service));
    let present = rows.filter(|(_, row)| row.occupies_node() && counts(state, row)).filter_map(|(_, row)| row.node);
    let planned = placed.iter().filter(|task| task.service == service.id).map(|task| task.node);
    let mut nodes = Bits::default();
    present.map(Reference::handle).chain(planned).for_each(|node| nodes.set(node, true));
    nodes
}

fn stays(state: &State, row: &TaskRow) -> bool {
    row.is_live() && must_move(state, row).is_none()
}

/// A task that is being stopped counts until its exit, which a lost node never reports.
fn may_run(state: &State, row: &TaskRow) -> bool {
    row.is_live() || must_move(state, row) != Some(MustMove::Lost)
}
