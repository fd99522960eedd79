//! The stack's database starts on other storage only if a user has accepted the loss for that storage, also if it was
//! removed and returns under another name. That it finds its last numbered write in the same storage, and is alone
//! there, is [`super::volumes`].

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::ensure;
use skep_proto::model::stack::storage::Storage;
use skep_proto::model::{Service, Task, TaskState};

use super::Invariant;
use crate::machine::containers::volumes_of;
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::work::specs::STACK;
use crate::world::World;

#[derive(Default)]
pub struct Consent {
    /// The volumes that the database is known to have written to.
    written: BTreeSet<String>,
    /// The volumes that it has started on, also if it never became ready there. An undo may return to them.
    used: BTreeSet<String>,
}

impl Invariant for Consent {
    fn name(&self) -> &'static str {
        "no data is left behind without consent"
    }

    fn on_state(&mut self, world: &World, before: &Observed, state: &Observed) -> anyhow::Result<()> {
        let has_data = |service: &&Arc<Service>| {
            service.spec.annotations.name.starts_with(STACK)
                && !service.pending_delete
                && volumes_of(&service.spec.task).next().is_some()
        };
        let was_gone = !self.written.is_empty() && !before.services().values().any(|old| has_data(&old));
        let was_mounted =
            |volume| before.services().values().any(|old| volumes_of(&old.spec.task).any(|own| own == volume));
        for Service { spec, .. } in state.services().values().filter(has_data).map(|service| &**service) {
            for mount in spec.mounts().filter(|mount| !was_mounted(&mount.source)) {
                let is_accepted = |storage: Storage| world.ledger.lock().accepted_losses.contains(&storage.name);
                ensure!(
                    self.written.is_empty()
                        || self.used.contains(&mount.source)
                        || Storage::of_mount(spec, mount).is_some_and(is_accepted),
                    "{} starts on {} in place of {:?}",
                    spec.annotations.name,
                    mount.source,
                    self.written
                );
            }
            if was_gone {
                trace::reach(Situation::DatabaseReturned);
            }
        }
        let wanted = |task: &&Task| task.service_name.starts_with(STACK) && task.desired == TaskState::Running;
        for task in state.tasks().filter(wanted) {
            if matches!(task.status.state, TaskState::Starting | TaskState::Running) {
                self.used.extend(volumes_of(&task.spec).cloned());
            }
            if task.status.state == TaskState::Running {
                self.written.extend(volumes_of(&task.spec).cloned());
            }
        }
        Ok(())
    }

    fn on_new_history(&mut self) {
        *self = Self::default();
    }
}
