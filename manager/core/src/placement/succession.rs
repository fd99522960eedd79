//! How the next task of a slot depends on the room of the task that it replaces.

use skep_proto::model::TaskState;

use super::affinity::Neighbours;
use super::columns::{Bits, Cache, Columns, Refused};
use super::eviction::must_move;
use super::filter_by_affinity;
use crate::store::{Reference, State, TaskRow};

/// A task, and the earlier one of its slot.
#[derive(Clone, Copy)]
pub(crate) struct Succession<'a> {
    pub next: &'a TaskRow,
    pub earlier: &'a TaskRow,
    pub earlier_handle: u32,
    /// The earlier task may stop before the next one starts. Otherwise the next one must find resources of its own, and
    /// can only take over the host-mode ports.
    pub may_stop_first: bool,
}

/// Whether the scheduler has found no node for the task.
pub(crate) fn is_refused(state: &State, task: &TaskRow) -> bool {
    task.state == TaskState::Pending
        && task.service.is_some_and(|service| {
            let of_task = state.reference(task.id).and_then(|task| state.reason(task.handle()));
            state.explanation(service, task.spec_version).is_some() || of_task.is_some()
        })
}

/// Whether an update has stopped a task for this one, which is therefore owed its room.
pub(crate) fn is_owed_room(state: &State, task: &TaskRow) -> bool {
    let mut others = task.service.into_iter().flat_map(|service| state.rows_in_slot(service, task.slot_key()));
    others.any(|(_, earlier)| {
        !earlier.is_wanted()
            && earlier.state >= TaskState::Running
            && earlier.spec_version != task.spec_version
            && earlier.version > task.created_index
            && earlier.node.is_some()
            && must_move(state, earlier).is_none()
    })
}

/// The task of the same slot that is wanted, and has a node.
pub(crate) fn predecessor<'a>(state: &'a State, task: &TaskRow) -> Option<&'a TaskRow> {
    let others = state.rows_in_slot(task.service?, task.slot_key()).map(|(_, row)| row);
    others.filter(|row| row.id != task.id && row.is_live() && row.occupies_node()).find(|row| !row.is_step())
}

impl Succession<'_> {
    /// Whether the next task finds no node, and would fit on that of the earlier one if this stopped.
    pub(crate) fn needs_room(self, state: &State, cache: &mut Cache) -> bool {
        let Self { next, earlier, earlier_handle, may_stop_first } = self;
        let (Some(spec), Some(node), true) = (state.spec_of(next), earlier.node, is_refused(state, next)) else {
            return false;
        };
        cache.refresh(state);
        let mut columns = Columns::of(state, cache);
        let only = Bits::one(node.handle());
        let mut neighbours = Neighbours::of(state);
        let mut fits = |columns: &Columns, neighbours: Option<&Neighbours<'_>>| {
            let mut fitting = columns.fitting(state, cache, spec, &mut Refused::default(), Some(&only));
            filter_by_affinity(neighbours, next, &mut fitting, &mut Refused::default());
            !fitting.is_empty()
        };
        // The refusal may be out of date, as when the node has just become active again.
        if spec.task.placement.max_replicas == 0 && fits(&columns, neighbours.as_ref()) {
            return false;
        }
        let released = if may_stop_first { state.spec_of(earlier) } else { None };
        columns.without(node.handle(), earlier_handle, released);
        if let Some(all) = &mut neighbours {
            all.remove(earlier_handle);
        }
        fits(&columns, neighbours.as_ref())
    }
}
