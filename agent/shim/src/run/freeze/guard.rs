//! A second process that kills a leased container when its shim dies, because then nothing would enforce the lease.
//! It also freezes the container if the shim misses the end of a lease, as while it waits for the disk of its log.
//!
//! The parent-death signal is not enough: the kernel clears it when the container changes its user. The guard waits on
//! a pidfd and not on a pipe, which a frozen child of the shim could keep open.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, getpid, kill_process, pidfd_open, waitpid};

use super::freezer::Freezer;
use crate::sys;

/// The shim has this long to freeze the container itself.
const GRACE: Duration = Duration::from_millis(250);

/// A child of the shim that has not been reaped. It outlives this value, so that a panic of the shim triggers it, too.
pub struct Guard {
    pub pid: Pid,
    /// Shared with the guard.
    timer: OwnedFd,
    armed_for: Option<Duration>,
}

impl Guard {
    pub fn start(cgroup: &Path) -> io::Result<Self> {
        let shim = pidfd_open(getpid(), PidfdFlags::empty())?;
        let timer = sys::boot_timer()?;
        let mut command = Command::new("/proc/self/exe");
        // As its working directory, because the path may belong to the container's next run when the guard acts.
        command.arg("guard").current_dir(cgroup).env_clear().stdin(shim).stdout(timer.try_clone()?);
        Ok(Self { pid: Pid::from_child(&command.spawn()?), timer, armed_for: None })
    }

    /// Sets the next end of a lease. Returns whether the guard may have frozen the container at the previous one.
    pub fn watch(&mut self, end: Option<Duration>, now: Duration) -> bool {
        let next = end.map(|end| end.saturating_add(GRACE));
        let previous = std::mem::replace(&mut self.armed_for, next);
        if next != previous {
            sys::set_timer(&self.timer, next).expect("the timer and the time are valid");
        }
        previous.is_some_and(|at| at <= now)
    }

    pub fn dismiss(self) {
        if kill_process(self.pid, Signal::KILL).is_ok() {
            while let Err(Errno::INTR) = waitpid(Some(self.pid), WaitOptions::empty()) {}
        }
    }
}

/// The guard's process: kills the cgroup in its working directory when the pidfd on its standard input is readable,
/// and freezes it when the timer on its standard output expires.
///
/// # Errors
/// When the cgroup no longer exists.
pub fn guard() -> io::Result<()> {
    let freezer = Freezer::find(&["."])?;
    let shim = io::stdin();
    let timer = io::stdout();
    // The shim may set the timer again between the poll and the read.
    rustix::io::ioctl_fionbio(&timer, true)?;
    loop {
        let mut events = [PollFd::new(&shim, PollFlags::IN), PollFd::new(&timer, PollFlags::IN)];
        match poll(&mut events, None) {
            Ok(_) if !events[0].revents().is_empty() => return freezer.kill(),
            Ok(_) if rustix::io::read(&timer, &mut [0; 8]).is_ok() => freezer.set(true)?,
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
