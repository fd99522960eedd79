//! File systems of a service: `volumes`, `tmpfs` and `shm_size`.

use std::path::Path;

use skep_proto::model::container::{BindOptions, Mount, MountKind, TmpfsOptions};
use skep_proto::units::parse_size;

use crate::Problems;
use crate::compose::Names;
use crate::compose::settings;
use crate::decode::{boolean, bytes, entries, text, unknown_key};
use crate::yaml::{Node, Value};

const KEYS: [&str; 8] = ["type", "source", "target", "read_only", "bind", "volume", "tmpfs", "consistency"];
const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];
const CONSISTENCIES: [&str; 4] = ["default", "consistent", "cached", "delegated"];

/// Options without a value. Some are the default.
const TMPFS_FLAGS: [&str; 7] = ["rw", "noexec", "nosuid", "nodev", "exec", "suid", "dev"];

/// Parses a `tmpfs`: a path, optionally with options, as in `/run:size=64m,mode=1777`.
pub fn tmpfs(node: &Node, problems: &mut Problems) -> Mount {
    let line = text(node, "tmpfs", problems);
    let (target, options) = line.split_once(':').unwrap_or((&line, ""));
    let mut mount = mount(MountKind::Tmpfs, "", target);
    if !target.starts_with('/') {
        problems.add(node.location, format!("a tmpfs is an absolute path, not {target:?}"));
    }
    for option in options.split(',').filter(|o| !o.is_empty()) {
        let wanted = mount.tmpfs.get_or_insert_default();
        let understood = match option.split_once('=') {
            Some(("size", size)) => match size.strip_suffix('%') {
                Some(share) => share.parse::<u32>().ok().map(|_| wanted.options.push(option.to_owned())),
                None => parse_size(size).map(|b| wanted.size = b),
            },
            Some(("mode", mode)) => u32::from_str_radix(mode, 8).ok().map(|m| wanted.mode = m),
            Some(("uid" | "gid", id)) => id.parse::<u32>().ok().map(|_| wanted.options.push(option.to_owned())),
            _ if option == "ro" => {
                mount.read_only = true;
                Some(())
            }
            _ if matches!(option, "exec" | "suid" | "dev") => {
                wanted.options.push(option.to_owned());
                Some(())
            }
            _ => TMPFS_FLAGS.contains(&option).then_some(()),
        };
        if understood.is_none() {
            let flags = TMPFS_FLAGS.join(", ");
            let known = format!("size=BYTES, mode=OCTAL, uid=NUMBER, gid=NUMBER, ro, {flags} are supported");
            problems.add(node.location, format!("{option:?} is not an option of a tmpfs: {known}"));
        }
    }
    mount
}

/// `shm_size` becomes a tmpfs at `/dev/shm`.
pub fn shared_memory(node: &Node, problems: &mut Problems) -> Mount {
    let size = u64::try_from(bytes(node, "shm_size", problems)).unwrap_or(0);
    Mount { tmpfs: Some(TmpfsOptions { size, ..TmpfsOptions::default() }), ..mount(MountKind::Tmpfs, "", "/dev/shm") }
}

fn mount(kind: MountKind, source: &str, target: &str) -> Mount {
    Mount {
        kind,
        source: source.to_owned(),
        target: target.to_owned(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    }
}

/// Reads a mount in the short form `[SOURCE:]TARGET[:MODE]`, or in the long form.
pub fn volume(node: &Node, names: &Names<'_>, problems: &mut Problems) -> Option<Mount> {
    if let Value::Mapping(_) = node.value {
        return long(node, names, problems);
    }
    let line = text(node, "a volume", problems);
    let parts: Vec<&str> = line.split(':').collect();
    let (source, target, mode) = match parts.as_slice() {
        [target] => ("", *target, ""),
        [source, target] => (*source, *target, ""),
        [source, target, mode] => (*source, *target, *mode),
        _ => {
            problems.add(node.location, format!("a volume is [SOURCE:]TARGET[:ro], not {line:?}"));
            return None;
        }
    };
    // Like Compose, refuses an empty source, because an empty variable would silently lead to an anonymous volume.
    if parts.len() > 1 && (source.is_empty() || target.is_empty()) {
        problems.add(
            node.location,
            format!("{line:?} has an empty part between its colons: a volume is [SOURCE:]TARGET[:ro]"),
        );
        return None;
    }
    let kind = if source.starts_with(['/', '.', '~']) { MountKind::Bind } else { MountKind::Volume };
    let mut result = mount(kind, source, target);
    if kind == MountKind::Bind {
        result.bind.get_or_insert_default().create_mountpoint = is_made(source, names);
    }
    let mut no_copy = false;
    for word in mode.split(',').filter(|w| !w.is_empty()) {
        match word {
            "ro" => result.read_only = true,
            "rw" => {}
            "nocopy" => no_copy = true,
            "z" | "Z" => {
                problems.warn(node.location, format!(":{word} has no effect: SELinux labels are not supported by skep"))
            }
            word if CONSISTENCIES.contains(&word) => result.consistency = word.to_owned(),
            word if PROPAGATIONS.contains(&word) && kind == MountKind::Bind => {
                result.bind.get_or_insert_default().propagation = word.to_owned();
            }
            _ => problems
                .add(node.location, format!("{word:?} is not a mode of a volume that skep supports: use ro or rw")),
        }
    }
    resolve(node, result, no_copy, names, problems)
}

fn long(node: &Node, names: &Names<'_>, problems: &mut Problems) -> Option<Mount> {
    let mut result = mount(MountKind::Volume, "", "");
    let mut no_copy = false;
    let mut subpath = String::new();
    let mut creates = None;
    for field in entries(node, "a volume", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "type" => match text(value, "type", problems).as_str() {
                "bind" => result.kind = MountKind::Bind,
                "volume" => result.kind = MountKind::Volume,
                "tmpfs" => result.kind = MountKind::Tmpfs,
                other => problems
                    .add(value.location, format!("the type of a volume is bind, volume or tmpfs, not {other:?}")),
            },
            "source" => result.source = text(value, "source", problems),
            "target" => result.target = text(value, "target", problems),
            "read_only" => result.read_only = boolean(value, "read_only", problems),
            "consistency" => result.consistency = text(value, "consistency", problems),
            "bind" => result.bind = Some(bind(value, &mut creates, problems)),
            "volume" => {
                for part in entries(value, "volume", problems) {
                    match part.key.as_str() {
                        "nocopy" => no_copy = boolean(&part.value, "nocopy", problems),
                        "subpath" => subpath = text(&part.value, "subpath", problems),
                        _ => unknown_key(part, "volume", &["nocopy", "subpath"], problems),
                    }
                }
            }
            "tmpfs" => {
                let mut options = TmpfsOptions::default();
                for part in entries(value, "tmpfs", problems) {
                    match part.key.as_str() {
                        "size" => options.size = u64::try_from(bytes(&part.value, "size", problems)).unwrap_or(0),
                        "mode" => options.mode = mode(&part.value, problems),
                        _ => unknown_key(part, "tmpfs", &["size", "mode"], problems),
                    }
                }
                result.tmpfs = Some(options);
            }
            key if key.starts_with("x-") => settings::foreign_extension(field, problems),
            _ => unknown_key(field, "a volume", &KEYS, problems),
        }
    }
    if result.kind == MountKind::Bind {
        let creates = creates.unwrap_or_else(|| is_made(&result.source, names));
        result.bind.get_or_insert_default().create_mountpoint = creates;
    }
    let mut mount = resolve(node, result, no_copy, names, problems)?;
    if !subpath.is_empty() {
        mount.volume.get_or_insert_default().subpath = subpath;
    }
    Some(mount)
}

/// Whether nodes create a missing source as a directory (Compose Specification, `create_host_path`). Not if it is a
/// file on this machine, a socket or a device.
fn is_made(source: &str, names: &Names<'_>) -> bool {
    let is_special = source.ends_with(".sock") || source.starts_with("/dev/") || source.starts_with("/proc/");
    !is_special && !names.scope.disk.is_file(Path::new(source))
}

/// A mode in YAML 1.1's format: octal with a leading zero or in quotes, otherwise decimal.
fn mode(node: &Node, problems: &mut Problems) -> u32 {
    let written = text(node, "mode", problems);
    let is_quoted = matches!(node.value, Value::Scalar { quoted: true, .. });
    let octal = written.strip_prefix("0o").or_else(|| written.strip_prefix('0')).or(is_quoted.then_some(&*written));
    let mode = octal.filter(|digits| !digits.is_empty());
    let mode = mode.map_or_else(|| written.parse().ok(), |digits| u32::from_str_radix(digits, 8).ok());
    mode.filter(|mode| *mode <= 0o7777).unwrap_or_else(|| {
        problems.add(node.location, format!("a mode is octal, like 0755, not {written:?}"));
        0
    })
}

fn bind(node: &Node, creates: &mut Option<bool>, problems: &mut Problems) -> BindOptions {
    let mut options = BindOptions::default();
    for part in entries(node, "bind", problems) {
        let value = &part.value;
        match part.key.as_str() {
            "propagation" => {
                options.propagation = text(value, "propagation", problems);
                if !PROPAGATIONS.contains(&options.propagation.as_str()) {
                    problems.add(value.location, format!("a propagation is one of {}", PROPAGATIONS.join(", ")));
                }
            }
            "create_host_path" => *creates = Some(boolean(value, "create_host_path", problems)),
            "selinux" => {
                problems.warn(part.location, "selinux: it has no effect: SELinux labels are not supported by skep")
            }
            "recursive" if matches!(value.as_text(), None | Some("" | "enabled")) => {}
            "recursive" => match text(value, "recursive", problems).as_str() {
                "disabled" => options.non_recursive = true,
                "writable" => options.read_only_non_recursive = true,
                "readonly" => options.read_only_force_recursive = true,
                other => {
                    let all = "enabled, disabled, writable and readonly";
                    problems.add(value.location, format!("recursive is one of {all}, not {other:?}"));
                }
            },
            _ => unknown_key(part, "bind", &["propagation", "create_host_path", "selinux", "recursive"], problems),
        }
    }
    options
}

/// Replaces a volume's key by its name on the nodes.
fn resolve(node: &Node, mut mount: Mount, no_copy: bool, names: &Names<'_>, problems: &mut Problems) -> Option<Mount> {
    if !mount.target.starts_with('/') {
        problems.add(node.location, format!("the target of a volume is an absolute path, not {:?}", mount.target));
    }
    match mount.kind {
        MountKind::Bind if !mount.source.starts_with('/') => {
            problems.add(
                node.location,
                format!("the source {:?} is a path of the nodes, so it must be absolute", mount.source),
            );
            return None;
        }
        MountKind::Volume if !mount.source.is_empty() => match names.volumes.get(&mount.source) {
            Some(volume) => {
                mount.source.clone_from(&volume.name);
                mount.volume.clone_from(&volume.options);
            }
            None => {
                problems
                    .add(node.location, format!("the volume {} is not declared: add it under volumes", mount.source));
                return None;
            }
        },
        MountKind::Bind | MountKind::Volume | MountKind::Tmpfs => {}
    }
    if no_copy {
        mount.volume.get_or_insert_default().no_copy = true;
    }
    Some(mount)
}
