use std::collections::BTreeMap;
use std::sync::Arc;

use skep_core::admission::services as admitted;
use skep_core::cron;
use skep_core::orchestrator::clearance::Cause;
use skep_core::orchestrator::rebalance;
use skep_core::view::{TaskCounts, task_counts};
use skep_proto::labels::REBALANCE_LABEL;
use skep_proto::model::service::{UpdateState, UpdateStatus};
use skep_proto::model::{Service, ServiceId, ServiceMode, ServiceSpec};

use super::{Control, lookup};
use crate::store::{Change, State};

use skep_backend::swarm::ServiceStatus;
use skep_control::ObjectFilter;
use skep_core::admission::services::ServiceUpdate;
pub use skep_core::admission::services::find;
use skep_proto::ControlError;

impl Control {
    pub(super) async fn services(&self, filter: &ObjectFilter) -> Result<Vec<ServiceStatus>, ControlError> {
        let state = self.read().await?;
        let is_of_mode = |s: &Service| filter.modes.is_empty() || filter.modes.contains(mode_name(s.spec.mode));
        let visible = state.services().values().filter(|s| !s.pending_delete);
        let matching = visible.filter(|s| lookup::matches(filter, &s.id, &s.spec.annotations) && is_of_mode(s));
        let sorted: BTreeMap<ServiceId, &Arc<Service>> = matching.map(|s| (s.id, s)).collect();
        self.readings.services.note(sorted.values().copied());
        Ok(sorted.into_values().map(|s| status_of(s, &state)).collect())
    }

    pub(super) async fn service(&self, reference: &str) -> Result<ServiceStatus, ControlError> {
        let state = self.read().await?;
        let service = find(&state, reference)?;
        self.readings.services.note([&service]);
        Ok(status_of(&service, &state))
    }

    pub(super) async fn create_service(&self, spec: ServiceSpec) -> Result<ServiceId, ControlError> {
        let id = ServiceId::random(&mut rand::rng());
        self.change_local_first(|state| admitted::create(id, spec.clone(), Cause::Change, state)).await?;
        Ok(id)
    }

    pub(super) async fn update_service(&self, reference: &str, update: ServiceUpdate) -> Result<(), ControlError> {
        self.change_latest_together(|state| {
            let old = find(state, reference)?;
            if !self.readings.services.is_in_force(&old, update.at) {
                return Err(ControlError::OutOfSequence);
            }
            admitted::update(None, &old, update.clone(), state).map(Some)
        })
        .await
    }

    /// The planner removes the label when nothing is left to move. A service that is rebalanced automatically needs no
    /// request.
    pub(super) async fn rebalance_service(&self, reference: &str) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let mut service = (*find(state, reference)?).clone();
            if !matches!(service.spec.mode, ServiceMode::Replicated { .. }) {
                return Err(ControlError::InvalidArgument("rebalance can only be used with replicated mode".into()));
            }
            let labels = &mut service.spec.annotations.labels;
            if labels.get(REBALANCE_LABEL).is_some_and(|how| how == rebalance::AUTO) {
                return Ok(None);
            }
            labels.insert(REBALANCE_LABEL.into(), rebalance::ONCE.into());
            Ok(Some(Change::update(&service)))
        })
        .await
    }

    pub(super) async fn remove_service(&self, reference: &str) -> Result<(), ControlError> {
        match self.remove_and_record(reference).await {
            // The removal of another service has just created the stack's document.
            Err(ControlError::NameConflict(_)) => self.remove_and_record(reference).await,
            removed => removed,
        }
    }

    async fn remove_and_record(&self, reference: &str) -> Result<(), ControlError> {
        self.change_latest_together(|state| {
            admitted::remove_for_client(&*find(state, reference)?, state, &mut rand::rng()).map(Some)
        })
        .await
    }
}

pub(super) fn status_of(service: &Arc<Service>, state: &State) -> ServiceStatus {
    let TaskCounts { running, desired, completed } = task_counts(service, state);
    let job = if service.spec.mode.is_job() { state.services().reference(service.id) } else { None };
    // The spec is kept as it was when it came into force.
    let executed_at = job.and_then(|job| state.spec(job, service.iteration())).map(|spec| spec.service.meta.updated_at);
    ServiceStatus { service: with_next_run(service, state), running, desired, completed, executed_at }
}

/// Adds to a scheduled job when it runs next, as the message of a completed update. Clients then do not wait for tasks
/// that are not due: Docker's clients stop waiting at `completed`.
fn with_next_run(service: &Arc<Service>, state: &State) -> Arc<Service> {
    if service.runs.is_none() {
        return service.clone();
    }
    let next = cron::next(service, state.now());
    let next = next.and_then(|at| jiff::Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok());
    let message =
        next.map_or("the schedule is suspended".to_owned(), |at| format!("runs by its schedule, next at {at}"));
    let mut shown = (**service).clone();
    let at = service.meta.updated_at;
    shown.update_status =
        Some(UpdateStatus { state: UpdateState::Completed, started_at: at, completed_at: Some(at), message });
    Arc::new(shown)
}

fn mode_name(mode: ServiceMode) -> &'static str {
    match mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "replicated-job",
        ServiceMode::GlobalJob => "global-job",
    }
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;

    use super::*;

    #[test]
    fn a_global_service_does_not_count_its_task_on_a_node_that_is_down() {
        let mut world = World::new().nodes(3);
        let id = world.add_service("agent", ServiceMode::Global, |_| {});
        world.settle();
        let nodes: Vec<_> = world.running(id).iter().filter_map(|task| task.node).collect();
        let counts = nodes.into_iter().map(|node| {
            world.update_node(node, |node| node.state = skep_proto::model::NodeState::Down);
            world.settle();
            let status = status_of(world.view().services().get(id).unwrap(), &world.view());
            (status.running, status.desired)
        });
        assert_eq!(counts.into_iter().collect::<Vec<_>>(), [(2, 2), (1, 1), (0, 3)]);
    }
}
