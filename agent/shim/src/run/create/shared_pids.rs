//! The PID namespace of another container, which this one joins.
//!
//! Its processes see every process in it, and with CAP_SYS_PTRACE control it. The setup has the node's files and all
//! capabilities, so it stays outside; only its confined child enters.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, PROC_SUPER_MAGIC, fstat, fstatfs, statat};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::mounts;
use super::spec::{Linux, NamespaceKind};

/// The inode of a proc file system's root (`PROC_ROOT_INO`).
const PROC_ROOT: u64 = 1;

pub struct SharedPids {
    namespace: File,
    /// The path of the other container's mount namespace.
    mounts: PathBuf,
}

impl SharedPids {
    /// `None` if the container has its own PID namespace or the node's.
    pub fn open(linux: &Linux) -> io::Result<Option<Self>> {
        let path = linux.namespace(NamespaceKind::Pid).and_then(|namespace| namespace.path.as_ref());
        path.map(|path| Ok(Self { namespace: File::open(path)?, mounts: path.with_file_name("mnt") })).transpose()
    }

    /// A detached `/proc` of the namespace. Before Linux 6.18 only a process inside can create one, so this is a copy
    /// of the other container's, without the mounts below it.
    pub fn proc(&self) -> io::Result<OwnedFd> {
        let enter = |namespace: &File| move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount));
        let own = File::open("/proc/self/ns/mnt")?;
        enter(&File::open(&self.mounts)?)?;
        let copy = mounts::copy_path(Path::new("/proc"), false);
        enter(&own)?;
        if let Ok(copy) = copy
            && self.is_shown_by(&copy) == Ok(true)
        {
            return Ok(copy);
        }
        mounts::new("proc", "proc", &[&format!("pidns=/proc/self/fd/{}", self.namespace.as_raw_fd())]).map_err(
            |error| {
                io::Error::other(format!("joining a container that has replaced its /proc needs Linux 6.18: {error}"))
            },
        )
    }

    fn is_shown_by(&self, mount: &OwnedFd) -> rustix::io::Result<bool> {
        Ok(fstatfs(mount)?.f_type == PROC_SUPER_MAGIC
            && fstat(mount)?.st_ino == PROC_ROOT
            && statat(mount, "1/ns/pid", AtFlags::empty())?.st_ino == fstat(&self.namespace)?.st_ino)
    }

    pub fn enter_with_children(self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::ProcessID))?)
    }
}
