//! Services whose slots are identities (*members*), as in a StatefulSet. They always have the slots from 1 to their
//! number of replicas.
//!
//! A member's task on a lost node is marked as orphaned, and so can be replaced, only in these cases:
//!
//! | case | why no second pod runs |
//! |---|---|
//! | its volume has failed over, or was restored on another node | its lease has expired, or an operator has confirmed that the node is off |
//! | the node has the taint `out-of-service`, or was removed | an operator has declared the node gone |
//! | its pod was deleted by force ([`abandon`]) | an operator has declared the pod gone |
//! | it was only prepared | its node was never asked to start it |

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use skep_proto::model::kube::order::Members;
use skep_proto::model::kube::placement::{OUT_OF_SERVICE, taints};
use skep_proto::model::{Node, NodeState, TaskId, TaskState, Timestamp};

use super::slot::{Slot, Verdict};
use super::{Input, MustMove, desire, must_move, paced};
use crate::placement::{holder, mounts};
use crate::store::{Change, Group, Reference, State, TaskRow};

/// The slots that are not empty.
type Judged<'a> = BTreeMap<u32, (Verdict, Slot<'a>)>;

/// The numbers of the slots that a service no longer needs.
pub(super) struct Surplus {
    /// The slots to remove now.
    pub now: Vec<u32>,
    /// The slots that wait for their turn.
    pub later: Vec<u32>,
}

/// Returns the slots above `wanted`.
pub(super) fn surplus(input: &Input<'_>, members: Members, judged: &Judged<'_>, wanted: u32) -> Surplus {
    let mut now: Vec<u32> = judged.keys().rev().copied().take_while(|number| *number > wanted).collect();
    if members == Members::Parallel {
        return Surplus { now, later: Vec::new() };
    }
    let highest = now.first().copied().unwrap_or(u32::MAX);
    let is_stopping = input.state.rows_of_service(input.reference).any(|(_, row)| {
        row.slot > highest
            && !row.is_dead()
            && row.node.is_some()
            && must_move(input.state, row) != Some(MustMove::Lost)
    });
    // As in Kubernetes, a member is removed only while all members that stay are ready. The others do not count, because
    // nothing replaces them if they fail.
    let is_staying_ready = |number| judged.get(&number).is_some_and(|member| is_ready(input, member));
    let may_leave = !is_stopping && (1..=wanted).all(is_staying_ready);
    let later = now.split_off(now.len().min(usize::from(may_leave)));
    Surplus { now, later }
}

/// The empty slots that get a task now.
pub(super) fn missing(input: &Input<'_>, members: Members, judged: &Judged<'_>, wanted: u32) -> Vec<u32> {
    let empty = (1..=wanted).filter(|number| !judged.contains_key(number));
    if members == Members::Parallel {
        return empty.collect();
    }
    empty.take(1).filter(|first| judged.range(..first).all(|(_, below)| is_ready(input, below))).collect()
}

fn is_ready(input: &Input<'_>, (verdict, _): &(Verdict, Slot<'_>)) -> bool {
    matches!(verdict, Verdict::Occupied(occupant) if occupant.is_running && paced::is_available(input, occupant.newest))
}

/// Orphans the members' tasks on lost nodes that can safely be replaced. The table above lists the cases.
pub(super) fn release(input: &Input<'_>, now: Timestamp) -> Vec<Group> {
    let state = input.state;
    if !holder::has_members(input.service) {
        return Vec::new();
    }
    let is_released = |row: &TaskRow| {
        row.node.and_then(|node| state.nodes().lookup(node)).is_some_and(|node| {
            row.desired == TaskState::Ready
                || taints(node).any(|taint| taint.key == OUT_OF_SERVICE)
                || has_lost_volume(state, row, node)
                || was_replaced(input, row)
        })
    };
    let lost = input.rows().filter(|(_, row)| row.occupies_node() && holder::is_lost(state, row));
    lost.filter(|(_, row)| is_released(row)).map(|(handle, row)| orphan(handle, row, now)).collect()
}

/// Orphans a member's task at a client's request. Returns `None` if the task has terminated, or if its node is ready
/// and can report the exit itself.
pub fn abandon(state: &State, id: TaskId) -> Option<Group> {
    let task = state.reference(id)?;
    let row = state.row(task).filter(|row| row.occupies_node() && holder::is_member(state, row))?;
    let node = state.nodes().lookup(row.node?)?;
    (node.state != NodeState::Ready).then(|| orphan(task.handle(), row, state.now()))
}

/// Whether a volume of the task was taken over from `node`, which records a leftover for that node. `skep volume use`
/// records no leftover, and does not prove that the node has stopped the task.
fn has_lost_volume(state: &State, row: &TaskRow, node: &Node) -> bool {
    mounts::of_task(state, row).iter().any(|volume| {
        let records = state.volumes_named(&volume.name);
        records.iter().all(|record| record.owner != node.id)
            && records.iter().flat_map(|record| &record.leftovers).any(|left| left.node == node.id)
    })
}

/// Whether a newer task already runs in the slot. skep 0.5.0 and earlier replaced every lost task, and the lost task
/// must not delay the restarts of its successor.
fn was_replaced(input: &Input<'_>, row: &TaskRow) -> bool {
    let mut slot = input.state.rows_in_slot(input.reference, row.slot).map(|(_, other)| other);
    slot.any(|other| other.created_index > row.created_index && other.is_running() && !other.is_step())
}

fn orphan(handle: u32, row: &TaskRow, now: Timestamp) -> Group {
    let end = Change::Status { task: row.reference(handle), state: TaskState::Orphaned, at_ms: now.0, exit: None };
    desire(handle, row, TaskState::Shutdown).into_iter().chain([end]).collect::<Vec<_>>().into()
}
