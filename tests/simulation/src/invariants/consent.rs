//! The stack's database starts on other storage only if a user has accepted the loss. That it finds its last numbered
//! write in the same storage, and is alone there, is [`super::volumes`].

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::ensure;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::Release;
use skep_proto::model::{Service, TaskState};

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
    /// The name of its last service.
    name: String,
    /// An apply has removed it without a successor. Nothing connects a later service of another name with its data.
    is_gone: bool,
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
        let databases = Vec::from_iter(state.services().values().filter(has_data));
        self.is_gone |= databases.is_empty() && !self.written.is_empty() && !is_applying(state)?;
        for service in databases {
            if std::mem::take(&mut self.is_gone) && service.spec.annotations.name != self.name {
                self.written.clear();
            }
            self.name.clone_from(&service.spec.annotations.name);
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
        let running = state.tasks().filter(|task| {
            task.service_name.starts_with(STACK)
                && task.status.state == TaskState::Running
                && task.desired == TaskState::Running
        });
        self.written.extend(running.flat_map(|task| volumes_of(&task.spec)).cloned());
        Ok(())
    }

    fn on_new_history(&mut self) {
        self.written.clear();
    }
}

fn is_applying(state: &Observed) -> anyhow::Result<bool> {
    let prefix = Kind::Release.path(STACK, "");
    let last = state.documents().named_with_prefix(&prefix).last();
    Ok(last.map(|document| document.read::<Release>()).transpose()?.is_some_and(|release| release.written.is_none()))
}
