//! A second process that kills a leased container when its shim dies, because then nothing would enforce the lease.
//!
//! The parent-death signal is not enough: the kernel clears it when the container changes its user. The guard waits on
//! a pidfd and not on a pipe, which a frozen child of the shim could keep open.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, getpid, kill_process, pidfd_open, waitpid};

use super::freezer::Freezer;

/// A child of the shim that has not been reaped. It outlives this value, so that a panic of the shim triggers it, too.
pub struct Guard {
    pub pid: Pid,
}

impl Guard {
    pub fn start(cgroup: &Path) -> io::Result<Self> {
        let shim = pidfd_open(getpid(), PidfdFlags::empty())?;
        let mut command = Command::new("/proc/self/exe");
        // As its working directory, because the path may belong to the container's next run when the guard acts.
        command.arg("guard").current_dir(cgroup).env_clear().stdin(shim).stdout(Stdio::null());
        Ok(Self { pid: Pid::from_child(&command.spawn()?) })
    }

    pub fn dismiss(self) {
        if kill_process(self.pid, Signal::KILL).is_ok() {
            while let Err(Errno::INTR) = waitpid(Some(self.pid), WaitOptions::empty()) {}
        }
    }
}

/// The guard's process: kills the cgroup in its working directory when the pidfd on its standard input is readable.
///
/// # Errors
/// When the cgroup no longer exists.
pub fn guard() -> io::Result<()> {
    let freezer = Freezer::find(&["."])?;
    let shim = io::stdin();
    loop {
        match poll(&mut [PollFd::new(&shim, PollFlags::IN)], None) {
            Ok(_) => return freezer.kill(),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
