//! The names that applied containers have from their files. Unlike other names, they outlast a container.

use skep_proto::model::ContainerId;
use skep_proto::model::identity::Identity;

use super::{ContainerError, Containers};

impl Containers {
    /// The containers whose identity has this name. The last one runs, if any does, and is the newest of those.
    pub(super) fn with_identity(&self, name: &str) -> Vec<ContainerId> {
        let entries = self.entries();
        let named = entries.iter().filter_map(|entry| {
            let has_name = |identity: &Identity| identity.name == name;
            let created_at =
                entry.read(|one| one.config.identity.as_deref().is_some_and(has_name).then_some(one.created_at))?;
            Some((entry.progress.borrow().running, created_at, entry.id))
        });
        let mut named: Vec<_> = named.into_iter().collect();
        named.sort_unstable();
        named.into_iter().map(|(.., id)| id).collect()
    }

    /// # Errors
    /// [`ContainerError::NotFound`].
    pub fn set_identity(&self, id: ContainerId, identity: Identity) -> Result<(), ContainerError> {
        self.entry(id)?.update(|record| record.config.identity = Some(Box::new(identity)));
        Ok(())
    }

    /// Leaves the name of this container's identity to the newest one that has it, and to those that still run. The
    /// others show the names of their tasks from now on.
    pub fn retire_namesakes(&self, id: ContainerId) {
        let name =
            self.entry(id).ok().and_then(|entry| entry.read(|one| Some(one.config.identity.as_ref()?.name.clone())));
        let all = name.iter().flat_map(|name| self.with_identity(name)).filter_map(|id| self.entry(id).ok());
        let mut all: Vec<_> = all.into_iter().collect();
        all.sort_by_key(|entry| entry.read(|record| record.created_at));
        all.pop();
        for entry in all.iter().filter(|entry| !entry.progress.borrow().running) {
            entry.update(|record| record.config.identity = None);
        }
    }
}
