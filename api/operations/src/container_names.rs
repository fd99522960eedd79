//! The `container_name` of a Compose file, or else `PROJECT-SERVICE-NUMBER`, as a name for the container of a service's task.

use std::sync::Arc;

use skep_control::ContainerLocation;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::labels::{CONTAINER_NAME_LABEL, STACK_LABEL};
use skep_proto::model::compose::ComposeService;
use skep_proto::model::engine::Container;
use skep_proto::model::{ContainerId, Service, TaskState};

/// The service that has the name.
///
/// # Errors
/// When several services have it: a command must not reach the wrong one.
pub fn service(state: &View, name: &str) -> Result<Option<Arc<Service>>, ControlError> {
    let name = name.trim_prefix('/');
    let mut services = state.services();
    services.retain(|service| {
        !service.pending_delete
            && (service.spec.annotations.labels.get(CONTAINER_NAME_LABEL).is_some_and(|own| own == name)
                || slot(service, name).is_some())
    });
    match services.len() {
        0 | 1 => Ok(services.pop()),
        matches => Err(ControlError::Ambiguous { kind: "container", reference: name.to_owned(), matches }),
    }
}

/// The container of its task that runs, or else of the one that was started last.
///
/// # Errors
/// Those of [`service`].
pub fn find(state: &View, name: &str) -> Result<Option<ContainerLocation>, ControlError> {
    let Some(service) = service(state, name)? else { return Ok(None) };
    let slot = slot(&service, name.trim_start_matches('/'));
    let started = state.tasks_of(service.id).into_iter().filter(|task| {
        task.status.state >= TaskState::Starting
            && slot.is_none_or(|slot| slot == task.slot.max(1))
            && !skep_proto::model::pre_deploy::is_step(task.spec_version)
            && ![TaskState::Rejected, TaskState::Orphaned].contains(&task.status.state)
    });
    let best = started.max_by_key(|task| {
        let is_wanted = task.desired <= TaskState::Running;
        (!task.status.state.is_terminal(), is_wanted, std::cmp::Reverse(task.slot), task.meta.created_at)
    });
    Ok(best.and_then(|task| Some(ContainerLocation { container: ContainerId::of_task(task.id, 0), node: task.node? })))
}

/// As [`find`], if the service is of the project for which Compose has made the plain container.
///
/// # Errors
/// Those of [`service`].
pub fn find_successor(state: &View, name: &str, plain: &Container) -> Result<Option<ContainerLocation>, ControlError> {
    let stack = service(state, name)?.and_then(|service| service.spec.annotations.labels.get(STACK_LABEL).cloned());
    if stack.is_some_and(|stack| plain.compose_service(&stack).is_some()) { find(state, name) } else { Ok(None) }
}

fn slot(service: &Service, name: &str) -> Option<u32> {
    ComposeService::of(&service.spec)?.slot_named(name)
}

#[cfg(test)]
mod tests {
    use skep_core::world::sample::Sample;

    use super::*;

    #[test]
    fn a_name_leads_to_the_running_task_of_the_only_service_that_has_it() {
        let named = |service: &mut Service| {
            service.spec.annotations.labels.insert(CONTAINER_NAME_LABEL.into(), "postgres".into());
        };
        let mut world = Sample::new(&["a", "b"]);
        world.add_service("shop_db", 1).with(named).task(1, "b", TaskState::Running).failed(1, "a", 1, 0);
        let node = world.node("b").id;
        assert_eq!(find(&world.state(), "/postgres").unwrap().map(|found| found.node), Some(node));
        assert!(find(&world.state(), "shop_db").unwrap().is_none());
        world.add_service("blog_db", 1).with(named);
        assert!(matches!(find(&world.state(), "postgres"), Err(ControlError::Ambiguous { matches: 2, .. })));
    }
}
