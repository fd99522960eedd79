//! Copies the anonymous volumes of a container of Compose for the service that replaces it.

use skep_engine::volumes::NewVolume;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::engine::Container;
use skep_proto::model::stack::storage::{SLOT, successor_volume};
use skep_proto::model::status::Reason;
use skep_runner::{RunError, is_live};

use super::NodeExecutor;
use crate::executor::{ExecutorError, TaskUnit};

struct DueCopy {
    container: Container,
    source: String,
    new: NewVolume,
}

impl NodeExecutor {
    pub(super) fn awaited_predecessor(&self, unit: &TaskUnit) -> Option<Reason> {
        let due = self.due_copies(unit).into_iter().find(|due| is_live(due.container.state.status))?;
        Some(Reason::other(format!(
            "waiting for the container {} to stop: its volume is copied",
            due.container.config.name
        )))
    }

    pub(super) async fn copy_volumes(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        for DueCopy { source, new, .. } in self.due_copies(unit) {
            // Neither that container starts during the copy, nor another task with the same volume.
            let lock = self.runner.lock_volume(&source).await;
            let volumes = self.runner.volumes.clone();
            if let Some(reason) = self.awaited_predecessor(unit) {
                return Err(ExecutorError::Temporary(reason));
            }
            let copy = move || {
                let _lock = lock;
                if volumes.get(&new.name).is_ok() { Ok(()) } else { volumes.create_from(&source, new) }
            };
            skep_io::thread::blocking(copy).await.map_err(RunError::from)?;
        }
        Ok(())
    }

    fn due_copies(&self, unit: &TaskUnit) -> Vec<DueCopy> {
        let mut due = Vec::new();
        for mount in unit.spec.task.containers.iter().flat_map(|spec| &spec.mounts) {
            let name = mount.source.replace(SLOT, &unit.task.slot.to_string());
            let labels = mount.volume.as_ref().map(|options| options.labels.clone()).unwrap_or_default();
            let (Some(stack), Err(_)) = (labels.get(STACK_LABEL), self.runner.volumes.get(&name)) else { continue };
            let mut plain = self.runner.containers.select(|config| config.task.is_none()).into_iter();
            due.extend(plain.find_map(|container| {
                let key = container.compose_service(stack)?;
                let mut mounts = container.mounts.iter();
                let old = mounts
                    .find(|old| successor_volume(stack, key, (&old.target, &old.name)).as_ref() == Some(&name))?;
                let new = NewVolume { name: name.clone(), labels: labels.clone(), ..NewVolume::default() };
                Some(DueCopy { source: old.name.clone(), container, new })
            }));
        }
        due
    }
}
