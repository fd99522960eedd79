//! No task of a protected stack keeps running on data that a failover has returned to an earlier moment.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::{Task, TaskId, TaskState};

use super::Invariant;
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::world::World;

/// Of the time in which the state changes. A longer gap than `GAP` may be one without a leader.
const LIMIT: Duration = Duration::from_secs(30);
const GAP: Duration = Duration::from_secs(3);

/// The tasks from before a failover, with the time for which they have outlived it.
#[derive(Default)]
pub struct Reboots(BTreeMap<TaskId, Duration>);

impl Invariant for Reboots {
    fn name(&self) -> &'static str {
        "a failover restarts its stack"
    }

    fn on_new_history(&mut self) {
        self.0.clear();
    }

    fn on_state(&mut self, _: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        let runs = |task: &Task| (task.desired, task.status.state) == (TaskState::Running, TaskState::Running);
        self.0.retain(|id, _| after.task(*id).is_some_and(runs));
        for (id, time) in &mut self.0 {
            *time += after.now().since(before.now()).min(GAP);
            ensure!(*time <= LIMIT, "task {id} has outlived the failover of its stack");
        }
        for old in before.volumes().values() {
            let has_lost = old.recovery.as_ref().is_some_and(|recovery| recovery.lost.is_some())
                && after.volumes().get(old.id).is_some_and(|new| new.owner != old.owner);
            if !has_lost {
                continue;
            }
            let Some(stack) = old.gathered_with() else { continue };
            let is_own = |task: &Task| {
                task.service
                    .and_then(|id| before.services().get(id))
                    .is_some_and(|own| own.spec.annotations.is_of(stack))
            };
            for task in before.tasks().filter(|task| runs(task) && is_own(task) && !task.spec.holds_data()) {
                self.0.entry(task.id).or_default();
                trace::reach(Situation::StackRebooted);
            }
        }
        Ok(())
    }
}
