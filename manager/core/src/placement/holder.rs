//! A member of a StatefulSet has one *holder*: its next task starts only when its last task has exited (Kubernetes,
//! "Force Delete StatefulSet Pods").
//!
//! A lost node reports no exit. Its task holds the member until the node comes back, or until the managers mark the
//! task as orphaned. `orchestrator/members.rs` says when they do.

use skep_proto::model::kube::order::Order;
use skep_proto::model::status::Reason;
use skep_proto::model::{NodeId, Service, ServiceId, TaskState};

use super::eviction::{MustMove, must_move};
use super::mounts;
use crate::store::{ServiceRef, State, TaskRow};

/// A member that is not replaced, because its last task may still run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldMember {
    pub slot: u32,
    /// The lost node of that task.
    pub node: NodeId,
}

/// Whether the service's slots are members, which have one holder each.
pub(crate) fn has_members(service: &Service) -> bool {
    Order::of(&service.spec).members.is_some()
}

/// Whether the task belongs to a member. A pre-deploy step does not.
pub(crate) fn is_member(state: &State, row: &TaskRow) -> bool {
    !row.is_step() && row.service.and_then(|own| state.services().lookup(own)).is_some_and(|own| has_members(own))
}

pub(crate) fn is_lost(state: &State, row: &TaskRow) -> bool {
    must_move(state, row) == Some(MustMove::Lost)
}

/// The tasks of one StatefulSet, and of removed StatefulSets with the same name, whose members have the same names.
pub(crate) struct Holders<'a> {
    state: &'a State,
    services: Vec<ServiceRef>,
}

impl<'a> Holders<'a> {
    /// `None` for a service without members.
    pub(crate) fn of(state: &'a State, service: &Service) -> Option<Self> {
        let is_same = |other: &Service| other.spec.annotations.name == service.spec.annotations.name;
        let all = state.services().iter().filter(|(_, other)| is_same(other) && has_members(other));
        has_members(service).then(|| Self { state, services: all.map(|(reference, _)| reference).collect() })
    }

    /// Returns the task that must exit before `next` gets a node.
    ///
    /// A task that is only prepared may be placed while its predecessor runs, unless the predecessor is lost: it would
    /// then be stopped for a task that cannot start.
    pub(crate) fn awaited_by(&self, next: &TaskRow) -> Option<&'a TaskRow> {
        self.others(next).find(|other| {
            is_lost(self.state, other)
                || other.service != next.service
                || (!other.is_live() && next.desired == TaskState::Running)
        })
    }

    fn others(&self, next: &TaskRow) -> impl Iterator<Item = &'a TaskRow> {
        let state = self.state;
        let rows = self.services.iter().flat_map(move |service| state.rows_in_slot(*service, next.slot));
        rows.map(|(_, row)| row)
            .filter(|row| row.id != next.id && row.occupies_node() && !row.is_step() && !next.is_step())
    }
}

/// Explains why a task waits for `holder`. Returns `None` if the holder is merely being stopped, because that wait ends
/// by itself.
pub(crate) fn explain(state: &State, holder: &TaskRow) -> Option<Reason> {
    let node = &state.nodes().lookup(holder.node?)?.description.hostname;
    if !is_lost(state, holder) {
        return None;
    }
    Some(Reason::other(format!(
        "this member may still run on node {node}, which is down: `skep doctor` says what to do"
    )))
}

/// Whether the task's node has one of its volumes. Its successor then waits for that volume first.
pub(crate) fn has_data(state: &State, holder: &TaskRow) -> bool {
    let Some(node) = holder.node.and_then(|node| state.nodes().lookup(node)) else { return false };
    mounts::of_task(state, holder).iter().any(|volume| state.volume_on(&volume.name, node.id).is_some())
}

/// See [`crate::view::View::held_members`].
pub fn held(state: &State, id: ServiceId) -> Vec<HeldMember> {
    let holders = state.services().get(id).and_then(|service| Holders::of(state, service));
    let Some((holders, service)) = holders.zip(state.services().reference(id)) else { return Vec::new() };
    let waiting = state.rows_of_service(service).map(|(_, row)| row);
    let waiting = waiting.filter(|row| row.is_live() && (row.node.is_none() || row.desired == TaskState::Ready));
    let held = waiting.filter_map(|next| {
        let holder = holders.others(next).find(|other| is_lost(state, other) && !has_data(state, other))?;
        Some(HeldMember { slot: next.slot, node: state.nodes().lookup(holder.node?)?.id })
    });
    let mut held: Vec<_> = held.into_iter().collect();
    held.sort_by_key(|member| member.slot);
    held.dedup();
    held
}
