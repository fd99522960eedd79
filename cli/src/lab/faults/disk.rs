//! Delays the flushes of a node's processes.
//!
//! A seccomp filter reports each flush to a supervisor, which lets it continue after the node's delay
//! (seccomp_unotify(2)). Other system calls are not stopped, as they would be by ptrace. A filter cannot be added to a
//! running process, so a lab chooses it at `up`.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use rustix::event::{PollFd, PollFlags};

use super::Fault;
use crate::lab::state::LabState;
use crate::lab::sys;

/// Subjects the calling thread, and every process that it starts, to the node's disk.
pub fn attach(dir: &Path, node: &str) -> anyhow::Result<()> {
    let (sender, receiver) = std::sync::mpsc::sync_channel::<OwnedFd>(1);
    std::thread::scope(|scope| {
        // This thread is older than the filter. A supervisor that inherited the filter would never see it unused.
        let starter =
            scope.spawn(move || super::spawn(dir, ["disk-supervisor", node], receiver.recv()?.into(), Stdio::null()));
        let listener = sys::intercept_flushes().context("intercepting flushes, which needs seccomp and Linux 5.19");
        let sent = listener.and_then(move |listener| Ok(sender.send(listener)?));
        sent.and(starter.join().expect("the thread does not panic")).map(drop)
    })
}

/// Serves the listener that is this process's standard input, until no process has its filter.
pub fn supervise(dir: &Path, node: &str) -> anyhow::Result<()> {
    let stdin = std::io::stdin();
    let listener = stdin.as_fd();
    std::thread::scope(|scope| {
        loop {
            let mut polled = [PollFd::new(&listener, PollFlags::IN)];
            rustix::io::retry_on_intr(|| rustix::event::poll(&mut polled, None))?;
            if polled[0].revents().contains(PollFlags::HUP) {
                return Ok(());
            }
            let Some(flush) = sys::receive_flush(listener)? else { continue };
            let delay = delay(dir, node);
            scope.spawn(move || {
                std::thread::sleep(delay);
                sys::continue_flush(listener, flush);
            });
        }
    })
}

/// Zero when `lab.json` cannot be read: without a supervisor, every flush would fail.
fn delay(dir: &Path, node: &str) -> Duration {
    let Ok(state) = LabState::load(dir) else { return Duration::ZERO };
    state.faults.of(node).map(|fault| if let Fault::SlowDisk(time) = fault { time } else { Duration::ZERO }).sum()
}
