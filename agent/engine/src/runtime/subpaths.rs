//! Sources of mounts that lie inside a volume.
//!
//! The caller has resolved each to a path without links. A container that writes the volume can replace a part of it
//! with a link at any time, so the path is opened without following links, and used by that descriptor (CVE-2021-25741).

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use skep_proto::model::ContainerSpec;
use skep_proto::model::container::Mount;
use skep_proto::model::engine::ResolvedMount;

use super::rootfs;

pub fn has_subpath(requested: &Mount) -> bool {
    requested.volume.as_ref().is_some_and(|volume| !volume.subpath.is_empty())
}

pub fn is_subpath(spec: &ContainerSpec, mount: &ResolvedMount) -> bool {
    spec.mounts.iter().any(|requested| has_subpath(requested) && requested.target == mount.target)
}

/// Opens the source of any mount, without access to its content.
pub fn open_source(spec: &ContainerSpec, mount: &ResolvedMount) -> io::Result<OwnedFd> {
    let resolve = if is_subpath(spec, mount) { ResolveFlags::NO_SYMLINKS } else { ResolveFlags::empty() };
    Ok(openat2(CWD, &mount.source, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)?)
}

/// For runtimes that take only names: mounts the subpaths below `dir`, and makes those mounts their sources. Detaching
/// `dir` removes them all.
pub fn pin(spec: &ContainerSpec, mounts: &mut [ResolvedMount], dir: &Path) -> io::Result<()> {
    if !spec.mounts.iter().any(has_subpath) {
        return Ok(());
    }
    // Otherwise the detachment would propagate to mounts in the volume.
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    fs::create_dir_all(dir)?;
    rootfs::detach(dir)?;
    mount("tmpfs", dir, "tmpfs", MountFlags::empty(), c"mode=700")?;
    mount_change(dir, private)?;
    for (number, mount) in mounts.iter_mut().filter(|mount| is_subpath(spec, mount)).enumerate() {
        let opened = open_source(spec, mount)?;
        let source = rootfs::path_of(&opened);
        let point = dir.join(number.to_string());
        if source.is_dir() { fs::create_dir(&point) } else { File::create(&point).map(drop) }?;
        mount_bind_recursive(&source, &point)?;
        mount_change(&point, private)?;
        mount.source = point;
    }
    Ok(())
}
