//! Whether a task can stay on its node.

use skep_proto::labels::FORCE_DRAIN_LABEL;
use skep_proto::model::transfer::MovePhase;
use skep_proto::model::{Availability, ClusterVolume, Node, NodeState, Service, TaskState};

use super::filter::allows_staying;
use super::{location, mounts};
use crate::store::{State, TaskRow};

/// Why a task cannot stay on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MustMove {
    /// The node is lost or was removed.
    Lost,
    /// The node is drained or no longer satisfies the constraints, or the task's volume or network is leaving it.
    Unwanted,
}

/// Whether a task must leave its node; `None` for a task without a node.
pub(crate) fn must_move(state: &State, row: &TaskRow) -> Option<MustMove> {
    let node = row.node?;
    let Some(node) = state.nodes().lookup(node) else { return Some(MustMove::Lost) };
    if matches!(node.state, NodeState::Down | NodeState::Disconnected) {
        return Some(MustMove::Lost);
    }
    let fits = || state.spec_of(row).is_none_or(|spec| allows_staying(node, &spec.task));
    let returns = || row.state < TaskState::Running && may_return(state, row, node);
    let is_drained = node.spec.availability == Availability::Drain && !returns();
    (is_drained || !fits() || must_stop(state, row, node) || awaits_network_in_vain(state, row))
        .then_some(MustMove::Unwanted)
}

/// How a drain treats a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drain {
    /// The task stops within its service's budget, and only if its replacement has a place.
    Safe,
    Forced,
}

/// `None` unless a drain is the only reason why the task must leave its node.
pub(crate) fn drain_of(state: &State, row: &TaskRow) -> Option<Drain> {
    let node = state.nodes().lookup(row.node?).filter(|node| node.spec.availability == Availability::Drain)?;
    let may_stay = must_move(state, row) == Some(MustMove::Unwanted)
        && state.spec_of(row).is_none_or(|spec| allows_staying(node, &spec.task))
        && !must_stop(state, row, node);
    let is_forced = node.spec.annotations.labels.contains_key(FORCE_DRAIN_LABEL);
    may_stay.then_some(if is_forced { Drain::Forced } else { Drain::Safe })
}

/// Whether the task waits for the network namespace of a service that has since moved to other nodes.
fn awaits_network_in_vain(state: &State, row: &TaskRow) -> bool {
    if row.state >= TaskState::Starting || row.slot == 0 {
        return false;
    }
    let Some(owner) = state.spec_of(row).and_then(|spec| spec.task.shared_network()) else { return false };
    let nodes = location::of_network(state, owner);
    !nodes.is_empty() && row.node.is_some_and(|own| !nodes.contains(&own))
}

/// Whether the task's node is the only one with the host paths of its service.
pub fn has_only_host(state: &State, service: &Service, row: &TaskRow) -> bool {
    let node = row.node.and_then(|node| state.nodes().lookup(node));
    node.zip(service.spec.storage.as_ref()).is_some_and(|(node, storage)| storage.nodes == [node.id])
}

/// Whether the volume's tasks have to stop, for the end of a move, a restore or a failover.
pub fn is_stopping(record: &ClusterVolume) -> bool {
    record.moving.as_ref().is_some_and(|moving| moving.phase == MovePhase::Stopping)
        || record.recovery.as_ref().is_some_and(|recovery| recovery.is_last)
}

/// Whether a task must stop, because one of its volumes is about to leave its node.
pub fn must_stop(state: &State, row: &TaskRow, node: &Node) -> bool {
    any_record(state, row, node, is_stopping)
}

/// Whether a task may start on a node that is not active, because a failed move has stopped its predecessor there. A
/// full node accepts the task only if the volume has failed to leave.
pub fn may_return(state: &State, row: &TaskRow, node: &Node) -> bool {
    any_record(state, row, node, |record| record.interrupted && (!node.is_full() || record.recovery_failure.is_some()))
}

fn any_record(state: &State, row: &TaskRow, node: &Node, holds: impl Fn(&ClusterVolume) -> bool) -> bool {
    let holds =
        |volume: &mounts::TaskVolume| state.volume_on(&volume.name, node.id).is_some_and(|record| holds(record));
    row.slot > 0 && state.volumes().handles() > 0 && mounts::of_task(state, row).iter().any(holds)
}
