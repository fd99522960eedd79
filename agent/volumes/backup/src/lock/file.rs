//! The content of a lock, and when it is stale (restic's `doc/design.rst`, "Locks").

use jiff::{SignedDuration, Timestamp};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::error::printable;

/// restic's limit. It renews a lock every 5 minutes.
pub const STALE: SignedDuration = SignedDuration::from_mins(30);
/// For our own locks: the last retry of a scheduled backup comes later than this.
const OURS_STALE: SignedDuration = SignedDuration::from_mins(10);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockFile {
    time: Timestamp,
    pub exclusive: bool,
    hostname: String,
    username: String,
    pid: u32,
    /// Only in our locks: where `pid` has its meaning. Empty if that is unknown.
    skep_namespace: Option<String>,
}

impl LockFile {
    pub fn new(exclusive: bool, time: Timestamp) -> Self {
        // With its own host's name in a lock, `restic unlock` tests the process by sending it SIGHUP.
        let hostname = format!("{} (skep)", rustix::system::uname().nodename().to_string_lossy());
        let skep_namespace = Some(namespace().unwrap_or_default());
        Self { time, exclusive, hostname, username: "skep".into(), pid: std::process::id(), skep_namespace }
    }

    /// Stands for a file that cannot be decoded.
    pub fn unknown() -> Self {
        Self { exclusive: true, ..Self::default() }
    }

    pub fn is_by_skep(&self) -> bool {
        self.skep_namespace.is_some()
    }

    /// Whether it is a lock of ours that is stale before [`STALE`]. `age` is by the store's clock, if that is known.
    pub fn is_abandoned(&self, age: Option<SignedDuration>) -> bool {
        let has_ended = || {
            let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
            self.skep_namespace == namespace() && pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
        };
        self.is_by_skep() && (age.is_some_and(|age| age > OURS_STALE) || has_ended())
    }

    pub fn holder(&self) -> String {
        if self.pid == 0 {
            return "an unknown program".into();
        }
        format!("process {} on {}", self.pid, printable(&self.hostname))
    }
}

/// This boot and this namespace of processes. A host's name is not unique.
fn namespace() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{} {}", boot.trim(), std::fs::read_link("/proc/self/ns/pid").ok()?.display()))
}
