//! Shortens the first start of a container after a pause, on cgroup version 2.
//!
//! The kernel lets processes fork without a lock while none is moved between cgroups. The first move after a pause
//! waits about 8 ms, until every processor has seen the change; moves within about the same time after it do not wait
//! (`cgroup_threadgroup_rwsem`, and the mount option `favordynmods` of cgroups(7)). A container's first process is
//! moved 10 ms after the start request, which is enough time for a move without effect.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use super::cgroups::Cgroups;

/// Set while a thread runs the warm-up: simultaneous starts need only one.
#[derive(Debug, Default)]
pub struct Warmup(AtomicBool);

impl Warmup {
    /// Moves this process to the cgroup that it is already in. Blocks until the kernel is ready for more moves; returns
    /// at once while another thread does the same.
    pub fn run(&self, cgroups: &Cgroups) {
        if self.0.swap(true, Ordering::Acquire) {
            return;
        }
        // A failure only makes the start slower.
        if let Some(own) = own_dir(cgroups) {
            let _ = fs::write(own.join("cgroup.procs"), "0");
        }
        self.0.store(false, Ordering::Release);
    }
}

fn own_dir(cgroups: &Cgroups) -> Option<PathBuf> {
    cgroups.dir_of(&fs::read_to_string("/proc/self/cgroup").ok()?)
}
