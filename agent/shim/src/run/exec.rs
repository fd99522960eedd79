//! Runs another process in the container: joins its cgroup and namespaces, then confines and starts the program as for
//! the container's init.
//!
//! This takes two processes, because only children enter a pid namespace: the first one joins the container, gives up
//! the node's descriptors and its privileges, and forks; the second one becomes the program. Both report on one socket.
//! Its end without an error report means that execve(2) succeeded.

use std::fs;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use crate::protocol::{Exec, Params};
use rustix::fs::{Mode, OFlags};
use rustix::net::{AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType};
use rustix::process::{DumpableBehavior, Gid, Uid};
use rustix::pty::OpenptFlags;
use rustix::thread::{CpuSet, ThreadNameSpaceType};

use super::process::ChildEnds;
use crate::apparmor::Profile;
use crate::launch::{Confinement, LaunchError, Program, caps_step, step};
use crate::sys::{self, Fork};

/// The report of a process that has entered a PID namespace. The kernel adds its pid, so that it cannot name another.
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

/// Whose PID namespace is the container's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PidNamespace {
    /// That of the calling process.
    Own,
    /// That of its children, after setns(2).
    OfChildren,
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
    let (ours, theirs) = report_sockets()?;
    match sys::fork()? {
        Fork::Child => {
            drop(ours);
            sys::reset_signals();
            let Err(error) = launch(init, params, exec, streams, &theirs);
            report_error(&theirs, &error.to_string());
            sys::exit_now(255)
        }
        Fork::Parent(_) => {
            rustix::io::ioctl_fionbio(&ours, true)?;
            Ok(ours)
        }
    }
}

/// The shim's and the process's end of the socket for reports.
pub fn report_sockets() -> std::io::Result<(OwnedFd, OwnedFd)> {
    let ends = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    rustix::net::sockopt::set_socket_passcred(&ends.0, true)?;
    Ok(ends)
}

pub fn report_error(to: &OwnedFd, error: &str) {
    let mut text = vec![ERROR];
    text.extend_from_slice(error.as_bytes());
    // Fails if the shim has died.
    let _ = rustix::io::write(to, &text);
}

fn launch(
    init: BorrowedFd<'_>,
    params: &Params,
    exec: &Exec,
    streams: Option<ChildEnds>,
    report: &OwnedFd,
) -> Result<!, LaunchError> {
    let confinement = Confinement::new(params, &exec.capabilities)?;
    for cgroup in &params.cgroups {
        crate::cgroup::join_running(cgroup, init).map_err(step("joining the container's cgroup"))?;
    }
    Profile::open(&params.apparmor).and_then(Profile::apply_on_exec).map_err(step("choosing the AppArmor profile"))?;
    // Best effort: lowering the score needs a capability that a nested engine may lack.
    let _ = fs::write("/proc/self/oom_score_adj", params.oom_score_adj.to_string());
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
    let program = enter(exec, streams, &confinement, PidNamespace::OfChildren, report)?;
    confinement.complete()?;
    program.exec()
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

/// Gives this process, which has the container's root, its streams, limits, user, directory, confinement and session.
/// It keeps no other descriptor than `report`. With [`PidNamespace::OfChildren`] it exits, and a child returns.
pub fn enter(
    exec: &Exec,
    streams: Streams,
    confinement: &Confinement,
    pids: PidNamespace,
    report: &OwnedFd,
) -> Result<Program, LaunchError> {
    let has_terminal = matches!(streams, Streams::Terminal(_));
    let forks = pids == PidNamespace::OfChildren;
    rustix::process::setsid().map_err(step("starting a session"))?;
    set_streams(exec, streams).map_err(step("connecting the process's streams"))?;
    // The container could name a descriptor of the node as its directory or program (CVE-2024-21626).
    sys::close_all_but(report).map_err(step("closing descriptors"))?;
    let mut env = exec.env.clone();
    if exec.has_default_home {
        env.retain(|entry| !entry.starts_with("HOME="));
        env.push(format!("HOME={}", crate::home::of(exec.uid)));
    }
    reset_affinity();
    set_limits(exec, forks.into())?;
    set_user(exec).map_err(step("changing the user"))?;
    // After the change of user, which resets it. Processes of the container must not inspect this copy of the shim.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).map_err(step("hiding from the container"))?;
    let all = caps::read(None, caps::CapSet::Permitted).unwrap_or_default();
    caps::set(None, caps::CapSet::Effective, &all).map_err(caps_step("raising capabilities"))?;
    set_directory(exec)?;
    confinement.begin()?;
    if forks {
        if let Fork::Parent(_) = sys::fork().map_err(step("starting a process in the container"))? {
            sys::exit_now(0);
        }
        rustix::process::setsid().map_err(step("starting a session"))?;
        rustix::io::write(report, &[PID]).map_err(step("reporting to the shim"))?;
        set_limits(exec, 0)?;
    }
    if has_terminal {
        rustix::process::ioctl_tiocsctty(rustix::stdio::stdin()).map_err(step("taking the terminal"))?;
    }
    let program = Program::find(&exec.args, &env)?;
    confinement.drop_admin()?;
    Ok(program)
}

/// The daemon may be pinned to some processors. The kernel reduces the set to that of the container's cgroup.
fn reset_affinity() {
    let mut all = CpuSet::new();
    (0..CpuSet::MAX_CPU).for_each(|processor| all.set(processor));
    // A nested engine may not be allowed to.
    let _ = rustix::thread::sched_setaffinity(None, &all);
}

/// `spare_processes` are allowed beyond the user's limit, where that can be raised.
fn set_limits(exec: &Exec, spare_processes: u64) -> Result<(), LaunchError> {
    for limit in &exec.limits {
        let spare = if limit.resource == rustix::process::Resource::Nproc as u32 { spare_processes } else { 0 };
        let set =
            |more| sys::set_limit(limit.resource, limit.soft.saturating_add(more), limit.hard.saturating_add(more));
        set(spare).or_else(|_| set(0)).map_err(step("setting resource limits"))?;
    }
    Ok(())
}

fn set_directory(exec: &Exec) -> Result<(), LaunchError> {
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
    let uid = Uid::from_raw(exec.uid);
    let gid = Gid::from_raw(exec.gid);
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    rustix::thread::set_keep_capabilities(false)
}
