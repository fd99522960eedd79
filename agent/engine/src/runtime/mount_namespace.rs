//! Work in another mount namespace, on a thread of its own, so that the daemon never leaves its own one.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::{MountPropagationFlags, OpenTreeFlags, UnmountFlags, mount_change, open_tree, unmount};
use rustix::process::{chdir, pivot_root};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub use super::sys::make_read_only;
use super::sys::on_own_thread;
use super::{rootfs, sys};

/// A mount namespace; its mounts exist as long as this.
#[derive(Debug)]
pub struct MountNamespace(File);

impl MountNamespace {
    /// The namespace of a process.
    pub fn of(pid: u32) -> io::Result<Self> {
        File::open(format!("/proc/{pid}/ns/mnt")).map(Self)
    }

    /// Creates a namespace in which `mount` makes mounts, and then hides everything but those at `root`.
    pub fn create<T: Send>(root: &Path, mount: impl FnOnce() -> io::Result<T> + Send) -> io::Result<(Self, T)> {
        on_own_thread(|| {
            sys::copy_mounts()?;
            // Nothing that is mounted here reaches the node, but what the node unmounts disappears here, too.
            mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
            let namespace = Self(File::open("/proc/thread-self/ns/mnt")?);
            let made = mount()?;
            // The node's other mounts would stay in use. A root directory in memory cannot be left: they stay then.
            let _ = leave_node(root);
            Ok((namespace, made))
        })
    }

    /// Runs `work` in the namespace, whose root is then the thread's.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        on_own_thread(|| {
            sys::own_root()?;
            move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Mount))?;
            work()
        })
    }

    /// A path by which any thread can open it, while it exists.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// The file system mounted at `path`, without the mounts below it.
pub fn bare(path: &Path) -> io::Result<OwnedFd> {
    Ok(open_tree(CWD, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
}

/// Makes the mount at `root` the root, and unmounts the rest (pivot_root(2), "pivot_root(".", ".")").
fn leave_node(root: &Path) -> io::Result<()> {
    chdir(root)?;
    pivot_root(".", ".")?;
    Ok(unmount(".", UnmountFlags::DETACH)?)
}

/// Opens the root of the current namespace.
pub fn own_root() -> io::Result<OwnedFd> {
    rootfs::hold(Path::new("/"))
}
