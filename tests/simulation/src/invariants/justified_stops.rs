//! A healthy task is stopped only for a reason: managers need one from the spec, the task's node or its volume, and an agent needs
//! the managers' decision.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::kube::order::Order;
use skep_proto::model::{Availability, NodeState, Service, ServiceMode, Task, TaskId, TaskState};

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::{Deed, volumes_of};
use crate::observed::Observed;
use crate::sys;
use crate::world::World;

/// A decision may be committed this long after its reason has gone.
pub const DELAY: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct JustifiedStops(Reasons);

/// When each task last had a reason to be replaced.
#[derive(Default)]
pub struct Reasons(BTreeMap<TaskId, Duration>);

impl Reasons {
    pub fn update(&mut self, world: &World, before: &Observed, after: &Observed) {
        for task in before.tasks().filter(|task| task.desired <= TaskState::Running) {
            if [before, after].iter().any(|state| has_reason(task, state, before))
                || world.is_disturbed(&task.service_name)
            {
                self.0.insert(task.id, sys::elapsed());
            }
        }
    }

    pub fn has(&self, task: TaskId) -> bool {
        self.0.get(&task).is_some_and(|at| *at + DELAY >= sys::elapsed())
    }
}

impl Invariant for JustifiedStops {
    fn name(&self) -> &'static str {
        "a healthy task is stopped only for a reason"
    }

    fn on_state(&mut self, world: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        self.0.update(world, before, after);
        for task in before.tasks().filter(|task| task.desired <= TaskState::Running) {
            let is_stopped = after
                .task(task.id)
                .is_none_or(|now| now.desired > TaskState::Running && now.status.state == TaskState::Running);
            if task.status.state == TaskState::Running && is_stopped {
                ensure!(self.0.has(task.id), "the managers stopped task {} of {}", task.id, task.service_name);
            }
        }
        Ok(())
    }

    fn on_deed(&mut self, world: &World, machine: &Machine, deed: &Deed) -> anyhow::Result<()> {
        let (Deed::Stopped(unit), Some(state)) = (deed, &world.state) else { return Ok(()) };
        let is_wanted = state.task(unit.task.id).is_some_and(|task| task.desired <= TaskState::Running);
        ensure!(!is_wanted || world.has_left(&machine.name), "{} stopped task {}", machine.name, unit.task.id);
        Ok(())
    }
}

/// Slots are counted in `before`: a service may be scaled and lose its surplus between two observations.
fn has_reason(task: &Task, state: &Observed, before: &Observed) -> bool {
    let service = task.service.and_then(|id| state.services().get(id)).filter(|service| !service.pending_delete);
    let Some(service) = service else { return true };
    let must_leave = match task.node.and_then(|id| state.nodes().get(id)) {
        Some(node) => {
            node.state == NodeState::Down || node.is_shutting_down() || node.spec.availability == Availability::Drain
        }
        // Its node was removed.
        None => task.status.state >= TaskState::Assigned,
    };
    let is_surplus = |replicas| {
        let tasks = before.tasks_of_service(service.id);
        let slots: BTreeSet<u32> = tasks.iter().filter(|t| t.desired < TaskState::Remove).map(|t| t.slot).collect();
        // Before the cluster knew members, a StatefulSet may have shrunk to other slots than its first ones.
        slots.len() as u64 > replicas || (Order::of(&service.spec).members.is_some() && u64::from(task.slot) > replicas)
    };
    task.spec_version != service.spec_version
        // A canary that has lost the stable task beside it begins again.
        || service.canary.is_some()
        || must_leave
        || has_busy_volume(state, task)
        || is_rebooted(state, service)
        || matches!(service.spec.mode, ServiceMode::Replicated { replicas } if is_surplus(replicas))
}

/// Whether a volume of its stack fails over, which restarts the other services too.
fn is_rebooted(state: &Observed, service: &Service) -> bool {
    let Some(stack) = service.spec.annotations.labels.get(STACK_LABEL) else { return false };
    let records =
        state.volumes().values().filter(|record| record.recovery.as_ref().is_some_and(|own| own.lost.is_some()));
    let mut users = records.flat_map(|record| &record.users).filter_map(|user| state.services().named(&user.service));
    users.any(|user| user.spec.annotations.is_of(stack))
}

/// Whether a volume of the task is being moved or restored, which stops all tasks that use it.
pub fn has_busy_volume(state: &Observed, task: &Task) -> bool {
    state.volumes().values().any(|record| record.is_busy() && volumes_of(&task.spec).any(|v| v == record.name()))
}
