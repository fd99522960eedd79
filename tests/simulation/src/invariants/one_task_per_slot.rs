//! A slot gets a second task only to replace the first: for a new spec, or because its node is lost or drained.

use anyhow::ensure;
use skep_proto::model::{Task, TaskState};

use super::Invariant;
use super::justified_stops::Reasons;
use crate::observed::Observed;
use crate::world::World;

#[derive(Default)]
pub struct OneTaskPerSlot(Reasons);

impl Invariant for OneTaskPerSlot {
    fn name(&self) -> &'static str {
        "a slot has one task"
    }

    fn on_state(&mut self, world: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        self.0.update(world, before, after);
        let is_live = |task: &&Task| task.desired <= TaskState::Running && !task.status.state.is_terminal();
        let live: Vec<&Task> = after.tasks().filter(is_live).collect();
        let place = |task: &Task| (task.service, task.slot, if task.slot == 0 { task.node } else { None });
        for new in live.iter().filter(|task| before.task(task.id).is_none()) {
            let others = live.iter().filter(|other| other.id != new.id && place(other) == place(new));
            for other in others.filter(|other| other.spec_version == new.spec_version) {
                ensure!(self.0.has(other.id), "task {} of {} is beside {}", new.id, new.service_name, other.id);
            }
        }
        Ok(())
    }
}
