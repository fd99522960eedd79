//! The stack's database starts on other storage only if a user has accepted the loss. That it finds its last numbered
//! write in the same storage, and is alone there, is [`super::volumes`].

use std::collections::BTreeSet;

use anyhow::ensure;
use skep_proto::model::TaskState;

use super::Invariant;
use crate::machine::containers::volumes_of;
use crate::machine::lock;
use crate::observed::Observed;
use crate::work::specs::STACK;
use crate::world::World;

#[derive(Default)]
pub struct Consent {
    /// The volumes that the database is known to have written to.
    written: BTreeSet<String>,
}

impl Invariant for Consent {
    fn name(&self) -> &'static str {
        "no data is left behind without consent"
    }

    fn on_state(&mut self, world: &World, before: &Observed, state: &Observed) -> anyhow::Result<()> {
        for service in state.services().values().filter(|service| service.spec.annotations.name.starts_with(STACK)) {
            let was_mounted =
                |volume| before.services().values().any(|old| volumes_of(&old.spec.task).any(|own| own == volume));
            for volume in volumes_of(&service.spec.task).filter(|volume| !was_mounted(*volume)) {
                let is_allowed =
                    self.written.is_empty() || self.written.contains(volume) || lock(&world.ledger).accepts_loss;
                ensure!(
                    is_allowed,
                    "{} starts on {volume} in place of {:?}",
                    service.spec.annotations.name,
                    self.written
                );
            }
        }
        let running = state
            .tasks()
            .filter(|task| task.service_name.starts_with(STACK) && task.status.state == TaskState::Running);
        self.written.extend(running.flat_map(|task| volumes_of(&task.spec)).cloned());
        Ok(())
    }

    fn on_new_history(&mut self) {
        self.written.clear();
    }
}
