//! Mounts a file again that was replaced on the node. A bind mount keeps the old one, and nobody listens on an old socket.

use std::io;
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{MountFlags, MoveMountFlags, UnmountFlags, mount_remount, move_mount, unmount};
use skep_proto::model::engine::ResolvedMount;

use super::Containers;
use crate::runtime::mount_namespace::{self, MountNamespace};

impl Containers {
    /// Gives the running containers that mount `source` the file that is there now. Blocks.
    pub fn rebind(&self, source: &Path) {
        // `/var/run` leads to `/run`, and Docker's socket may be a link.
        let resolved = source.canonicalize().ok();
        let is_source = |path: &Path| path == source || (resolved.is_some() && path.canonicalize().ok() == resolved);
        for container in self.list(false) {
            for mount in container.mounts.iter().filter(|mount| mount.kind == "bind" && is_source(&mount.source)) {
                if let Err(error) = replace(container.state.pid, mount) {
                    let path = &mount.target;
                    tracing::warn!(container.id = %container.config.id, path, %error, "a container keeps an old socket");
                }
            }
        }
    }
}

fn replace(pid: u32, mount: &ResolvedMount) -> io::Result<()> {
    let file = mount_namespace::bare(&mount.source)?;
    // The container's root is the thread's, so its links lead nowhere else.
    MountNamespace::of(pid)?.enter(|| {
        let target = mount.target.as_str();
        unmount(target, UnmountFlags::DETACH)?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
        move_mount(&file, "", CWD, target, flags)?;
        if !mount.writable {
            mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, "")?;
        }
        Ok(())
    })
}
