//! What a changed field means, so that no planner reads its path.

use serde_json::Value;
use skep_proto::model::protection::{HOOK_LABELS, is_label};

use super::Field;

impl Field {
    /// The counter that replaces tasks without another change.
    pub fn forced_update(old: u64, new: u64) -> Self {
        Self {
            path: ["TaskTemplate", "ForceUpdate"].map(str::to_owned).into(),
            old: Some(old.into()),
            new: Some(new.into()),
        }
    }

    pub fn is_of_task(&self) -> bool {
        matches!(self.words()[..], ["TaskTemplate", ..])
    }

    pub fn is_of_update_config(&self) -> bool {
        matches!(self.words()[..], ["UpdateConfig", ..])
    }

    pub fn is_of_restart_policy(&self) -> bool {
        matches!(self.words()[..], ["TaskTemplate", "RestartPolicy", ..])
    }

    pub fn is_of_rollback_config(&self) -> bool {
        matches!(self.words()[..], ["RollbackConfig", ..])
    }

    pub fn is_constraints(&self) -> bool {
        matches!(self.words()[..], ["TaskTemplate", "Placement", "Constraints"])
    }

    pub fn is_of_sent_files(&self) -> bool {
        matches!(self.words()[..], ["TaskTemplate", "ContainerSpec", "Mounts", _, "VolumeOptions", "Files", ..])
    }

    /// Whether it belongs to the record of a service's storage.
    pub fn is_of_storage(&self) -> bool {
        matches!(self.words()[..], ["Storage", ..])
    }

    /// Whether it only concerns backups and standbys.
    pub fn is_protection(&self) -> bool {
        match self.words()[..] {
            ["Labels", key] => HOOK_LABELS.contains(&key),
            ["TaskTemplate", "ContainerSpec", "Mounts", _, "VolumeOptions", "Labels", key] => is_label(key),
            // The further containers of a pod are one field.
            ["TaskTemplate", "Pod", "Containers"] => without_protection(&self.old) == without_protection(&self.new),
            _ => false,
        }
    }

    /// Whether skep added the difference for files that were written for a single host: creating a missing directory, and
    /// names that Docker resolves there.
    pub fn is_minor(&self, other_names: &[String]) -> bool {
        match self.words().as_slice() {
            [.., "BindOptions", "CreateMountpoint"] => self.old.is_none(),
            ["TaskTemplate", "Networks", _, "Aliases"] => {
                let names =
                    |value: &Option<Value>| value.as_ref().and_then(Value::as_array).cloned().unwrap_or_default();
                let (old, new) = (names(&self.old), names(&self.new));
                let is_added = |name: &Value| other_names.iter().any(|other| *name == other.as_str());
                old.iter().all(|name| new.contains(name)) && new.iter().all(|name| old.contains(name) || is_added(name))
            }
            _ => false,
        }
    }

    fn words(&self) -> Vec<&str> {
        self.path.iter().map(String::as_str).collect()
    }
}

fn without_protection(containers: &Option<Value>) -> Option<Value> {
    let mut containers = containers.clone()?;
    let mounts = containers.as_array_mut()?.iter_mut().filter_map(|one| one.get_mut("mounts")?.as_array_mut());
    for labels in mounts.flatten().filter_map(|mount| mount.pointer_mut("/volume/labels")?.as_object_mut()) {
        labels.retain(|key, _| !is_label(key));
    }
    Some(containers)
}
