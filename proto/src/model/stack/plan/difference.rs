//! How two specs of a service differ.

use crate::model::protection::{HOOK_LABELS, is_label};
use crate::model::{ServiceSpec, TaskSpec};

/// Both specs are [canonical](ServiceSpec::canonical), apart from the count of a forced update.
#[derive(Debug, Clone, PartialEq)]
pub struct Difference {
    /// As the cluster has it.
    pub old: ServiceSpec,
    pub new: ServiceSpec,
}

impl Difference {
    /// A change of nothing.
    pub fn none(spec: &ServiceSpec) -> Self {
        Self { old: spec.canonical(), new: spec.canonical() }
    }

    /// Adds a forced update to it and to the `spec` that is written. `count` is that of the cluster.
    pub fn force(&mut self, spec: &mut ServiceSpec, count: u64) {
        spec.task.force_update = count.wrapping_add(1);
        self.old.task.force_update = count;
        self.new.task.force_update = spec.task.force_update;
    }

    pub fn is_empty(&self) -> bool {
        self.old == self.new
    }

    pub fn is_of_task(&self) -> bool {
        self.old.task != self.new.task
    }

    /// Whether only the record of the service's storage differs.
    pub fn is_only_of_storage(&self) -> bool {
        self.without(|spec| spec.storage = None).is_empty()
    }

    /// Whether only that record differs, and the settings of backups and standbys.
    pub fn is_only_of_protection(&self) -> bool {
        let others = self.without(|spec| {
            spec.storage = None;
            spec.annotations.labels.retain(|key, _| !HOOK_LABELS.contains(&key.as_str()));
            volumes(&mut spec.task).for_each(|volume| volume.labels.retain(|key, _| !is_label(key)));
        });
        others.is_empty()
    }

    #[must_use]
    pub fn without_sent_files(&self) -> Self {
        self.without(|spec| volumes(&mut spec.task).for_each(|volume| volume.files = None))
    }

    /// Whether the first container has the variable in both specs, with another value.
    pub fn changes_variable(&self, name: &str) -> bool {
        let line = |spec: &ServiceSpec| {
            let mut lines = spec.task.containers.iter().take(1).flat_map(|container| &container.env);
            lines.find(|line| line.split('=').next() == Some(name)).cloned()
        };
        line(&self.old).zip(line(&self.new)).is_some_and(|(old, new)| old != new)
    }

    fn without(&self, remove: impl Fn(&mut ServiceSpec)) -> Self {
        let [old, new] = [&self.old, &self.new].map(|spec| {
            let mut rest = spec.clone();
            remove(&mut rest);
            rest = rest.canonical();
            rest.task.force_update = spec.task.force_update;
            rest
        });
        Self { old, new }
    }
}

fn volumes(task: &mut TaskSpec) -> impl Iterator<Item = &mut crate::model::container::VolumeOptions> {
    task.containers.iter_mut().flat_map(|container| &mut container.mounts).filter_map(|mount| mount.volume.as_mut())
}
