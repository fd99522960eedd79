//! Brings the cgroup to the state that the reasons ask for, and sets the timer for the next change.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use super::freezer::Freezer;
use super::reasons::Target;
use crate::sys;

/// Most cgroups freeze within this time. The interval between looks doubles from here.
const FIRST_INTERVAL: Duration = Duration::from_micros(250);
/// The longest interval: a process may wait for a disk, and the others stand still meanwhile.
const LAST_INTERVAL: Duration = Duration::from_millis(8);

pub struct Enforcer {
    pub freezer: Freezer,
    timer: OwnedFd,
    armed_for: Option<Duration>,
    /// The state of the cgroup; `None` during a change.
    reached: Option<Target>,
    interval: Duration,
}

impl Enforcer {
    pub fn new(cgroups: &[String]) -> io::Result<Self> {
        let freezer = Freezer::find(cgroups)?;
        let timer = sys::boot_timer()?;
        Ok(Self { freezer, timer, armed_for: None, reached: Some(Target::Running), interval: FIRST_INTERVAL })
    }

    /// Readable when [`Self::enforce`] is due.
    pub fn timer(&self) -> BorrowedFd<'_> {
        self.timer.as_fd()
    }

    /// Makes the next [`Self::enforce`] write the state, which another process may have changed.
    pub fn forget_state(&mut self) {
        self.reached = None;
    }

    /// Returns whether the cgroup has reached the target. Until then the timer has it tried again.
    pub fn enforce(&mut self, target: Target, now: Duration, deadline: Option<Duration>) -> bool {
        if self.reached != Some(target) {
            let is_reached = match target {
                Target::Running => self.freezer.set(false).is_ok(),
                // Version 1 may get stuck while freezing; writing again helps.
                Target::Frozen => self.freezer.set(true).is_ok() && self.freezer.is_frozen(),
                Target::Killed => self.freezer.kill().is_ok(),
            };
            self.reached = is_reached.then_some(target);
        }
        let retry = self.reached.is_none().then(|| now + self.interval);
        self.interval = if retry.is_some() { (self.interval * 2).min(LAST_INTERVAL) } else { FIRST_INTERVAL };
        let next = retry.into_iter().chain(deadline).min();
        // Setting the timer also clears its readiness.
        if next != self.armed_for {
            sys::set_timer(&self.timer, next).expect("the timer and the time are valid");
            self.armed_for = next;
        }
        self.reached.is_some()
    }
}
