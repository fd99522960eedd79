//! The unsafe calls of the lab.
#![allow(unsafe_code)] // unshare(2), seccomp(2) and these ioctls have no safe wrappers

use std::fs::File;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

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

/// Creates a tap device in the calling thread's namespace. It exists while the file is open.
pub fn create_tap(name: &str) -> std::io::Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    let flags = (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the structure is plain data, for which zeros are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_ifru.ifru_flags = flags;
    for (to, from) in request.ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    // SAFETY: TUNSETIFF reads and writes one `ifreq`.
    check(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    Ok(file)
}

/// Makes each flush of the calling thread and its future children wait for an answer on the returned listener.
pub fn intercept_flushes() -> std::io::Result<OwnedFd> {
    let step = |code: u32, k: u32, jt: u8| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let if_call = |number: libc::c_long, skip| step(libc::BPF_JMP | libc::BPF_JEQ, number as u32, skip);
    // The architecture is not checked: in a program of another one, the wrong calls would merely be slow.
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, std::mem::offset_of!(libc::seccomp_data, nr) as u32, 0),
        if_call(libc::SYS_fsync, 3),
        if_call(libc::SYS_fdatasync, 2),
        if_call(libc::SYS_syncfs, 1),
        step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        step(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // As with a real disk, only a fatal signal ends the wait.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: the kernel copies the program, which is alive during the call.
    let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    let listener = check(result as libc::c_int)?;
    // SAFETY: the descriptor is new, and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(listener) })
}

/// Returns the id of a waiting flush; `None` when a signal has interrupted it since `poll`.
pub fn receive_flush(listener: BorrowedFd<'_>) -> std::io::Result<Option<u64>> {
    // SAFETY: the structure is plain data, and the kernel requires it to be zeroed.
    let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
    // SAFETY: the request writes one `seccomp_notif`.
    match check(unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) }) {
        Ok(_) => Ok(Some(call.id)),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lets the kernel run a flush. That fails only when its process was killed, which needs no handling.
pub fn continue_flush(listener: BorrowedFd<'_>, id: u64) {
    let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
    let mut answer = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
    // SAFETY: the request reads one `seccomp_notif_resp`.
    unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut answer) };
}

/// Makes ext4 or XFS refuse all further writes, without writing the content of files (ioctl_xfs_goingdown(2), which ext4
/// implements too).
pub fn shut_down(file_system: &File, commits_journal: bool) -> std::io::Result<()> {
    const GOING_DOWN: libc::Ioctl = libc::_IOR::<u32>(b'X' as u32, 125);
    const LOG_FLUSH: u32 = 1;
    const NO_LOG_FLUSH: u32 = 2;
    let flags = if commits_journal { LOG_FLUSH } else { NO_LOG_FLUSH };
    // SAFETY: the request reads one `u32`.
    check(unsafe { libc::ioctl(file_system.as_raw_fd(), GOING_DOWN, &raw const flags) }).map(drop)
}

pub fn check(result: libc::c_int) -> std::io::Result<libc::c_int> {
    if result < 0 { Err(std::io::Error::last_os_error()) } else { Ok(result) }
}
