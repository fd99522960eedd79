//! Tasks with fixed addresses. An address leads to one node, so only one task that has it is announced.

use skep_core::assignments::TaskFacts;
use skep_proto::model::{NodeState, ServiceId, TaskState};

use crate::store::State;

/// Whether tasks of the service may have fixed addresses.
pub fn is_used(view: &State, service: ServiceId) -> bool {
    view.services().get(service).is_some_and(|service| {
        service.previous.iter().map(|old| &old.spec).chain([&service.spec]).any(|spec| spec.task.has_fixed_address())
    })
}

/// Whether another task of its service has one of its addresses, and comes first.
pub fn is_displaced(view: &State, task: &TaskFacts) -> bool {
    let Some(service) = task.service.filter(|service| is_used(view, *service)) else { return false };
    let is_down = |task: &TaskFacts| {
        task.node.and_then(|node| view.nodes().get(node)).is_none_or(|node| node.state == NodeState::Down)
    };
    // A replacement takes over when it may start, and from a task that is kept on a lost node.
    let rank = |task: &TaskFacts| (task.desired == TaskState::Running, !is_down(task), task.state, task.id);
    let addresses = |task: &TaskFacts| task.attachments.iter().flat_map(|on| on.addresses.clone()).collect::<Vec<_>>();
    let own = addresses(task);
    TaskFacts::of_service(view, service).iter().any(|other| {
        (TaskState::Assigned..=TaskState::Running).contains(&other.state)
            && rank(other) > rank(task)
            && addresses(other).iter().any(|address| own.contains(address))
    })
}
