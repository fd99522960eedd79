//! The unsafe calls of the lab.
#![allow(unsafe_code)] // unshare(2) has no safe wrapper: it can break assumptions of other threads

use rustix::thread::UnshareFlags;

/// Moves the calling thread into a new network namespace.
///
/// # Errors
/// The errors of unshare(2).
pub fn new_network_namespace() -> std::io::Result<()> {
    // SAFETY: only the network namespace of this thread changes; no memory or file descriptor table is unshared.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }?;
    Ok(())
}

/// Moves the calling thread into a copy of its mount namespace.
pub fn new_mount_namespace() -> std::io::Result<()> {
    // SAFETY: only the mounts, root and working directory of this thread change.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    Ok(())
}

/// Gives the calling thread a root and working directory of its own, which entering a mount namespace needs.
pub fn own_root() -> std::io::Result<()> {
    // SAFETY: no memory or file descriptor table is unshared.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS) }?;
    Ok(())
}
