//! Devices of the node for containers: found here, created by the shim, allowed by the cgroup's device rules.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use serde_json::{Value, json};
use skep_proto::model::isolation::DeviceMapping;

/// Entries of `/dev` that are other file systems, or private to each container (moby `oci/devices_linux.go`).
const SKIPPED_ENTRIES: [&str; 6] = ["pts", "shm", "fd", "mqueue", ".lxc", ".udev"];
/// Devices that every container has by default.
const DEFAULT_DEVICES: [&str; 8] = ["null", "zero", "full", "random", "urandom", "tty", "console", "ptmx"];

/// A device node. `path` is the path in the container, `kind` is `c` or `b`, `mode` has the permission bits, and
/// `access` has letters of `rwm`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    pub path: String,
    pub kind: char,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub access: String,
}

impl Device {
    /// The entry of `linux.devices` (runtime-spec, "Devices").
    pub fn node(&self) -> Value {
        json!({"path": self.path, "type": self.kind.to_string(), "major": self.major, "minor": self.minor,
            "fileMode": self.mode, "uid": self.uid, "gid": self.gid})
    }

    /// The cgroup rule that allows it.
    pub fn rule(&self) -> Value {
        json!({"allow": true, "type": self.kind.to_string(), "major": self.major, "minor": self.minor, "access": self.access})
    }
}

/// Finds the requested devices; for a directory, all devices below it. Blocking.
///
/// # Errors
/// A path that does not exist or is not a device, in Docker's words.
pub fn find(wanted: &[DeviceMapping]) -> Result<Vec<Device>, String> {
    let mut found = Vec::new();
    for mapping in wanted {
        let DeviceMapping { host, container, access } = mapping;
        let before = found.len();
        collect(Path::new(host), container, access, &[], &mut found).map_err(|e| match e.kind() {
            io::ErrorKind::NotFound => {
                format!("error gathering device information while adding custom device \"{host}\": no such file or directory")
            }
            _ => format!("error gathering device information while adding custom device \"{host}\": {e}"),
        })?;
        if found.len() == before {
            return Err(format!(
                "error gathering device information while adding custom device \"{host}\": not a device node"
            ));
        }
    }
    Ok(found)
}

/// A block device as `MAJOR:MINOR`, for limits. Blocking.
///
/// # Errors
/// A path that does not exist or is not a block device.
pub fn block_device(path: &str) -> Result<String, String> {
    let meta = fs::metadata(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("stat {path}: no such file or directory"),
        _ => format!("stat {path}: {error}"),
    })?;
    if !meta.file_type().is_block_device() {
        return Err(format!("{path} is not a block device"));
    }
    Ok(format!("{}:{}", rustix::fs::major(meta.rdev()), rustix::fs::minor(meta.rdev())))
}

/// Every device of the node, for privileged containers; unreadable ones are left out. Blocking.
pub fn all() -> Vec<Device> {
    let mut found = Vec::new();
    if let Err(error) = collect(Path::new("/dev"), "/dev", "rwm", &SKIPPED_ENTRIES, &mut found) {
        tracing::warn!(%error, "cannot list the node's devices");
    }
    found.retain(|device| !DEFAULT_DEVICES.iter().any(|usual| device.path == format!("/dev/{usual}")));
    found
}

/// A path can be created only once. The last device for it wins, so one that is asked for replaces the node's own in a
/// privileged container.
pub fn one_for_each_path(devices: Vec<Device>) -> Vec<Device> {
    let by_path: BTreeMap<String, Device> = devices.into_iter().map(|device| (device.path.clone(), device)).collect();
    by_path.into_values().collect()
}

fn collect(host: &Path, container: &str, access: &str, skip: &[&str], found: &mut Vec<Device>) -> io::Result<()> {
    let meta = fs::metadata(host)?;
    let kind = meta.file_type();
    if kind.is_dir() {
        for entry in fs::read_dir(host)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Links would list a device twice, or point outside the directory.
            if entry.file_type()?.is_symlink() || skip.contains(&name.as_str()) {
                continue;
            }
            match collect(&entry.path(), &format!("{container}/{name}"), access, &[], found) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        return Ok(());
    }
    let letter = match (kind.is_char_device(), kind.is_block_device()) {
        (true, _) => 'c',
        (_, true) => 'b',
        _ => return Ok(()),
    };
    found.push(Device {
        path: container.to_owned(),
        kind: letter,
        major: rustix::fs::major(meta.rdev()),
        minor: rustix::fs::minor(meta.rdev()),
        mode: meta.mode() & 0o7777,
        uid: meta.uid(),
        gid: meta.gid(),
        access: access.to_owned(),
    });
    Ok(())
}

/// Parses `c 1:3 rwm`, with `*` for any number and `a` for any type (Engine API, `DeviceCgroupRules`).
pub fn parse_rule(text: &str) -> Option<Value> {
    let parts: Vec<&str> = text.split(' ').collect();
    let [kind, numbers, access] = parts.as_slice() else { return None };
    let (major, minor) = numbers.split_once(':')?;
    let number = |text: &str| if text == "*" { Some(None) } else { text.parse::<u32>().ok().map(Some) };
    let valid = ["a", "b", "c"].contains(kind) && is_access(access);
    let mut rule = json!({"allow": true, "access": access});
    if *kind != "a" {
        rule["type"] = json!(kind);
    }
    if let Some(major) = number(major)? {
        rule["major"] = json!(major);
    }
    if let Some(minor) = number(minor)? {
        rule["minor"] = json!(minor);
    }
    valid.then_some(rule)
}

fn is_access(access: &str) -> bool {
    !access.is_empty() && access.len() <= 3 && access.chars().all(|c| "rwm".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_type_numbers_and_access() {
        assert_eq!(
            parse_rule("c 1:3 rw"),
            Some(json!({"allow": true, "type": "c", "major": 1, "minor": 3, "access": "rw"}))
        );
        assert_eq!(parse_rule("b 8:* r"), Some(json!({"allow": true, "type": "b", "major": 8, "access": "r"})));
        assert_eq!(parse_rule("a *:* rwm"), Some(json!({"allow": true, "access": "rwm"})));
        for wrong in ["", "c 1 r", "x 1:1 r", "c 1:1 q", "c a:1 r", "c 1:1", "c 1:1 rwmr"] {
            assert_eq!(parse_rule(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn of_two_devices_for_one_path_the_later_is_created() {
        let mapping = |host: &str| DeviceMapping { host: host.into(), container: "/dev/x".into(), access: "r".into() };
        let found = one_for_each_path(find(&[mapping("/dev/null"), mapping("/dev/zero")]).unwrap());
        assert_eq!(found, find(&[mapping("/dev/zero")]).unwrap());
    }

    #[test]
    fn devices_are_found_with_their_numbers_and_other_paths_are_refused() {
        let mapping = |host: &str| DeviceMapping { host: host.into(), container: "/dev/x".into(), access: "r".into() };
        let found = find(&[mapping("/dev/null")]).unwrap();
        assert_eq!((found[0].path.as_str(), found[0].kind, found[0].major, found[0].minor), ("/dev/x", 'c', 1, 3));
        assert!(find(&[mapping("/dev/none")]).unwrap_err().ends_with("no such file or directory"));
        assert!(block_device("/dev/none").unwrap_err().ends_with("no such file or directory"));
        assert!(block_device("/dev/null").unwrap_err().ends_with("is not a block device"));
        assert!(find(&[mapping("/etc/passwd")]).unwrap_err().ends_with("not a device node"));
    }
}
