//! Checks of the labels for backups and standbys. The rules are those of the managers
//! (`manager/src/volumes/protection/labels.rs`).

use jiff::tz::TimeZoneDatabase;
use skep_proto::labels::BACKUP_ZONE_LABEL;
use skep_proto::model::protection::{Hooks, Protection, is_reserved};
use skep_proto::model::{Labels, ServiceMode, ServiceSpec};
use skep_proto::template::task::is_template;

/// Reads the labels of a volume. The error names the invalid one.
pub fn read(labels: &Labels) -> Result<Protection, String> {
    let protection = Protection::read(labels)?;
    let zone = &protection.time_zone;
    if !zone.is_empty() && TimeZoneDatabase::bundled().get(zone).is_err() {
        return Err(format!(
            "the label {BACKUP_ZONE_LABEL} of a volume is a time zone like Europe/Berlin, not {zone:?}"
        ));
    }
    Ok(protection)
}

/// Why the managers would refuse the labels of a service and of its volumes.
pub fn faults(spec: &ServiceSpec) -> Vec<String> {
    let mut faults = Vec::from_iter(Hooks::read(&spec.annotations.name, &spec.annotations.labels).err());
    for mount in spec.task.containers.iter().flat_map(|container| &container.mounts) {
        let Some(options) = &mount.volume else { continue };
        let Some(key) = options.labels.keys().find(|key| is_reserved(key)) else { continue };
        let Ok(protection) = read(&options.labels).map_err(|why| faults.push(why)) else { continue };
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

#[cfg(test)]
mod tests {
    use crate::fake::{self, FakeDisk};
    use crate::stack::Stack;

    fn read(deploy: &str, volume: &str) -> Result<Stack, String> {
        let text = format!(
            "services:\n  db: {{image: x, volumes: ['db:/v'], deploy: {{{deploy}}}}}\nvolumes:\n  db: {{{volume}}}\n"
        );
        fake::read(&[("f.yml", &text)], &fake::options(), &FakeDisk::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn labels_of_a_volume_reach_its_mounts() {
        for labels in ["labels: {skep.standby: 1}", "labels: [skep.standby=1]"] {
            let stack = read("", labels).unwrap();
            let options = stack.parts.services[0].spec.task.containers[0].mounts[0].volume.clone().unwrap();
            assert_eq!(options.labels["skep.standby"], "1");
        }
    }

    #[test]
    fn mistakes_are_reported_once_with_their_line() {
        let standby = "labels: {skep.standby: 1}";
        for (deploy, volume, line, because) in [
            ("", "labels: {skep.backup: nightly}", 4, "skep.backup of a volume is never or a schedule"),
            ("", "labels: {skep.backups: '@daily'}", 4, "skep.backups of a volume is unknown"),
            ("", "labels: {skep.backup.timezone: Mars/Olympus}", 4, "is a time zone like"),
            ("", "labels: {skep.standby: 1}, external: true", 4, "skep volume set db"),
            ("", "labels: {skep.standby: 1}, driver_opts: {type: nfs}", 2, "a volume with options"),
            ("replicas: 2", standby, 2, "put {{.Task.Slot}} into it"),
            ("mode: global", standby, 2, "a global service"),
            (standby, "", 2, "it is a label of the volume"),
            ("labels: {skep.backup.timeout: 5}", "", 2, "skep.backup.timeout is a duration"),
        ] {
            let error = read(deploy, volume).unwrap_err();
            assert!(error.contains(because) && error.starts_with(&format!("f.yml:{line}:")), "{error}");
            assert_eq!(error.matches("f.yml:").count(), 1, "{error}");
        }
    }
}
