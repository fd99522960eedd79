//! Tasks with fixed addresses. An address leads to one node, so only one task that has it is announced.

use skep_proto::model::{NodeState, ServiceId, TaskState};

use crate::dispatcher::store_api::{ClusterView, TaskFacts};

/// Whether tasks of the service may have fixed addresses.
pub fn is_used(view: &dyn ClusterView, service: ServiceId) -> bool {
    view.service(service).is_some_and(|service| {
        service.previous.iter().map(|old| &old.spec).chain([&service.spec]).any(|spec| spec.task.has_fixed_address())
    })
}

/// Whether another task of its service has one of its addresses, and comes first.
pub fn is_displaced(view: &dyn ClusterView, task: &TaskFacts) -> bool {
    let Some(service) = task.service.filter(|service| is_used(view, *service)) else { return false };
    let is_down =
        |task: &TaskFacts| task.node.and_then(|node| view.node(node)).is_none_or(|node| node.state == NodeState::Down);
    // A replacement takes over when it may start, and from a task that is kept on a lost node.
    let rank = |task: &TaskFacts| (task.desired == TaskState::Running, !is_down(task), task.state, task.id);
    let addresses = |task: &TaskFacts| task.attachments.iter().flat_map(|on| on.addresses.clone()).collect::<Vec<_>>();
    let own = addresses(task);
    view.tasks_of_service(service).iter().any(|other| {
        (TaskState::Assigned..=TaskState::Running).contains(&other.state)
            && rank(other) > rank(task)
            && addresses(other).iter().any(|address| own.contains(address))
    })
}
