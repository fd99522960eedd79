//! The empty mount namespace from which shims create containers (`agent/shim/src/run/create/rootfs.rs`).

use std::fs;
use std::io;
use std::path::Path;

use rustix::mount::{MountFlags, mount};
use skep_shim::protocol::ROOT_MOUNT_POINT;

use super::mount_namespace::MountNamespace;

/// Creates the namespace, whose root has only a mount point. `dir` is any directory, which does not change.
pub fn create(dir: &Path) -> io::Result<MountNamespace> {
    let (namespace, ()) = MountNamespace::create(dir, || {
        mount("tmpfs", dir, "tmpfs", MountFlags::empty(), c"mode=755")?;
        fs::create_dir(dir.join(ROOT_MOUNT_POINT.trim_start_matches('/')))
    })?;
    Ok(namespace)
}
