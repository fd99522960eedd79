//! Mounts that are not attached anywhere yet (open_tree(2), fsmount(2)). Each has its flags and its propagation before
//! it becomes visible.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags as Attributes, MountPropagationFlags as Propagation, MoveMountFlags,
    OpenTreeFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use super::shared_pids::SharedPids;
use super::spec::{Linux, Mount, NamespaceKind};
use crate::sys;

const CGROUPS: &str = "/sys/fs/cgroup";

/// The options of a mount (runtime-spec, "Linux mount options"). Later ones override earlier ones.
#[derive(Debug, PartialEq, Eq)]
struct Options<'a> {
    is_bind: bool,
    has_submounts: bool,
    attributes: Attributes,
    /// Those that submounts get, too.
    recursive: Attributes,
    propagation: Propagation,
    /// For the file system.
    data: Vec<&'a str>,
}

impl<'a> Options<'a> {
    fn of(mount: &'a Mount) -> Self {
        let mut options = Self {
            is_bind: mount.kind == "bind",
            has_submounts: false,
            attributes: Attributes::empty(),
            recursive: Attributes::empty(),
            propagation: Propagation::PRIVATE,
            data: Vec::new(),
        };
        for option in mount.options.iter().map(String::as_str) {
            match option {
                "bind" | "rbind" => {
                    options.is_bind = true;
                    options.has_submounts = option == "rbind";
                }
                "private" | "rprivate" => options.propagation = Propagation::PRIVATE,
                "slave" | "rslave" => options.propagation = Propagation::DOWNSTREAM,
                "shared" | "rshared" => options.propagation = Propagation::SHARED,
                "unbindable" | "runbindable" => options.propagation = Propagation::UNBINDABLE,
                "defaults" => {}
                _ => match (attribute(option), option.strip_prefix('r').and_then(attribute)) {
                    (Some((clear, set)), _) => options.attributes = options.attributes.difference(clear) | set,
                    (None, Some((clear, set))) => options.recursive = options.recursive.difference(clear) | set,
                    (None, None) => options.data.push(option),
                },
            }
        }
        options
    }
}

/// The attributes that an option clears and sets.
fn attribute(option: &str) -> Option<(Attributes, Attributes)> {
    let none = Attributes::empty();
    let times = Attributes::MOUNT_ATTR__ATIME;
    Some(match option {
        "ro" => (none, Attributes::MOUNT_ATTR_RDONLY),
        "rw" => (Attributes::MOUNT_ATTR_RDONLY, none),
        "nosuid" => (none, Attributes::MOUNT_ATTR_NOSUID),
        "suid" => (Attributes::MOUNT_ATTR_NOSUID, none),
        "nodev" => (none, Attributes::MOUNT_ATTR_NODEV),
        "dev" => (Attributes::MOUNT_ATTR_NODEV, none),
        "noexec" => (none, Attributes::MOUNT_ATTR_NOEXEC),
        "exec" => (Attributes::MOUNT_ATTR_NOEXEC, none),
        "nodiratime" => (none, Attributes::MOUNT_ATTR_NODIRATIME),
        "diratime" => (Attributes::MOUNT_ATTR_NODIRATIME, none),
        "nosymfollow" => (none, Attributes::MOUNT_ATTR_NOSYMFOLLOW),
        "symfollow" => (Attributes::MOUNT_ATTR_NOSYMFOLLOW, none),
        "noatime" => (times, Attributes::MOUNT_ATTR_NOATIME),
        "strictatime" => (times, Attributes::MOUNT_ATTR_STRICTATIME),
        "atime" | "relatime" | "norelatime" | "nostrictatime" => (times, none),
        _ => return None,
    })
}

/// A mount of the configuration.
pub struct Detached<'a> {
    pub config: &'a Mount,
    pub mount: OwnedFd,
    /// Whether it shows files of the node, rather than a new file system.
    pub is_bind: bool,
    /// Whether it is a new tmpfs that becomes read-only when the mounts below it have their mount points.
    pub is_sealed_later: bool,
    /// Whether it is a new tmpfs that gets the mode of the directory that it covers.
    pub inherits_mode: bool,
}

/// Makes the mount. The caller sees the node's files, and is in the container's other namespaces, whose content proc,
/// sysfs, mqueue and cgroup show.
pub fn prepare<'a>(config: &'a Mount, linux: &Linux, shared: Option<&SharedPids>) -> io::Result<Detached<'a>> {
    let Options { is_bind, has_submounts, mut attributes, recursive, propagation, data } = Options::of(config);
    let is_tmpfs = !is_bind && config.kind == "tmpfs";
    let inherits_mode = is_tmpfs && !data.iter().any(|option| option.starts_with("mode="));
    let is_sealed_later = is_tmpfs && attributes.contains(Attributes::MOUNT_ATTR_RDONLY);
    if is_sealed_later {
        attributes.remove(Attributes::MOUNT_ATTR_RDONLY);
    }
    let mount = match config.kind.as_str() {
        _ if config.is_subpath => {
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            copy(&openat2(CWD, config.source.as_str(), flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?)?
        }
        _ if is_bind => copy_path(Path::new(&config.source), has_submounts)?,
        "cgroup" if linux.namespace(NamespaceKind::Cgroup).is_some() => new("cgroup2", "cgroup", &data)?,
        // A new mount in the node's namespace would reset the options of the node's.
        "cgroup" => copy_path(Path::new(CGROUPS), false)?,
        "proc" => shared.map_or_else(|| new("proc", &config.source, &data), SharedPids::proc)?,
        kind => new(kind, &config.source, &data)?,
    };
    if is_bind && config.options.iter().any(|option| option == "exec") {
        sys::allow_programs(&mount)?;
    }
    // The copy of a shared mount is its peer, so the submounts need their propagation, too.
    sys::change_mount(&mount, recursive, propagation, true)?;
    if !attributes.is_empty() {
        sys::change_mount(&mount, attributes, Propagation::empty(), false)?;
    }
    Ok(Detached { config, mount, is_bind, is_sealed_later, inherits_mode })
}

/// Whether mounts below it reach the node.
pub fn is_shared(config: &Mount) -> bool {
    Options::of(config).propagation == Propagation::SHARED
}

/// A new file system.
pub fn new(kind: &str, source: &str, data: &[&str]) -> io::Result<OwnedFd> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "source", source)?;
    for option in data {
        let set = match option.split_once('=') {
            Some((name, value)) => fsconfig_set_string(&context, name, value),
            None => fsconfig_set_flag(&context, *option),
        };
        set.map_err(|error| io::Error::new(error.kind(), format!("option {option}: {error}")))?;
    }
    fsconfig_create(&context)?;
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, Attributes::empty())?)
}

pub fn copy_path(path: &Path, with_submounts: bool) -> io::Result<OwnedFd> {
    copy_at(CWD, path, with_submounts, OpenTreeFlags::empty())
}

/// A mount of an open file or directory, with its submounts.
pub fn copy(file: &OwnedFd) -> io::Result<OwnedFd> {
    copy_at(file, Path::new(""), true, OpenTreeFlags::AT_EMPTY_PATH)
}

fn copy_at(dir: impl AsFd, path: &Path, with_submounts: bool, mut flags: OpenTreeFlags) -> io::Result<OwnedFd> {
    flags.set(OpenTreeFlags::AT_RECURSIVE, with_submounts);
    Ok(open_tree(dir, path, flags | OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
}

pub fn make_read_only(mount: &OwnedFd) -> io::Result<()> {
    sys::change_mount(mount, Attributes::MOUNT_ATTR_RDONLY, Propagation::empty(), false)
}

pub fn attach(mount: &OwnedFd, target: &OwnedFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(mount, "", target, "", flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(kind: &str, options: &[&str]) -> Mount {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        Mount { destination: "/m".into(), kind: kind.into(), source: kind.into(), options, is_subpath: false }
    }

    #[test]
    fn options_are_sorted_by_who_reads_them_and_the_last_one_wins() {
        let tmpfs =
            mount("tmpfs", &["noexec", "nosuid", "noatime", "mode=1777", "exec", "strictatime", "sync", "shared"]);
        let expected = Options {
            is_bind: false,
            has_submounts: false,
            attributes: Attributes::MOUNT_ATTR_NOSUID | Attributes::MOUNT_ATTR_STRICTATIME,
            recursive: Attributes::empty(),
            propagation: Propagation::SHARED,
            data: vec!["mode=1777", "sync"],
        };
        assert_eq!(Options::of(&tmpfs), expected);
        let expected = Options {
            is_bind: true,
            has_submounts: true,
            attributes: Attributes::empty(),
            recursive: Attributes::MOUNT_ATTR_RDONLY,
            propagation: Propagation::PRIVATE,
            data: Vec::new(),
        };
        assert_eq!(Options::of(&mount("none", &["rbind", "rro", "relatime"])), expected);
    }
}
