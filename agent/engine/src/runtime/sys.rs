//! System calls without a safe wrapper.
#![allow(unsafe_code)] // unshare(2) may change what other threads rely on; the other calls have no wrappers.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::thread::UnshareFlags;

/// `MOUNT_ATTR_RDONLY` (include/uapi/linux/mount.h).
const READ_ONLY: u64 = 1;

/// `struct mount_attr` in its first version.
#[repr(C)]
struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

/// Moves the calling thread to a copy of its mount namespace. Only for a thread that then ends.
pub fn copy_mounts() -> io::Result<()> {
    // SAFETY: only this thread's root, working directory and mounts change; no other thread's view of files does.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS)? };
    Ok(())
}

/// Gives the calling thread a root and a working directory of its own, which setns(2) requires. Only for a thread that
/// then ends.
pub fn own_root() -> io::Result<()> {
    // SAFETY: as above.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS)? };
    Ok(())
}

/// Runs `work` on a thread that shares no descriptors with the others (close_range(2), Linux 5.9). `work` must neither
/// capture nor return one.
pub fn without_descriptors<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_own_thread(|| {
        // SAFETY: other threads keep their descriptors. This thread uses only those that it opens below, closes them
        // all, and ends. If the call fails, it shares the descriptors as before.
        unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
        work()
    })
}

/// Runs `work` on a thread that then ends, so that it may give up what it shares with other threads.
pub fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("apart".to_owned()).spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("a helper thread has panicked")))
    })
}

/// Makes an open mount and everything mounted below it read-only (mount_setattr(2), Linux 5.12).
pub fn make_read_only(mount: &OwnedFd) -> io::Result<()> {
    let attributes = MountAttributes { set: READ_ONLY, clear: 0, propagation: 0, user_namespace: 0 };
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    // SAFETY: path and attributes live until the call returns, and the size is that of the attributes.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw const attributes,
            size_of::<MountAttributes>(),
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `struct fsxattr` (include/uapi/linux/fs.h).
#[repr(C)]
#[derive(Default)]
struct ProjectAttributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    copy_extent_size: u32,
    padding: [u8; 8],
}

const FS_IOC_FSGETXATTR: libc::Ioctl = 0x801c_581f;
const FS_IOC_FSSETXATTR: libc::Ioctl = 0x401c_5820;
/// New files belong to the project of their directory.
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// `struct if_dqblk` (include/uapi/linux/quota.h).
#[repr(C)]
#[derive(Default)]
struct QuotaBlock {
    /// In units of 1024 bytes.
    hard_limit: u64,
    soft_limit: u64,
    space: u64,
    inode_hard_limit: u64,
    inode_soft_limit: u64,
    inodes: u64,
    space_time: u64,
    inode_time: u64,
    valid: u32,
}

/// The same number on all architectures since Linux 5.14.
const SYS_QUOTACTL_FD: libc::c_long = 443;
/// `QCMD(Q_SETQUOTA, PRJQUOTA)`.
const SET_PROJECT_QUOTA: u32 = (0x80_0008 << 8) | 2;
/// Only the limits of space are set.
const QIF_BLIMITS: u32 = 1;

fn attributes(file: &File) -> io::Result<ProjectAttributes> {
    let mut attributes = ProjectAttributes::default();
    // SAFETY: the kernel writes one structure of this size.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FSGETXATTR, &raw mut attributes) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(attributes) }
}

/// The project that a file counts for.
pub fn project(file: &File) -> io::Result<u32> {
    Ok(attributes(file)?.project)
}

/// Lets a directory and what is created below it count for a project.
pub fn set_project(directory: &File, project: u32) -> io::Result<()> {
    let before = attributes(directory)?;
    let attributes = ProjectAttributes { project, flags: before.flags | FS_XFLAG_PROJINHERIT, ..before };
    // SAFETY: the kernel reads one structure of this size.
    let result = unsafe { libc::ioctl(directory.as_raw_fd(), FS_IOC_FSSETXATTR, &raw const attributes) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Limits the space of a project on the file system of `file`.
pub fn limit_project(file: &File, project: u32, bytes: u64) -> io::Result<()> {
    let limit = bytes.div_ceil(1024);
    let block = QuotaBlock { hard_limit: limit, soft_limit: limit, valid: QIF_BLIMITS, ..QuotaBlock::default() };
    // SAFETY: the kernel reads one structure of this size.
    let result =
        unsafe { libc::syscall(SYS_QUOTACTL_FD, file.as_raw_fd(), SET_PROJECT_QUOTA, project, &raw const block) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Registers a descriptor with the runtime, to wait until it is readable.
///
/// # Errors
/// As epoll_ctl(2).
pub fn watch_readable(fd: std::os::fd::OwnedFd) -> std::io::Result<tokio::io::unix::AsyncFd<std::os::fd::OwnedFd>> {
    // SAFETY: the result owns the descriptor, which so stays open and the same as long as it is registered.
    Ok(unsafe { tokio::io::unix::AsyncFd::register_with_interest(fd, tokio::io::Interest::READABLE) }?)
}
