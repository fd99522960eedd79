//! Chooses the spec of a task that is created outside an update. A slot keeps its spec until the update reaches it.
//!
//! Otherwise a broken release that has stalled at its first task would spread with each crash, drain and deletion.
//! Services that Docker's clients have created always get the spec in force, as in Swarm.

use skep_proto::model::kube::order::{ON_DELETE, Order, PAUSED, Pace};
use skep_proto::model::service::UpdateState;
use skep_proto::model::{Dialect, TaskId, TaskState};

use super::slot::Slot;
use super::{Creation, Input, Start, desire, paced};
use crate::reconcile::Env;
use crate::store::{Change, Group, Reference, State, TaskRow};

fn keeps_specs(input: &Input<'_>) -> bool {
    let spec = &input.service.spec;
    spec.dialect() != Dialect::Swarm && !spec.mode.is_job() && !input.is_previous
}

/// Returns the spec version of the tasks that still serve, if the update is stalled: it is paused, or waits for a task
/// that it has started.
pub(super) fn stalled_at(input: &Input<'_>) -> Option<u64> {
    let Input { state, service, .. } = *input;
    let status = service.update_status.as_ref().map(|status| status.state);
    if !keeps_specs(input) || !matches!(status, None | Some(UpdateState::Updating | UpdateState::Paused)) {
        return None;
    }
    let earlier = input.rows().filter(|(_, row)| row.is_running() && row.spec_version != service.spec_version);
    let (_, serving) = earlier.max_by_key(|(handle, row)| (state.is_ready(*handle), row.spec_version))?;
    let is_awaited = |(handle, row): (u32, &TaskRow)| {
        let is_restart = || state.extra(handle).is_some_and(|extra| extra.start_ms > 0);
        row.spec_version == service.spec_version
            && row.is_wanted()
            && (row.desired == TaskState::Running || row.is_dead() || is_restart())
            && !state.is_ready(handle)
    };
    (status == Some(UpdateState::Paused) || input.rows().any(is_awaited)).then_some(serving.spec_version)
}

/// Returns the spec version for a slot whose task has terminated, must move, or is missing.
pub(super) fn of_replacement(input: &Input<'_>, slot: &Slot<'_>, number: u32) -> u64 {
    let order = Order::of(&input.service.spec);
    let current = input.service.spec_version;
    let wanted = slot.tasks().filter(|(_, row)| row.is_wanted());
    match wanted.max_by_key(|(_, row)| (row.is_running(), row.created_index)) {
        _ if !keeps_specs(input) => current,
        Some((_, row)) if order.pace.is_some() => row.spec_version,
        Some((_, row)) => of_standby(input, row),
        None if order.partition == Some(ON_DELETE) => current,
        None if !order.updates(number) && order.partition != Some(PAUSED) => {
            let lowest = || input.rows().filter(|(_, row)| row.is_wanted()).min_by_key(|(_, row)| row.slot);
            slot.newest().or_else(lowest).map_or(current, |(_, row)| row.spec_version)
        }
        // The new spec may have migrated the slot's data already.
        None if order.members.is_some() || slot.tasks().any(|(_, row)| row.spec_version == current) => current,
        None => input.stalled_at.unwrap_or(current),
    }
}

/// Returns the spec version for the successor of a task that must leave its node. It is the spec in force, because new
/// constraints may be the only way to another node. If the update is stalled or skips this slot, the task's own spec is
/// kept.
pub(super) fn of_standby(input: &Input<'_>, row: &TaskRow) -> u64 {
    let is_held_back = keeps_specs(input) && !Order::of(&input.service.spec).updates(row.slot);
    if is_held_back || input.stalled_at.is_some() { row.spec_version } else { input.service.spec_version }
}

/// Stops a task at a client's request. Returns `None` if that has been done already. During a rollout, the successor is
/// created in the same group, because the orchestrator could not distinguish this stop from a step of the rollout.
pub fn stop_task(state: &State, id: TaskId, env: &mut Env<'_>) -> Option<Group> {
    let task = state.reference(id)?;
    let handle = task.handle();
    let row = state.row(task)?;
    let stop = desire(handle, row, if row.state.is_terminal() { TaskState::Remove } else { TaskState::Shutdown })?;
    Some([stop].into_iter().chain(successor(state, handle, row, env)).collect::<Vec<_>>().into())
}

fn successor(state: &State, handle: u32, row: &TaskRow, env: &mut Env<'_>) -> Option<Change> {
    let service = state.services().lookup(row.service?)?;
    let input = Input::new(state, row.service?, service);
    let order = Order::of(&service.spec);
    let is_outdated = row.spec_version != service.spec_version;
    let surges = paced::surges(&input);
    // Users delete the broken pod of a StatefulSet or DaemonSet to give it a corrected template.
    let is_replica = order.members.is_none() && row.slot > 0 && Pace::of(service).is_some();
    let keeps = surges || (is_outdated && (is_replica || state.is_ready(handle) || !order.updates(row.slot)));
    let has_one = state.rows_in_slot(input.reference, row.slot_key()).any(|(other, beside)| {
        other != handle && beside.is_live() && (!surges || beside.spec_version == row.spec_version)
    });
    let is_replaced = row.is_wanted() && !row.is_step() && !service.pending_delete && service.canary.is_none();
    if !(keeps && is_replaced && keeps_specs(&input)) || has_one || order.partition == Some(ON_DELETE) {
        return None;
    }
    let start = if surges { Start::Now } else { Start::AfterOthers };
    let creation = match row.slot {
        0 => Creation::on_node(row.node?, start, Vec::new()),
        slot => Creation::in_slot(slot, start, Vec::new()),
    };
    Some(input.create_of(row.spec_version, creation, env))
}
