//! A mount namespace with only the mounts that one container is made of.
//!
//! libcontainer copies the mount table of its caller, and on cgroup version 1 reads it more than ten times. The node's
//! table has a mount for the network of each container, so every start would be slower than the one before. Even a
//! copy that is thrown away costs too much, which is why the daemon provides an empty namespace to begin with.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use crate::protocol::{KERNEL_MOUNTS, SCRATCH};
use rustix::fs::{CWD, FileType, fstat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount, mount_change, move_mount, open_tree,
};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

use crate::sys;

/// What a container is made of, with the paths in the new namespace.
pub struct Staged {
    /// The OCI configuration.
    pub spec: Value,
    pub run: PathBuf,
    /// The configuration refers to its descriptor.
    _netns: Option<File>,
}

/// Copies of mounts that are not attached yet, each with its future mount point.
#[derive(Default)]
struct Mounts(Vec<(OwnedFd, PathBuf)>);

/// Moves this process to a copy of the namespace `empty` with what `spec` and the run directory need. `cgroups` are the
/// container's, which do not exist yet.
///
/// `None` if the process stays in the node's namespace: a mount is to propagate, a source is missing, which libcontainer
/// then reports, or the kernel refuses. It does so for a source with the file of another mount namespace below it, as in
/// `/run` with snapd.
///
/// # Errors
/// When the process cannot return to the node's namespace.
pub fn enter(empty: OwnedFd, spec: &Value, run: &Path, cgroups: &[String]) -> io::Result<Option<Staged>> {
    let Some((staged, mounts)) = copy_all(spec, run, cgroups) else { return Ok(None) };
    let node = File::open("/proc/self/ns/mnt")?;
    if mounts.attach(empty).is_ok() {
        return Ok(Some(staged));
    }
    move_into_link_name_space(node.as_fd(), Some(LinkNameSpaceType::Mount))?;
    Ok(None)
}

fn copy_all(spec: &Value, run: &Path, cgroups: &[String]) -> Option<(Staged, Mounts)> {
    // Hooks are programs of the node, which need its files.
    if propagates(spec) || spec.get("hooks").is_some() || !cgroups.iter().all(|dir| dir.starts_with("/sys/")) {
        return None;
    }
    let (mut spec, mut mounts) = (spec.clone(), Mounts::default());
    for path in KERNEL_MOUNTS.map(Path::new) {
        mounts.0.push((copy(path, true)?, path.to_owned()));
    }
    let run = mounts.add(run, false)?;
    mounts.redirect(spec.pointer_mut("/root/path")?, true)?;
    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        let is_recursive = has_option(mount, &["rbind"]);
        let is_bind = is_recursive || mount["type"] == "bind" || has_option(mount, &["bind"]);
        if is_bind && !cgroups.iter().any(|dir| mount["source"] == **dir) {
            mounts.redirect(mount.get_mut("source")?, is_recursive)?;
        }
    }
    let netns = hold_network(&mut spec).ok()?;
    Some((Staged { spec, run, _netns: netns }, mounts))
}

impl Mounts {
    /// Attaches them in a copy of `empty`. All descriptors are closed: the container could name them as its working
    /// directory or program (CVE-2024-21626).
    fn attach(self, empty: OwnedFd) -> io::Result<()> {
        move_into_link_name_space(empty.as_fd(), Some(LinkNameSpaceType::Mount))?;
        sys::unshare_mounts()?;
        mount("tmpfs", SCRATCH, "tmpfs", MountFlags::empty(), c"mode=700")?;
        for (copy, target) in self.0 {
            if FileType::from_raw_mode(fstat(&copy)?.st_mode).is_dir() {
                fs::create_dir_all(&target)?;
            } else {
                File::create(&target)?;
            }
            move_mount(copy.as_fd(), "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        }
        // The copy of a shared mount is its peer.
        Ok(mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?)
    }

    /// Copies a path of the node; returns its path in the new namespace.
    fn add(&mut self, path: &Path, is_recursive: bool) -> Option<PathBuf> {
        let target = Path::new(SCRATCH).join(self.0.len().to_string());
        self.0.push((copy(path, is_recursive)?, target.clone()));
        Some(target)
    }

    /// Likewise for a path in the configuration, which is replaced.
    fn redirect(&mut self, path: &mut Value, is_recursive: bool) -> Option<()> {
        *path = self.add(Path::new(path.as_str()?), is_recursive)?.to_str()?.into();
        Some(())
    }
}

fn copy(path: &Path, is_recursive: bool) -> Option<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    flags.set(OpenTreeFlags::AT_RECURSIVE, is_recursive);
    open_tree(CWD, path, flags).ok()
}

/// Opens the network namespace that the container joins, and lets the configuration refer to the descriptor.
fn hold_network(spec: &mut Value) -> io::Result<Option<File>> {
    let namespaces = spec.pointer_mut("/linux/namespaces").and_then(Value::as_array_mut);
    let network = namespaces.into_iter().flatten().find(|one| one["type"] == "network");
    let Some(path) = network.and_then(|network| network.get_mut("path")) else { return Ok(None) };
    let netns = File::open(path.as_str().unwrap_or_default())?;
    *path = format!("/proc/self/fd/{}", netns.as_raw_fd()).into();
    Ok(Some(netns))
}

fn propagates(spec: &Value) -> bool {
    let mut mounts = spec["mounts"].as_array().into_iter().flatten();
    mounts.any(|mount| has_option(mount, &["shared", "rshared", "slave", "rslave"]))
}

fn has_option(mount: &Value, any: &[&str]) -> bool {
    mount["options"].as_array().into_iter().flatten().filter_map(Value::as_str).any(|option| any.contains(&option))
}
