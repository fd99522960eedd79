//! The processes that a lab starts, and finds again in later commands.

use std::process::Child;

use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

/// Identifies a process. A pid alone may have been reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: i32,
    /// Start time in clock ticks since boot (proc(5), stat field 22).
    pub started: u64,
}

impl ProcessId {
    /// `None` when the child has ended.
    pub fn of(child: &Child) -> Option<Self> {
        let pid = i32::try_from(child.id()).ok()?;
        Some(Self { pid, started: start_time(pid)? })
    }

    /// A zombie, or another process with the same pid, does not count.
    pub fn is_running(self) -> bool {
        start_time(self.pid) == Some(self.started)
    }

    /// Sends SIGKILL, unless the process has ended.
    pub fn kill(self) -> std::io::Result<()> {
        match Pid::from_raw(self.pid) {
            Some(pid) if self.is_running() => Ok(rustix::process::kill_process(pid, Signal::KILL)?),
            _ => Ok(()),
        }
    }
}

/// Start time of a process (proc(5), `stat`, field 22); `None` for a zombie.
fn start_time(pid: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    if matches!(fields.next()?, "Z" | "X") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}
