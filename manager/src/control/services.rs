use std::collections::BTreeMap;
use std::sync::Arc;

use skep_backend::control::{ControlError, ObjectFilter, ServiceStatus, ServiceUpdate};
use skep_proto::labels::REBALANCE_LABEL;
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::service::{UpdateState, UpdateStatus};
use skep_proto::model::{Service, ServiceId, ServiceMode, ServiceSpec};

use super::{Control, lookup, workloads};
use crate::admission::services as admitted;
use crate::cron;
use crate::orchestrator::in_place;
use crate::orchestrator::rebalance;
use crate::orchestrator::release::Cause;
use crate::placement::eviction::{MustMove, must_move};
use crate::store::{Change, State, TaskRow};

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
        self.create_service_for(Cause::Change, spec).await
    }

    pub(super) async fn create_service_for(&self, cause: Cause, spec: ServiceSpec) -> Result<ServiceId, ControlError> {
        let id = ServiceId::random(&mut rand::rng());
        self.change_local_first(|state| admitted::create(id, spec.clone(), cause, state)).await?;
        Ok(id)
    }

    pub(super) async fn update_service(&self, reference: &str, update: ServiceUpdate) -> Result<(), ControlError> {
        self.update_service_for(None, reference, update).await
    }

    /// `applied` is `None` for a client, which may not know all fields of the spec.
    pub(super) async fn update_service_for(
        &self,
        applied: Option<Cause>,
        reference: &str,
        update: ServiceUpdate,
    ) -> Result<(), ControlError> {
        self.change_latest_together(|state| {
            let old = find(state, reference)?;
            if !self.readings.services.is_in_force(&old, update.at) {
                return Err(ControlError::OutOfSequence);
            }
            admitted::update(applied, &old, update.clone(), state).map(Some)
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

    /// For a planner, which decides about the service's document itself.
    pub(super) async fn remove_service_alone(&self, id: skep_proto::model::ServiceId) -> Result<(), ControlError> {
        self.change_latest_together(|state| Ok(Some(admitted::remove(&*find(state, &id.to_string())?, state)))).await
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
            let service = find(state, reference)?;
            // The document that the service was made from would make it again.
            let document = service.spec.annotations.labels.get(DOCUMENT_LABEL).and_then(|id| id.parse().ok());
            let document = document.and_then(|id| state.documents().get(id));
            document.map(|document| workloads::check_removal(document)).transpose()?;
            let mut group = admitted::remove(&service, state);
            group.changes.extend(document.map(|document| Change::delete(&**document)));
            group.changes.extend(crate::volumes::stack_storage::before_removal(state, &service));
            Ok(Some(group))
        })
        .await
    }
}

/// Finds a service that is not being removed.
pub fn find(state: &State, reference: &str) -> Result<Arc<Service>, ControlError> {
    lookup::find(state.services(), "service", reference, |s| !s.pending_delete)
}

pub(super) fn status_of(service: &Arc<Service>, state: &State) -> ServiceStatus {
    let count = state.services().reference(service.id).map(|r| state.count(r)).unwrap_or_default();
    let desired = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::Global | ServiceMode::GlobalJob => u64::from(count.live),
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => max_concurrent.min(total_completions),
    };
    let is_job = service.spec.mode.is_job();
    let restart = service.spec.task.restart.as_ref().map(|policy| policy.condition).unwrap_or_default();
    let may_complete = is_job || restart != skep_proto::model::task::RestartCondition::Any;
    let reference = state.services().reference(service.id).filter(|_| may_complete);
    let spec = reference.filter(|_| is_job).and_then(|r| state.spec(r, service.iteration()));
    let completed = |r| {
        let rows = state.rows_of_service(r);
        rows.filter(|(_, row)| row.spec_version == service.iteration() && row.has_completed()).count() as u64
    };
    // A task on a lost node stays live in a global service, and beside its standby, but whether it runs is unknown.
    let is_global = service.spec.mode == ServiceMode::Global;
    let may_have_lost = is_global || (!is_job && u64::from(count.live) > desired);
    let rows = state.services().reference(service.id).filter(|_| may_have_lost).into_iter();
    let rows = rows.flat_map(|service| state.rows_of_service(service)).map(|(_, row)| row);
    let is_lost = |row: &&TaskRow| row.is_live() && !row.is_step() && must_move(state, row) == Some(MustMove::Lost);
    let lost = Vec::from_iter(rows.filter(is_lost));
    let restarting = if service.spec.task.restarts_in_place { state.services().reference(service.id) } else { None };
    let idle = restarting.into_iter().flat_map(|service| state.rows_of_service(service)).filter(|(handle, row)| {
        row.is_running() && in_place::has_no_process(state, *handle) && !(may_have_lost && is_lost(row))
    });
    let is_restored = service.release.is_some_and(|release| release.has_completed);
    ServiceStatus {
        service: with_next_run(service, state),
        running: u64::from(count.running)
            - lost.iter().filter(|row| row.is_running()).count() as u64
            - idle.count() as u64,
        // In a total outage, 0 of 0 would look like a service that is off.
        desired: if is_global && desired > lost.len() as u64 { desired - lost.len() as u64 } else { desired },
        completed: match service.spec.mode {
            ServiceMode::ReplicatedJob { total_completions, .. } if is_restored => total_completions,
            _ => reference.map_or(0, completed),
        },
        // The spec is kept as it was when it came into force.
        executed_at: spec.map(|spec| spec.service.meta.updated_at),
    }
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
    use super::*;
    use crate::world::World;

    #[test]
    fn a_global_service_does_not_count_its_task_on_a_node_that_is_down() {
        let mut world = World::new().nodes(3);
        let id = world.add_service("agent", ServiceMode::Global, |_| {});
        world.settle();
        let nodes = Vec::from_iter(world.running(id).iter().filter_map(|task| task.node));
        let counts = nodes.into_iter().map(|node| {
            world.update_node(node, |node| node.state = skep_proto::model::NodeState::Down);
            world.settle();
            let status = status_of(world.view().services().get(id).unwrap(), &world.view());
            (status.running, status.desired)
        });
        assert_eq!(Vec::from_iter(counts), [(2, 2), (1, 1), (0, 3)]);
    }
}
