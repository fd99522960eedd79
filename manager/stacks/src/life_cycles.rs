//! The services of Compose files that have kept Swarm's life cycle. Their specs do not say where they come from.

use std::sync::Arc;

use skep_core::view::View;
use skep_proto::model::{Dialect, Service};

/// The services of an applied Compose file that Compose's commands see, although their containers lack its labels.
pub fn with_swarm_life_cycle(state: &View, stack: &str) -> Vec<Arc<Service>> {
    let mut services = state.services();
    services.retain(|one| one.spec.annotations.is_of(stack) && one.spec.dialect() != Dialect::Kubernetes);
    let has_compose_life_cycle = services.iter().any(|one| one.spec.task.restarts_in_place);
    let is_applied = services.iter().any(|one| one.spec.dialect() == Dialect::Compose);
    services.retain(|one| is_applied && !one.spec.task.restarts_in_place && !one.spec.mode.is_job());
    if services.is_empty() {
        return services;
    }
    let history = crate::revisions::history(state, stack).unwrap_or_default();
    let of_files = |service: &Service| history.last_wanted()?.services.get(&service.spec.annotations.name);
    // Beside services that it can stop, `docker compose stop` passes over one with a `deploy.restart_policy`.
    services.retain(|one| of_files(one).is_some_and(|spec| !has_compose_life_cycle || spec.task.restart.is_none()));
    services
}
