//! The empty mount namespace from which shims create containers (`agent/shim/src/run/staging.rs`).

use std::fs;
use std::io;
use std::path::Path;

use rustix::mount::{MountFlags, mount};
use skep_shim::protocol::{KERNEL_MOUNTS, SCRATCH};

use super::mount_namespace::MountNamespace;

/// Creates the namespace, whose root has only mount points. `dir` is any directory, which does not change.
pub fn create(dir: &Path) -> io::Result<MountNamespace> {
    let (namespace, ()) = MountNamespace::create(dir, || {
        mount("tmpfs", dir, "tmpfs", MountFlags::empty(), c"mode=755")?;
        let mut points = KERNEL_MOUNTS.into_iter().chain([SCRATCH]);
        points.try_for_each(|point| fs::create_dir(dir.join(point.trim_start_matches('/'))))
    })?;
    Ok(namespace)
}
