//! The budget of a service: how many of its slots may be out of service on purpose at a time.
//!
//! The budget is the parallelism of the service's update. Updates, drains and rebalancing share it, because each counts
//! the slots that are out of service for any reason. A slot that finds no node does not count, since waiting would not
//! help it. The workloads of Kubernetes have their own pace and their disruption budgets instead.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::service::UpdateState;
use skep_proto::model::{Dialect, Service, ServiceMode, Timestamp};

use super::irreplaceable::is_standby;
use super::slot::{Slot, Verdict};
use super::{Input, MustMove, in_place, must_move, update};
use crate::placement::succession::{is_owed_room, is_refused};
use crate::store::{State, TaskRow};

pub(super) fn budget(service: &Service) -> usize {
    let is_rollback = service.update_status.as_ref().is_some_and(|status| status.state == UpdateState::RollbackStarted);
    usize::try_from(update::config_of(service, is_rollback).width()).unwrap_or(usize::MAX)
}

/// How many more tasks may be stopped now.
pub(super) fn spare(input: &Input<'_>, slots: &BTreeMap<u32, Slot<'_>>, now: Timestamp) -> usize {
    if input.service.spec.dialect() == Dialect::Kubernetes {
        return usize::MAX;
    }
    budget(input.service).saturating_sub(slots.values().filter(|slot| is_disrupted(input, slot, now)).count())
}

/// Whether the service could do without one more slot for good.
pub(super) fn can_lose_slot(input: &Input<'_>) -> bool {
    let ServiceMode::Replicated { replicas } = input.service.spec.mode else { return false };
    let serving = input.rows().filter(|(handle, row)| serves(input.state, *handle, row));
    let slots: BTreeSet<_> = serving.map(|(_, row)| row.slot).collect();
    usize::try_from(replicas).is_ok_and(|wanted| wanted.saturating_sub(slots.len()) < budget(input.service))
}

/// Whether a stop of the task would cost the budget anything.
pub(super) fn serves(state: &State, handle: u32, row: &TaskRow) -> bool {
    row.is_running() && state.is_ready(handle) && must_move(state, row) != Some(MustMove::Lost)
}

/// Whether a slot whose next task this is can only wait for room, which no stop of an update has made for it.
pub(super) fn waits_for_room(state: &State, next: &TaskRow) -> bool {
    is_refused(state, next) && !is_owed_room(state, next)
}

fn is_disrupted(input: &Input<'_>, slot: &Slot<'_>, now: Timestamp) -> bool {
    let state = input.state;
    let Some((handle, newest)) = slot.newest_live() else {
        return matches!(slot.judge(state, now), Verdict::Replace { .. } | Verdict::Wait { .. });
    };
    if waits_for_room(state, newest) || in_place::is_stopped(state, handle) {
        return false;
    }
    match slot.tasks().find(|(handle, row)| serves(state, *handle, row)) {
        // An update or a rebalance stops the task as soon as its successor is prepared.
        Some((_, serving)) => is_standby(input, handle, newest) && must_move(state, serving).is_none(),
        None => true,
    }
}
