//! What services and containers write to. The plan, the scheduler and the nodes all find a second writer with it.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::container::{Mount, MountKind};
use super::engine::Container;
use super::volume::MANY;
use super::{Labels, TaskSpec};
use crate::labels::VOLUME_WRITERS_LABEL;
use crate::path::clean_absolute;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MountSource {
    /// With the subpath, which may be empty.
    Volume(String, String),
    Path(String),
}

impl MountSource {
    /// Whether one contains the other. A monitor that has `/` mounted shares nothing by that.
    pub fn overlaps(&self, other: &Self) -> bool {
        let nest = |a: &str, b: &str| Path::new(a).starts_with(b) || Path::new(b).starts_with(a);
        match (self, other) {
            (Self::Volume(name, own), Self::Volume(other, its)) => name == other && nest(own, its),
            (Self::Path(own), Self::Path(other)) => own != "/" && other != "/" && nest(own, other),
            (Self::Volume(..), Self::Path(_)) | (Self::Path(_), Self::Volume(..)) => false,
        }
    }
}

impl fmt::Display for MountSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(name, _) => write!(f, "the volume {name}"),
            Self::Path(path) => f.write_str(path),
        }
    }
}

impl Mount {
    /// What it writes to, if another container may have that too. Templates are not expanded.
    pub fn written(&self) -> Option<MountSource> {
        let is_own = self.source.is_empty()
            || [".Service.", ".Task.ID", ".Task.Name"].iter().any(|field| self.source.contains(field))
            || self.volume.as_ref().is_some_and(|options| options.scratch);
        if self.read_only || is_own {
            return None;
        }
        match self.kind {
            MountKind::Bind => {
                (!is_system_path(&self.source, false)).then(|| MountSource::Path(clean_absolute(&self.source)))
            }
            MountKind::Volume => Some(MountSource::Volume(self.source.clone(), self.subpath())),
            MountKind::Tmpfs => None,
        }
    }

    /// Whether it can hold a program's data. `/etc/localtime` cannot, although files often mount it without `:ro`.
    pub fn holds_data(&self) -> bool {
        !self.read_only
            && match self.kind {
                MountKind::Bind => !is_system_path(&self.source, false),
                MountKind::Volume => !self.volume.as_ref().is_some_and(|volume| volume.scratch),
                MountKind::Tmpfs => false,
            }
    }

    pub fn subpath(&self) -> String {
        self.volume.as_ref().map(|options| crate::path::clean_relative(&options.subpath)).unwrap_or_default()
    }
}

impl TaskSpec {
    pub fn holds_data(&self) -> bool {
        self.containers.iter().flat_map(|container| &container.mounts).any(Mount::holds_data)
    }

    pub fn written(&self) -> impl Iterator<Item = MountSource> {
        self.containers.iter().flat_map(|container| &container.mounts).filter_map(Mount::written)
    }

    pub fn writes_to(&self, source: &MountSource) -> bool {
        self.written().any(|own| own.overlaps(source))
    }

    /// Whether both write to the same storage.
    pub fn shares_storage(&self, other: &Self) -> bool {
        self.written().any(|source| other.writes_to(&source))
    }
}

impl Container {
    /// With the targets, and with its anonymous volumes.
    pub fn written(&self) -> impl Iterator<Item = (&String, MountSource)> {
        self.mounts.iter().filter(|mount| mount.writable).filter_map(|mount| {
            let asked = self.config.spec.mounts.iter().find(|asked| asked.target == mount.target);
            let unnamed = || (!mount.name.is_empty()).then(|| MountSource::Volume(mount.name.clone(), String::new()));
            Some((&mount.target, asked.and_then(Mount::written).or_else(unnamed)?))
        })
    }
}

/// Whether the labels of a service say that its program is safe beside other writers.
pub fn allows_other_writers(labels: &Labels) -> bool {
    labels.get(VOLUME_WRITERS_LABEL).is_some_and(|writers| writers == MANY)
}

/// Whether a path belongs to the operating system, so that each node's is as good as another's. A path that can hold
/// data is one only while it is not written.
pub fn is_system_path(path: &str, is_read_only: bool) -> bool {
    // Files often mount these without `:ro`.
    #[rustfmt::skip]
    const PATHS: [&str; 11] = [
        "/etc/group", "/etc/hostname", "/etc/hosts", "/etc/localtime", "/etc/machine-id", "/etc/os-release",
        "/etc/passwd", "/etc/resolv.conf", "/etc/timezone", "/run", "/var/run",
    ];
    #[rustfmt::skip]
    const TREES: [&str; 13] = [
        "/dev", "/lib/modules", "/proc", "/run/dbus", "/run/systemd", "/run/udev", "/sys", "/tmp/.X11-unix", "/usr/bin",
        "/usr/lib/modules", "/usr/share/zoneinfo", "/var/lib/dbus", "/var/run/dbus",
    ];
    const READ_PATHS: [&str; 8] =
        ["/", "/etc", "/usr", "/usr/src", "/var", "/var/lib/docker", "/var/lib/docker/volumes", "/var/log"];
    const READ_TREES: [&str; 6] =
        ["/boot", "/etc/ssl/certs", "/lib", "/usr/lib", "/var/lib/docker/containers", "/var/log/journal"];
    let path = clean_absolute(path);
    let is_in = |paths: &[&str], trees: &[&str]| {
        paths.contains(&path.as_str()) || trees.iter().any(|tree| Path::new(&path).starts_with(tree))
    };
    let is_log = path.starts_with("/var/log/") && path.ends_with(".log");
    is_in(&PATHS, &TREES) || path.ends_with(".sock") || (is_read_only && (is_log || is_in(&READ_PATHS, &READ_TREES)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_path_that_can_hold_data_is_no_system_path() {
        for (paths, expected) in [
            (["/etc/localtime", "/dev/dri", "/run/a.sock"], [true, true]),
            (["/var/log", "/usr/lib/unifi/data", "/"], [true, false]),
            (["/var/lib/docker/volumes/pg/_data", "/usr/src/shop/data", "/devices"], [false, false]),
        ] {
            for path in paths {
                assert_eq!([true, false].map(|is_read_only| is_system_path(path, is_read_only)), expected, "{path}");
            }
        }
    }
}
