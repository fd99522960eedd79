//! The labels for backups and standbys in Compose files.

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
