//! Notices when a cgroup runs out of memory (kernel documentation: `cgroup-v1/memory`, "OOM Control"; `cgroup-v2`,
//! `memory.events`).

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::event::{EventfdFlags, eventfd};
use tokio::io::unix::AsyncFd;

pub struct OomNotices {
    notices: AsyncFd<OwnedFd>,
    file: PathBuf,
}

impl OomNotices {
    /// Subscribes to the cgroup that has `file`, the [`oom_file`](super::cgroups::Cgroups::oom_file) of its version.
    ///
    /// # Errors
    /// When the cgroup does not exist, or has no memory controller.
    pub fn open(file: &Path, version: u8) -> io::Result<Self> {
        let mut notices = OwnedFd::from(File::open(file)?);
        if version == 1 {
            let counter = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
            let request = format!("{} {}", counter.as_raw_fd(), notices.as_raw_fd());
            fs::write(file.with_file_name("cgroup.event_control"), request)?;
            notices = counter;
        }
        Ok(Self { notices: super::sys::watch_readable(notices)?, file: file.to_owned() })
    }

    /// Waits for a notice: on version 1 when memory has run out, before any kill; on version 2 at first, and after each
    /// change of the file. `false`: the cgroup was removed, which the kernel announces in the same way.
    pub async fn next(&self) -> bool {
        // Nothing is read: the registration is edge-triggered, and each notice is an edge.
        self.notices.readable().await.map(|mut ready| ready.clear_ready()).is_ok() && self.file.exists()
    }
}

/// The number of processes that the kernel has killed, from the same file.
pub fn kills(file: &Path) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or_default()
}
