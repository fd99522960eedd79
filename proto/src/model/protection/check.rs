//! What the labels for backups and standbys may be. Managers and manifests apply the same rules.

use jiff::tz::TimeZoneDatabase;

use super::{Hooks, LabelError, Protection, is_reserved};

use crate::model::{Labels, ServiceMode, ServiceSpec};
use crate::template::task::is_template;

/// Reads the labels of a volume. The error names the invalid one.
pub fn read(labels: &Labels) -> Result<Protection, LabelError> {
    let protection = Protection::read(labels)?;
    let zone = &protection.time_zone;
    if !zone.is_empty() && TimeZoneDatabase::bundled().get(zone).is_err() {
        return Err(LabelError::UnknownZone { zone: zone.clone() });
    }
    Ok(protection)
}

/// What is wrong with the labels of a service and of its volumes.
pub fn faults(spec: &ServiceSpec) -> Vec<String> {
    let mut faults: Vec<_> = Hooks::read(&spec.annotations.name, &spec.annotations.labels)
        .err()
        .map(|why| why.to_string())
        .into_iter()
        .collect();
    for mount in spec.task.containers.iter().flat_map(|container| &container.mounts) {
        let Some(options) = &mount.volume else { continue };
        let Some(key) = options.labels.keys().find(|key| is_reserved(key)) else { continue };
        let Ok(protection) = read(&options.labels).map_err(|why| faults.push(why.to_string())) else { continue };
        let is_copied = !protection.schedule.is_empty() || protection.standbys > 0 || protection.restore_from.is_some();
        let is_local = !options.scratch && options.driver.as_ref().is_none_or(|driver| driver.options.is_empty());
        let name = &mount.source;
        let why = match spec.mode {
            _ if name.is_empty() => "a volume without a name ends with its task",
            _ if !options.pinned && !is_local => "no node keeps the data of a volume with options",
            ServiceMode::Global | ServiceMode::GlobalJob if is_copied => "each node of a global service has its own",
            ServiceMode::Replicated { replicas: 2.. } | ServiceMode::ReplicatedJob { total_completions: 2.., .. }
                if is_copied && !options.pinned && !is_template(name) =>
            {
                "replicas on several nodes would have different volumes of that name; put {{.Task.Slot}} into it"
            }
            _ => continue,
        };
        faults.push(format!("the volume {name:?} cannot have the label {key}: {why}"));
    }
    faults.dedup();
    faults
}
