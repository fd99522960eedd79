//! Dependencies between services: the tasks of a service are created and prepared at once, but start only when its
//! conditions are met.
//!
//! The conditions are in a label ([`skep_proto::labels::DEPENDS_ON_LABEL`]), so they apply however the service was created, and at every
//! start of a task, including those after a failure or an outage of all nodes. A running task is never stopped because
//! a condition is no longer met.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use skep_proto::model::dependency::{self, Condition};
use skep_proto::model::service::UpdateState;
use skep_proto::model::{Service, ServiceMode, TaskState};

use crate::store::{State, TaskRow};

/// Whether the tasks of a service must not start yet.
pub fn waits(state: &State, service: &Service) -> bool {
    // An invalid label was refused when the service was created.
    let dependencies = dependency::read(&service.spec.annotations.labels).unwrap_or_default();
    dependencies.iter().any(|dependency| {
        let found = state.services().named(&dependency.service).filter(|s| !s.pending_delete);
        match found {
            Some(other) => !is_met(state, other, dependency.condition),
            None => dependency.is_required,
        }
    })
}

fn is_met(state: &State, service: &Service, condition: Condition) -> bool {
    let Some(reference) = state.services().reference(service.id) else { return false };
    // While an update is paused, tasks of the old spec count too: no others will start.
    let is_stopped = service
        .update_status
        .as_ref()
        .is_some_and(|status| matches!(status.state, UpdateState::Paused | UpdateState::RollbackPaused));
    let in_force = |row: &TaskRow| row.spec_version == service.iteration();
    let mut rows = state.rows_of_service(reference).map(|(_, row)| row);
    match condition {
        // A task with a health check only reaches the state running when it is healthy. A completed job has been
        // started.
        Condition::Started | Condition::Healthy => rows.any(|row| {
            let is_up = row.state == TaskState::Running && row.desired <= TaskState::Running;
            (is_up && (is_stopped || in_force(row))) || (in_force(row) && row.has_completed())
        }),
        Condition::CompletedSuccessfully => {
            let rows: Vec<&TaskRow> = rows.filter(|row| in_force(row)).collect();
            let done: BTreeSet<u32> = rows.iter().filter(|row| row.has_completed()).map(|row| row.slot_key()).collect();
            let wanted = match service.spec.mode {
                ServiceMode::Replicated { replicas } => replicas,
                ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
                // As many as there are slots, and at least one.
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
