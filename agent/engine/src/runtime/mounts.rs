//! The mounts of a container in its OCI configuration. Pure.

use std::collections::HashMap;
use std::path::Path;

use serde_json::{Value, json};
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::engine::ResolvedMount;
use skep_proto::model::isolation::Isolation;
use skep_proto::path::clean_absolute;
use skep_shim::protocol::REPLACEABLE;

use super::spec::{INIT, Input, SpecError};
use super::subpaths::has_subpath;

const SHM: &str = "/dev/shm";

/// The size of a container's `/dev/shm` in bytes; Docker's default is 64 MiB.
pub fn shm_size(isolation: &Isolation) -> u64 {
    if isolation.shm_size == 0 { 64 << 20 } else { isolation.shm_size }
}

/// Mounts can propagate to or from the host only if the root mount does, too.
pub fn root_propagation(mounts: &[ResolvedMount]) -> &'static str {
    let wants = |words: [&str; 2]| mounts.iter().any(|mount| words.contains(&mount.propagation.as_str()));
    match () {
        () if wants(["shared", "rshared"]) => "shared",
        () if wants(["slave", "rslave"]) => "slave",
        () => "private",
    }
}

/// All mounts, in the order in which they are made.
pub fn mounts(input: &Input<'_>) -> Vec<Value> {
    let fs = |target: &str, kind: &str, options: &[&str]| json!({"destination": target, "type": kind, "source": kind, "options": options});
    let sysfs = if input.config.privileged { "rw" } else { "ro" };
    let mut mounts = vec![
        fs("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        fs("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        fs("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
        fs("/sys", "sysfs", &["nosuid", "noexec", "nodev", sysfs]),
    ];
    let isolation = &input.config.isolation;
    // Shows the message queues of the container's IPC namespace.
    mounts.push(fs("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]));
    let shared = if isolation.host_ipc { Some(Path::new(SHM)) } else { input.joined.shm.as_deref() };
    if let Some(shared) = shared {
        mounts.push(bind(shared, SHM, &["rbind", "rprivate"]));
    } else if !isolation.no_shm {
        let size = format!("size={}", shm_size(isolation));
        // df shows the source, which is `shm` with Docker.
        mounts.push(json!({"destination": SHM, "type": "tmpfs", "source": "shm",
            "options": ["nosuid", "noexec", "nodev", "mode=1777", size]}));
    }
    let cgroups = if isolation.writable_cgroups { "rw" } else { sysfs };
    if input.unified {
        mounts.push(json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup",
            "options": ["nosuid", "noexec", "nodev", "relatime", cgroups]}));
    } else if !input.controllers.is_empty() {
        mounts.push(fs("/sys/fs/cgroup", "tmpfs", &["nosuid", "noexec", "nodev", "mode=755", "size=64k"]));
        for (controller, dir) in input.controllers {
            let options = ["bind", "rprivate", "nosuid", "noexec", "nodev", cgroups];
            mounts.push(bind(dir, &format!("/sys/fs/cgroup/{controller}"), &options));
        }
    }
    mounts.extend(given(input));
    mounts.extend(input.device_mounts.iter().cloned());
    if let Some(init) = input.init {
        mounts.push(bind(init, INIT, &["bind", "rprivate", "ro", "exec"]));
    }
    for (source, target) in input.files {
        mounts.push(bind(source, target, &["bind", "rprivate", "ro", "nosuid", "nodev"]));
    }
    mounts
}

fn bind(source: &Path, target: &str, options: &[&str]) -> Value {
    json!({"destination": clean_absolute(target), "type": "bind", "source": source, "options": options})
}

/// The client's mounts and the engine's files in `/etc`. Parents are mounted before the mounts below them.
fn given(input: &Input<'_>) -> Vec<Value> {
    let spec = &input.config.spec;
    let requested: HashMap<&str, &Mount> = spec.mounts.iter().map(|wanted| (wanted.target.as_str(), wanted)).collect();
    let one = |mount: &ResolvedMount| {
        let requested = requested.get(mount.target.as_str()).copied();
        if mount.kind == "tmpfs" { tmpfs(mount, requested) } else { directory(mount, requested) }
    };
    let etc = [
        (&input.etc.hostname, "/etc/hostname"),
        (&input.etc.hosts, "/etc/hosts"),
        (&input.etc.resolv_conf, "/etc/resolv.conf"),
    ];
    let is_free = |target: &str| input.mounts.iter().all(|mount| clean_absolute(&mount.target) != target);
    let etc = etc.into_iter().filter(|(source, target)| !source.is_empty() && is_free(target));
    let options: &[&str] = if spec.read_only { &["rbind", "rprivate", "ro"] } else { &["rbind", "rprivate"] };
    let etc = etc.map(|(source, target)| bind(source, target, options));
    let mut all: Vec<Value> = etc.chain(input.mounts.iter().map(one)).collect();
    all.sort_by_cached_key(|mount| mount["destination"].as_str().unwrap_or_default().matches('/').count());
    all
}

/// A bind mount or a volume.
fn directory(mount: &ResolvedMount, requested: Option<&Mount>) -> Value {
    let asked = requested.and_then(|w| w.bind.clone()).unwrap_or_default();
    let shallow = asked.non_recursive;
    let propagation = if mount.propagation.is_empty() { "rprivate" } else { &mount.propagation };
    let mut options = vec![if shallow { "bind" } else { "rbind" }, propagation];
    if !mount.writable {
        // Submounts are read-only, too, as with Docker.
        options.push(if shallow || asked.read_only_non_recursive { "ro" } else { "rro" });
    }
    let mut entry = bind(&mount.source, &mount.target, &options);
    if requested.is_some_and(has_subpath) {
        // For the shim. Other runtimes ignore unknown properties (runtime-spec, "Extensibility").
        entry["isSubpath"] = true.into();
    }
    entry
}

/// Refuses mounts inside `/proc`: the runtime writes the container's kernel parameters and its profile there.
///
/// # Errors
/// [`SpecError::InsideProc`].
pub fn check_targets(mounts: &[ResolvedMount]) -> Result<(), SpecError> {
    let is_refused = |target: &String| target.strip_prefix("/proc/").is_some_and(|file| !REPLACEABLE.contains(&file));
    let refused = mounts.iter().map(|mount| clean_absolute(&mount.target)).find(is_refused);
    refused.map_or(Ok(()), |target| Err(SpecError::InsideProc(target)))
}

fn tmpfs(mount: &ResolvedMount, requested: Option<&Mount>) -> Value {
    let wanted = requested.filter(|w| w.kind == MountKind::Tmpfs).and_then(|w| w.tmpfs.clone()).unwrap_or_default();
    let is_lifted =
        |option: &&str| wanted.options.iter().any(|wanted| Some(wanted.as_str()) == option.strip_prefix("no"));
    let usual = ["nosuid", "nodev", "noexec"].into_iter().filter(|option| !is_lifted(option));
    let mut options: Vec<String> = usual.map(str::to_owned).collect();
    if !mount.writable {
        options.push("ro".to_owned());
    }
    if wanted.size > 0 {
        options.push(format!("size={}", wanted.size));
    }
    // Without one, the runtime takes the mode of the covered directory.
    if wanted.mode != 0 {
        options.push(format!("mode={:o}", wanted.mode));
    }
    options.extend(wanted.options);
    json!({"destination": clean_absolute(&mount.target), "type": "tmpfs", "source": "tmpfs", "options": options})
}
