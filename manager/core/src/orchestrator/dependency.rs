//! Dependencies between services.
//!
//! The conditions are in a label ([`skep_proto::labels::DEPENDS_ON_LABEL`]), so they apply however the service was
//! created. A new spec waits until all of them hold ([`super::clearance`]). Later starts of its tasks, as after a failure
//! or an outage of all nodes, wait a short time, and only for services that are about to run. A running task is never
//! stopped because a condition is no longer met.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::model::dependency::{Condition, Dependency};
use skep_proto::model::service::UpdateState;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Service, ServiceMode, TaskState, Timestamp};

use super::restart::Decision;
use super::{in_place, slot};
use crate::store::{State, TaskRow};

/// How long a restart waits for its dependencies.
pub(super) const RESTART_WAIT: Duration = Duration::from_secs(60);
/// A service that keeps being restarted counts as failed after this many consecutive failures in one slot.
pub(super) const FAILURES: usize = 3;

/// Whether a condition of the service is not met.
pub fn waits(state: &State, service: &Service) -> bool {
    unmet(state, service).next().is_some()
}

/// Whether a spec that has been started before should wait for a service that is about to run.
pub(super) fn delays_restart(state: &State, service: &Service, now: Timestamp) -> bool {
    let is_coming = |other: &Service| {
        let mut rows = rows(state, other).map(|(_, row)| row);
        !rows.any(|row| row.is_running() || row.has_completed()) && !has_failed(state, other, now)
    };
    unmet(state, service).any(|(dependency, other)| {
        dependency.condition != Condition::CompletedSuccessfully && other.is_none_or(is_coming)
    })
}

/// Whether `service` waits for another one to start or to become healthy, and that may still happen.
pub(super) fn awaits_server(state: &State, service: &Service, now: Timestamp) -> bool {
    let is_coming = |other: &Service| {
        let mut rows = rows(state, other);
        rows.any(|(handle, row)| row.is_live() && !in_place::is_stopped(state, handle))
            && !has_failed(state, other, now)
    };
    unmet(state, service).any(|(dependency, other)| {
        dependency.condition != Condition::CompletedSuccessfully && other.is_some_and(is_coming)
    })
}

/// Returns the one-offs whose completion `service` is waiting for.
pub(super) fn awaited_one_offs<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a Service> {
    let all = unmet(state, service).filter(|(dependency, _)| dependency.condition == Condition::CompletedSuccessfully);
    all.filter_map(|(_, other)| other)
}

/// Returns the name of a dependency that has failed, so that its condition will not be met without a change.
pub(super) fn failed(state: &State, service: &Service, now: Timestamp) -> Option<String> {
    let mut all = unmet(state, service);
    all.find(|(_, other)| other.is_some_and(|other| has_failed(state, other, now)))
        .map(|(found, _)| found.service.clone())
}

/// Whether `service` is a one-off with one replica whose completion another service waits for.
pub(crate) fn is_migration(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    let awaits = |found: &Dependency| {
        found.condition == Condition::CompletedSuccessfully && found.service == spec.annotations.name
    };
    spec.mode == ServiceMode::Replicated { replicas: 1 }
        && spec.update.is_none()
        && spec.task.restart.as_ref().is_some_and(|policy| policy.condition != RestartCondition::Any)
        && state.services().values().any(|other| other.spec.dependencies().iter().any(awaits))
}

fn unmet<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = (&'a Dependency, Option<&'a Service>)> {
    service.spec.dependencies().iter().filter_map(|dependency| {
        let found = state.services().named(&dependency.service).filter(|s| !s.pending_delete).map(|s| &**s);
        let is_unmet = found.map_or(dependency.is_required, |other| !is_met(state, other, dependency.condition));
        is_unmet.then_some((dependency, found))
    })
}

fn rows<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = (u32, &'a TaskRow)> + use<'a> {
    let all = state.services().reference(service.id).into_iter().flat_map(|service| state.rows_of_service(service));
    all.filter(|(_, row)| !row.is_step())
}

fn is_paused(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
}

pub(super) fn has_failed(state: &State, service: &Service, now: Timestamp) -> bool {
    if is_paused(service) && service.clearance.is_some_and(|own| !own.is_cleared) {
        return true;
    }
    let mut newest: BTreeMap<u32, (u32, &TaskRow)> = BTreeMap::new();
    for (handle, row) in rows(state, service).filter(|(_, row)| row.spec_version == service.iteration()) {
        if newest.get(&row.slot_key()).is_none_or(|(_, known)| known.created_index < row.created_index) {
            newest.insert(row.slot_key(), (handle, row));
        }
    }
    newest.into_values().any(|(handle, row)| {
        let has_ended_badly = matches!(row.state, TaskState::Failed | TaskState::Rejected);
        let restarts = state.extra(handle).map_or(0, |extra| extra.restarts.len());
        // An attempt that runs may still succeed.
        let keeps_failing = row.desired != TaskState::Running && restarts >= FAILURES;
        (row.is_live() && (keeps_failing || in_place::is_looping(state, handle, row)))
            || (has_ended_badly && (restarts >= FAILURES || slot::decide(state, handle, row, now) == Decision::Leave))
    })
}

fn is_met(state: &State, service: &Service, condition: Condition) -> bool {
    if service.clearance.is_some_and(|own| own.has_completed) {
        return true;
    }
    // While an update is paused, tasks of the old spec count too, because no new tasks will start.
    let is_stopped = is_paused(service);
    let in_force = |row: &TaskRow| row.spec_version == service.iteration();
    let mut rows = rows(state, service);
    match condition {
        // A task reaches the state running only when it is ready. A completed job counts as started. With Swarm's life
        // cycle, a task has no name in DNS until it is ready, so other services cannot use it any earlier.
        Condition::Started | Condition::Healthy => rows.any(|(handle, row)| {
            let is_ready = row.state == TaskState::Running && !in_place::is_unready(state, handle);
            let has_started = || row.state == TaskState::Running || in_place::has_started(state, handle, row);
            let is_up =
                row.desired <= TaskState::Running && (is_ready || (condition == Condition::Started && has_started()));
            (is_up && (is_stopped || in_force(row))) || (in_force(row) && row.has_completed())
        }),
        Condition::CompletedSuccessfully => {
            let rows: Vec<&TaskRow> = rows.map(|(_, row)| row).filter(|row| in_force(row)).collect();
            let done: BTreeSet<u32> = rows.iter().filter(|row| row.has_completed()).map(|row| row.slot_key()).collect();
            let wanted = match service.spec.mode {
                ServiceMode::Replicated { replicas } => replicas,
                ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
                // Every live slot must have completed, and at least one slot.
                ServiceMode::Global | ServiceMode::GlobalJob => {
                    let slots: BTreeSet<u32> =
                        rows.iter().filter(|row| row.is_live()).map(|row| row.slot_key()).collect();
                    if slots.is_subset(&done) { 1 } else { u64::MAX }
                }
            };
            u64::try_from(done.len()).is_ok_and(|count| count >= wanted)
        }
    }
}
