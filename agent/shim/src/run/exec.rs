//! Runs another process in the container: joins its cgroup and namespaces, then confines and starts the program as for
//! the container's init.
//!
//! This takes two processes, because only children enter a pid namespace: the first one joins and forks, and the second
//! one becomes the program. Both report on one socket. Its end without an error report means that execve(2) succeeded.

use std::fs;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use crate::protocol::{Exec, Params};
use rustix::fs::{Mode, OFlags};
use rustix::net::{AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType};
use rustix::process::{DumpableBehavior, Gid, Uid};
use rustix::pty::OpenptFlags;
use rustix::thread::ThreadNameSpaceType;

use super::process::ChildEnds;
use crate::launch::{Confinement, LaunchError, Program};
use crate::sys::{self, Fork};

/// First byte of a report with the pid in the next four bytes, little endian.
pub const PID: u8 = b'p';
/// First byte of a report that carries the descriptor of the terminal's master side.
pub const TERMINAL: u8 = b't';
/// First byte of a report with the text of an error.
pub const ERROR: u8 = b'e';
/// The report of a container's first process that waits for the shim.
pub const WAITING: u8 = b'w';

/// Magic number of a devpts file system (linux/magic.h).
const DEVPTS: i64 = 0x1cd1;

/// A process's ends of its streams.
pub enum Streams {
    Pipes(ChildEnds),
    Terminal(OwnedFd),
}

/// Starts the process. The returned socket delivers reports until the program runs or has failed.
///
/// `streams` are the process's ends of standard input, output and error; `None` for a terminal.
///
/// # Errors
/// When the first process cannot be created.
pub fn start(
    init: BorrowedFd<'_>,
    params: &Params,
    exec: &Exec,
    streams: Option<ChildEnds>,
) -> std::io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC;
    let (ours, theirs) = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    match sys::fork()? {
        Fork::Child => {
            drop(ours);
            sys::reset_signals();
            if let Err(e) = join_and_fork(init, params, exec, streams, &theirs) {
                report_error(&theirs, &e.to_string());
            }
            sys::exit_now(0)
        }
        Fork::Parent(_) => {
            rustix::io::ioctl_fionbio(&ours, true)?;
            Ok(ours)
        }
    }
}

fn step(step: &'static str) -> impl Fn(rustix::io::Errno) -> LaunchError {
    move |e| LaunchError::Step { step, source: e.into() }
}

pub fn report_error(to: &OwnedFd, error: &str) {
    let mut text = vec![ERROR];
    text.extend_from_slice(error.as_bytes());
    // Fails if the shim has died.
    let _ = rustix::io::write(to, &text);
}

fn join_and_fork(
    init: BorrowedFd<'_>,
    params: &Params,
    exec: &Exec,
    streams: Option<ChildEnds>,
    report: &OwnedFd,
) -> Result<(), LaunchError> {
    let confinement = Confinement::new(params, &exec.capabilities)?;
    for cgroup in &params.cgroups {
        crate::cgroup::join(cgroup)
            .map_err(|source| LaunchError::Step { step: "joining the container's cgroup", source })?;
    }
    // Best effort: lowering the score needs a capability that a nested engine may lack.
    let _ = fs::write("/proc/self/oom_score_adj", params.oom_score_adj.to_string());
    // Processes of the container must not inspect this process while it holds descriptors of the node.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).map_err(step("hiding from the container"))?;
    let all = ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::PROCESS_ID
        | ThreadNameSpaceType::NETWORK
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::CONTROL_GROUP;
    rustix::thread::move_into_thread_name_spaces(init, all).map_err(step("joining the container's namespaces"))?;
    let streams = match streams {
        Some(ends) => Streams::Pipes(ends),
        None => {
            let terminals = rustix::fs::open("/dev/pts", OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
            Streams::Terminal(open_terminal(&terminals.map_err(step("opening /dev/pts"))?, exec, report)?)
        }
    };
    match sys::fork().map_err(|source| LaunchError::Step { step: "starting a process in the container", source })? {
        Fork::Child => {
            let Err(error) = prepare(exec, streams, report).and_then(|()| {
                let program = Program::find(&exec.args, &exec.env)?;
                confinement.apply()?;
                program.exec()
            });
            report_error(report, &error.to_string());
            sys::exit_now(255)
        }
        Fork::Parent(pid) => {
            let mut message = vec![PID];
            message.extend_from_slice(&pid.as_raw_nonzero().get().to_le_bytes());
            // Fails if the shim has died.
            let _ = rustix::io::write(report, &message);
            Ok(())
        }
    }
}

/// Opens a terminal in the container's devpts `terminals`, so that its name is valid there. Sends the master side to
/// the shim, and returns the process's.
pub fn open_terminal(terminals: &OwnedFd, exec: &Exec, report: &OwnedFd) -> Result<OwnedFd, LaunchError> {
    let failed = step("opening a terminal in the container");
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let master = rustix::fs::openat(terminals, "ptmx", flags, Mode::empty()).map_err(&failed)?;
    // The container may have replaced the device with another file (CVE-2025-52565).
    if rustix::fs::fstatfs(&master).map_err(&failed)?.f_type != DEVPTS {
        return Err(failed(rustix::io::Errno::NOTTY));
    }
    rustix::pty::unlockpt(&master).map_err(&failed)?;
    if exec.rows > 0 && exec.columns > 0 {
        set_size(&master, exec.rows, exec.columns).map_err(&failed)?;
    }
    let peer = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let slave = rustix::pty::ioctl_tiocgptpeer(&master, peer).map_err(&failed)?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut rights = SendAncillaryBuffer::new(&mut space);
    let fds = [master.as_fd()];
    rights.push(SendAncillaryMessage::ScmRights(&fds));
    let body = [IoSlice::new(&[TERMINAL])];
    rustix::net::sendmsg(report, &body, &mut rights, SendFlags::empty()).map_err(&failed)?;
    Ok(slave)
}

pub fn set_size(terminal: impl AsFd, rows: u32, columns: u32) -> rustix::io::Result<()> {
    let clamp = |n: u32| u16::try_from(n).unwrap_or(u16::MAX);
    let size = rustix::termios::Winsize { ws_row: clamp(rows), ws_col: clamp(columns), ws_xpixel: 0, ws_ypixel: 0 };
    rustix::termios::tcsetwinsize(terminal, size)
}

/// Gives this process, which is in the container, its session, streams, limits, user and directory. It keeps all
/// capabilities, and no other descriptor than `report`.
pub fn prepare(exec: &Exec, streams: Streams, report: &OwnedFd) -> Result<(), LaunchError> {
    rustix::process::setsid().map_err(step("starting a session"))?;
    set_streams(exec, streams).map_err(step("connecting the process's streams"))?;
    // The container could name a descriptor of the node as its directory or program (CVE-2024-21626).
    sys::close_all_but(report).map_err(|source| LaunchError::Step { step: "closing descriptors", source })?;
    for limit in &exec.limits {
        sys::set_limit(limit.resource, limit.soft, limit.hard)
            .map_err(|source| LaunchError::Step { step: "setting resource limits", source })?;
    }
    set_user(exec).map_err(step("changing the user"))?;
    let all = caps::read(None, caps::CapSet::Permitted).unwrap_or_default();
    caps::set(None, caps::CapSet::Effective, &all)
        .map_err(|e| LaunchError::Step { step: "raising capabilities", source: std::io::Error::other(e) })?;
    rustix::process::chdir(exec.dir.as_str())
        .map_err(|error| LaunchError::WorkingDirectory(exec.dir.clone(), error.into()))?;
    // With the node's processes in sight, /proc has links to directories outside of the root (getcwd(2)).
    match rustix::process::getcwd(Vec::new()) {
        Ok(dir) if !dir.as_bytes().starts_with(b"/") => {
            let source = std::io::Error::other("it is outside of the container");
            Err(LaunchError::Step { step: "changing to the working directory", source })
        }
        _ => Ok(()),
    }
}

fn set_streams(exec: &Exec, streams: Streams) -> rustix::io::Result<()> {
    let [stdin, stdout, stderr] = match &streams {
        Streams::Pipes(ends) => ends.each_ref(),
        Streams::Terminal(terminal) => {
            rustix::process::ioctl_tiocsctty(terminal)?;
            rustix::fs::fchown(terminal, Some(Uid::from_raw(exec.uid)), None::<Gid>)?;
            [terminal; 3]
        }
    };
    rustix::stdio::dup2_stdin(stdin)?;
    rustix::stdio::dup2_stdout(stdout)?;
    rustix::stdio::dup2_stderr(stderr)
}

fn set_user(exec: &Exec) -> rustix::io::Result<()> {
    let groups: Vec<Gid> = exec.groups.iter().map(|g| Gid::from_raw(*g)).collect();
    rustix::thread::set_keep_capabilities(true)?;
    rustix::thread::set_thread_groups(&groups)?;
    let (uid, gid) = (Uid::from_raw(exec.uid), Gid::from_raw(exec.gid));
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    rustix::thread::set_keep_capabilities(false)
}
