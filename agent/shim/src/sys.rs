//! System calls without a safe wrapper: fork, execve, signals, clocks and timers, loading of filters and BPF programs.
#![allow(unsafe_code)] // These calls have no safe form; each use says why it is sound here.

use std::ffi::{CString, c_int};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use libc::sock_filter;
use rustix::mount::{MountAttrFlags, MountPropagationFlags};
use rustix::process::Pid;
use rustix::thread::UnshareFlags;

/// The two processes after a fork.
pub enum Fork {
    Child,
    /// The original process, with the pid of the child.
    Parent(Pid),
}

/// fork(2). Only for a process with a single thread, because the child uses the heap.
pub fn fork() -> io::Result<Fork> {
    // SAFETY: this program starts no thread before its last fork, so no lock can be held by a thread that the child
    // lacks.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => Ok(Fork::Child),
        pid => Ok(Fork::Parent(Pid::from_raw(pid).expect("fork returns a positive pid"))),
    }
}

/// Moves this process to new namespaces. Only for a process with a single thread.
pub fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    // SAFETY: no other thread shares this one's descriptors or its view of the file system.
    unsafe { rustix::thread::unshare_unsafe(namespaces) }.map_err(Into::into)
}

/// Adds attributes to a mount, and sets its propagation unless that is empty (mount_setattr(2), Linux 5.12).
pub fn change_mount(
    mount: &OwnedFd,
    attributes: MountAttrFlags,
    propagation: MountPropagationFlags,
    with_submounts: bool,
) -> io::Result<()> {
    let times = MountAttrFlags::MOUNT_ATTR__ATIME;
    let change = libc::mount_attr {
        attr_set: attributes.bits().into(),
        // The modes of access times exclude each other.
        attr_clr: if attributes.intersects(times) { times.bits().into() } else { 0 },
        propagation: propagation.bits().into(),
        userns_fd: 0,
    };
    set_mount_attributes(mount, change, with_submounts)
}

fn set_mount_attributes(mount: &OwnedFd, change: libc::mount_attr, with_submounts: bool) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | if with_submounts { libc::AT_RECURSIVE } else { 0 };
    let fd = mount.as_raw_fd();
    let size = size_of_val(&change);
    // SAFETY: the path and the struct outlive the call, which only reads them; the size is that of the struct.
    let rc = unsafe { libc::syscall(libc::SYS_mount_setattr, fd, c"".as_ptr(), flags, &raw const change, size) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Lets programs of a mount run, whatever the mount that it is a copy of allows.
pub fn allow_programs(mount: &OwnedFd) -> io::Result<()> {
    let attr_clr = MountAttrFlags::MOUNT_ATTR_NOEXEC.bits().into();
    set_mount_attributes(mount, libc::mount_attr { attr_set: 0, attr_clr, propagation: 0, userns_fd: 0 }, false)
}

/// Gives this process and its later children a session keyring of their own, without a name by which others could
/// join it (session-keyring(7)).
pub fn new_session_keyring() -> io::Result<()> {
    // SAFETY: the null pointer stands for no name.
    if unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, 0usize) } >= 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // The kernel has no keys, or a seccomp filter that the container inherits forbids them.
    if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) { Ok(()) } else { Err(error) }
}

/// Sends any signal to the process of a pidfd. rustix has no real-time signals.
pub fn send_signal(process: &OwnedFd, signal: c_int) -> io::Result<()> {
    // SAFETY: the null pointer stands for the signal information of kill(2).
    let rc = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, process.as_raw_fd(), signal, 0usize, 0) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// kill(2) with any signal. A negative `pid` is a process group.
pub fn kill(pid: i32, signal: c_int) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    if unsafe { libc::kill(pid, signal) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Ends this process at once, without running exit handlers.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: _exit takes no pointers and does not return.
    unsafe { libc::_exit(code) }
}

/// Resets all signal actions and unblocks all signals: a container must not inherit those of this process.
pub fn reset_signals() {
    // The kernel's `struct sigaction`: SIG_DFL, no flags, an empty mask.
    let default = [0u64; 4];
    for signal in 1..=64 {
        // SAFETY: the kernel only reads the action. The calls fail without effect for SIGKILL and SIGSTOP. The C library's
        // function would refuse the two signals that it uses itself, which `posix_spawn` leaves ignored.
        unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, default.as_ptr(), 0usize, size_of::<u64>()) };
    }
    set_mask(libc::SIG_SETMASK, &[]);
}

/// A command whose process does not inherit the signals that this one blocks.
pub fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    let reset = || {
        reset_signals();
        Ok(())
    };
    // SAFETY: the function only makes system calls, which are safe between fork and execve.
    unsafe { command.pre_exec(reset) };
    command
}

/// Blocks the signals that end daemons; returns a descriptor that becomes readable when a child ends.
pub fn signal_fd() -> io::Result<OwnedFd> {
    let blocked =
        [libc::SIGCHLD, libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2];
    set_mask(libc::SIG_BLOCK, &blocked);
    let set = signal_set(&[libc::SIGCHLD]);
    // SAFETY: the set is initialised; -1 asks for a new descriptor.
    let fd = unsafe { libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Reads `CLOCK_BOOTTIME`.
pub fn boot_time() -> Duration {
    let mut now = timespec(Duration::ZERO);
    // SAFETY: the struct outlives the call. It fails only for an unknown clock.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or_default())
}

/// A timer on `CLOCK_BOOTTIME`. The timeout of poll(2) would not count the time of a suspend.
pub fn boot_timer() -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let fd = unsafe { libc::timerfd_create(libc::CLOCK_BOOTTIME, libc::TFD_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Makes a timer readable from a reading of its clock on; `None` for never.
pub fn set_timer(timer: &OwnedFd, at: Option<Duration>) -> io::Result<()> {
    let value = libc::itimerspec { it_interval: timespec(Duration::ZERO), it_value: timespec(at.unwrap_or_default()) };
    let fd = timer.as_raw_fd();
    let old = std::ptr::null_mut();
    // SAFETY: the struct is initialised and only read; no old value is requested.
    let rc = unsafe { libc::timerfd_settime(fd, libc::TFD_TIMER_ABSTIME, &raw const value, old) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn timespec(time: Duration) -> libc::timespec {
    libc::timespec {
        tv_sec: libc::time_t::try_from(time.as_secs()).unwrap_or(libc::time_t::MAX),
        tv_nsec: time.subsec_nanos().into(),
    }
}

fn signal_set(signals: &[c_int]) -> libc::sigset_t {
    let mut set = MaybeUninit::uninit();
    // SAFETY: sigemptyset initialises the set; sigaddset gets a valid set and valid numbers.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), *signal);
        }
        set.assume_init()
    }
}

fn set_mask(how: c_int, signals: &[c_int]) {
    let set = signal_set(signals);
    // SAFETY: the set is initialised; no old mask is requested. It fails only for an unknown `how`.
    unsafe { libc::sigprocmask(how, &raw const set, std::ptr::null_mut()) };
}

/// Loads a seccomp program into this process. Needs CAP_SYS_ADMIN unless no_new_privs is set.
pub fn load_seccomp(program: &[sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: u16::try_from(program.len()).map_err(|_| io::ErrorKind::InvalidInput)?,
        // The kernel only reads the program.
        filter: program.as_ptr().cast_mut(),
    };
    // Otherwise kernels before 5.16 slow every filtered process down with mitigations of speculative execution.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the program lives until the call returns, and the kernel copies it.
    let rc = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Closes all descriptors above standard error but one. Only for a forked child that ends with execve(2) or
/// [`exit_now`].
pub fn close_all_but(kept: &OwnedFd) -> io::Result<()> {
    let kept = kept.as_raw_fd().unsigned_abs();
    for (first, last) in [(3, kept - 1), (kept + 1, u32::MAX)] {
        // SAFETY: their owners belong to the parent's state, which the child neither uses nor drops.
        if first <= last && unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Replaces this process with the program `path`. Returns only on failure.
pub fn execve(path: &CString, args: &[CString], env: &[CString]) -> Result<!, io::Error> {
    let pointers = |list: &[CString]| -> Vec<*const libc::c_char> {
        list.iter().map(|s| s.as_ptr()).chain([std::ptr::null()]).collect()
    };
    let args = pointers(args);
    let env = pointers(env);
    // SAFETY: both lists end with a null pointer and point to strings that outlive the call.
    unsafe { libc::execve(path.as_ptr(), args.as_ptr(), env.as_ptr()) };
    Err(io::Error::last_os_error())
}

/// setrlimit(2); `resource` is the kernel's number.
pub fn set_limit(resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let limit = libc::rlimit64 { rlim_cur: soft, rlim_max: hard };
    // SAFETY: the struct is initialised and only read.
    let rc = unsafe { libc::prlimit64(0, resource as _, &raw const limit, std::ptr::null_mut()) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits for SIGTERM and SIGINT. They have no default action for pid 1, which could not be stopped without this.
pub struct EndSignals(libc::sigset_t);

impl EndSignals {
    /// Blocks the signals in this thread and in threads that it starts.
    pub fn block() -> Self {
        let signals = [libc::SIGTERM, libc::SIGINT];
        set_mask(libc::SIG_BLOCK, &signals);
        Self(signal_set(&signals))
    }

    /// Waits for a signal; `false` on timeout.
    pub fn wait(&self, limit: Duration) -> bool {
        let limit = timespec(limit);
        // SAFETY: set and limit are initialised and only read; no signal information is requested.
        unsafe { libc::sigtimedwait(&raw const self.0, std::ptr::null_mut(), &raw const limit) > 0 }
    }
}

/// Waits for any signal.
pub struct AllSignals(libc::sigset_t);

impl AllSignals {
    /// Blocks all signals except those that the process's own faults cause, which would end it even if they were
    /// blocked.
    pub fn block() -> Self {
        let faults =
            [libc::SIGFPE, libc::SIGILL, libc::SIGSEGV, libc::SIGBUS, libc::SIGABRT, libc::SIGTRAP, libc::SIGSYS];
        let all = (1..=31).chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
        let signals: Vec<c_int> = all.filter(|signal| !faults.contains(signal)).collect();
        set_mask(libc::SIG_BLOCK, &signals);
        Self(signal_set(&signals))
    }

    /// Waits for the next signal; `None` if the wait was interrupted.
    pub fn wait(&self) -> Option<c_int> {
        // SAFETY: the set is initialised and only read; no signal information is requested.
        let signal = unsafe { libc::sigwaitinfo(&raw const self.0, std::ptr::null_mut()) };
        (signal > 0).then_some(signal)
    }
}

/// `struct bpf_insn` of linux/bpf.h.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub struct BpfInstruction {
    code: u8,
    registers: u8,
    offset: i16,
    constant: i32,
}

impl BpfInstruction {
    pub fn new(code: u8, destination: u8, source: u8, offset: i16, constant: i32) -> Self {
        Self { code, registers: destination | source << 4, offset, constant }
    }

    /// Whether this is a conditional jump (class `BPF_JMP32`).
    pub fn is_jump(self) -> bool {
        self.code & 0x07 == 0x06
    }

    /// Sets the number of instructions that a jump skips.
    pub fn set_offset(&mut self, offset: i16) {
        self.offset = offset;
    }
}

/// The fields of `union bpf_attr` for `BPF_PROG_LOAD`, up to the last one in use.
#[repr(C)]
struct BpfLoad {
    program_type: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
}

/// The fields of `union bpf_attr` for `BPF_PROG_ATTACH`.
#[repr(C)]
struct BpfAttach {
    target: u32,
    program: u32,
    attach_type: u32,
    flags: u32,
}

/// Loads a program of type `BPF_PROG_TYPE_CGROUP_DEVICE`.
pub fn load_device_program(program: &[BpfInstruction]) -> io::Result<OwnedFd> {
    const BPF_PROG_LOAD: c_int = 5;
    const CGROUP_DEVICE: u32 = 15;
    let load = BpfLoad {
        program_type: CGROUP_DEVICE,
        instruction_count: u32::try_from(program.len()).map_err(|_| io::ErrorKind::InvalidInput)?,
        instructions: program.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
        log_level: 0,
        log_size: 0,
        log: 0,
        kernel_version: 0,
        flags: 0,
        name: *b"skep_devices\0\0\0\0",
    };
    // SAFETY: the struct is a prefix of union bpf_attr with the given size; program and licence outlive the call.
    let fd = unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const load, size_of::<BpfLoad>()) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    let fd = c_int::try_from(fd).map_err(|_| io::ErrorKind::InvalidData)?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Attaches a device program to a cgroup of version 2, in addition to those of its parents.
pub fn attach_device_program(cgroup: &impl AsRawFd, program: &OwnedFd) -> io::Result<()> {
    const BPF_PROG_ATTACH: c_int = 8;
    const DEVICE: u32 = 6;
    const ALLOW_MULTI: u32 = 2;
    let number = |fd: c_int| u32::try_from(fd).expect("an open descriptor is not negative");
    let target = number(cgroup.as_raw_fd());
    let program = number(program.as_raw_fd());
    let attach = BpfAttach { target, program, attach_type: DEVICE, flags: ALLOW_MULTI };
    // SAFETY: the struct is a prefix of union bpf_attr with the given size; both descriptors are open.
    let rc = unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_ATTACH, &raw const attach, size_of::<BpfAttach>()) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Enables the loopback interface of this process's network namespace.
pub fn loopback_up() -> io::Result<()> {
    let socket = rustix::net::socket_with(
        rustix::net::AddressFamily::INET,
        rustix::net::SocketType::DGRAM,
        rustix::net::SocketFlags::CLOEXEC,
        None,
    )?;
    // SAFETY: an ifreq may consist of zeros.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = libc::c_char::try_from(*from).expect("ASCII fits");
    }
    request.ifr_ifru.ifru_flags = libc::c_short::try_from(libc::IFF_UP | libc::IFF_RUNNING).expect("flags fit");
    // SAFETY: the request is initialised and outlives the call; the kernel reads it.
    let rc = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
