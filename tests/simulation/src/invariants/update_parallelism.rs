//! An update takes no more tasks down at a time than its parallelism allows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::service::UpdateState;
use skep_proto::model::{Availability, NodeId, NodeState, Service, ServiceId, ServiceMode, Task, TaskState, Timestamp};

use super::Invariant;
use super::justified_stops::{DELAY, has_busy_volume};
use crate::observed::Observed;
use crate::sys;
use crate::world::World;

#[derive(Default)]
pub struct UpdateParallelism {
    /// For each update, the slots that it has stopped and whose new task neither runs nor has failed.
    down: BTreeMap<(ServiceId, u64, Option<Timestamp>), BTreeSet<u32>>,
    /// When each node was last drained or down. Its tasks are replaced all at once.
    unfit: BTreeMap<NodeId, Duration>,
}

impl Invariant for UpdateParallelism {
    fn name(&self) -> &'static str {
        "an update keeps to its parallelism"
    }

    fn on_state(&mut self, world: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        for node in before.nodes().values().chain(after.nodes().values()) {
            if node.state != NodeState::Ready || node.spec.availability == Availability::Drain {
                self.unfit.insert(node.id, sys::elapsed());
            }
        }
        for service in after.services().values().filter(|service| !world.is_disturbed(&service.spec.annotations.name)) {
            let Some(parallelism) = parallelism(service) else { continue };
            let tasks = after.tasks_of_service(service.id);
            let version = service.spec_version;
            // The canaries of an overtaken update all stop at once, while the stable tasks beside them keep serving.
            let serves = |task: &Task| task.desired == TaskState::Running && task.status.state == TaskState::Running;
            let is_stopped = |task: &&Task| {
                let node = task.node.and_then(|node| after.nodes().get(node));
                task.desired == TaskState::Shutdown
                    && task.status.state == TaskState::Running
                    && before.task(task.id).is_some_and(|old| old.desired == TaskState::Running)
                    && !tasks.iter().any(|other| other.slot == task.slot && serves(other))
                    && !(has_busy_volume(before, task) || has_busy_volume(after, task))
                    && node.is_some_and(|node| self.unfit.get(&node.id).is_none_or(|at| *at + DELAY < sys::elapsed()))
            };
            // A rollback returns to the version of an earlier update.
            let began = service.update_status.as_ref().map(|status| status.started_at);
            let down = self.down.entry((service.id, version, began)).or_default();
            // A plan for the previous spec may be committed with the change of the spec, or just after it.
            if before.services().get(service.id).is_some_and(|old| old.update_status == service.update_status) {
                down.extend(tasks.iter().copied().filter(is_stopped).map(|task| task.slot));
            }
            down.retain(|slot| {
                let mut new = tasks.iter().filter(|task| task.slot == *slot && task.spec_version == version).peekable();
                // An earlier update to this version may have begun the replacement, under its own parallelism.
                let is_own = |task: &&Task| began.is_none_or(|began| began <= task.meta.created_at);
                new.peek().is_some() && new.all(|task| task.status.state < TaskState::Running && is_own(task))
            });
            ensure!(down.len() as u64 <= parallelism, "slots {down:?} of {} are down", service.spec.annotations.name);
        }
        Ok(())
    }
}

/// That of a replicated service's update or rollback, while one is under way and has a limit.
fn parallelism(service: &Service) -> Option<u64> {
    let config = match service.update_status.as_ref()?.state {
        UpdateState::Updating => &service.spec.update,
        UpdateState::RollbackStarted => &service.spec.rollback,
        _ => return None,
    };
    let is_replicated = matches!(service.spec.mode, ServiceMode::Replicated { .. });
    Some(config.clone().unwrap_or_default().parallelism).filter(|limit| is_replicated && *limit > 0)
}
