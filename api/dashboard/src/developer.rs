//! The part of the dashboard that a developer has: the pages of some stacks, and nothing else.

use std::sync::Arc;

use skep_core::view::View;
use skep_observe::observer::Snapshot;
use skep_stack::StackLimit;

/// Whether a developer may ask for this path. The handlers of `/live` and `/apply` check their own stacks.
pub fn admits(limit: &StackLimit, path: &str, state: &View) -> bool {
    // A handler would decode such a path, and see another name than this check.
    if path.contains('%') {
        return false;
    }
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    match parts[..] {
        ["" | "services" | "live" | "apply"] => true,
        ["stacks", stack] | ["stacks", stack, "do" | "variables"] | ["stacks", stack, "rollback", _] => {
            limit.has(stack)
        }
        ["services" | "logs", name] => {
            state.service_named(name).is_some_and(|service| limit.covers(&service.spec.annotations.labels))
        }
        ["terminal", container] | ["terminal", container, "open" | "in"] => {
            limit.check_container(container, state).is_ok()
        }
        _ => false,
    }
}

/// What somebody with this limit sees of the cluster.
pub fn visible(snapshot: Arc<Snapshot>, limit: Option<&StackLimit>) -> Arc<Snapshot> {
    match limit {
        Some(limit) => Arc::new(snapshot.within(|stack| limit.has(stack))),
        None => snapshot,
    }
}
