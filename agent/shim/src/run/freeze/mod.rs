//! Pauses, bounded freezes and leases: the shim is the only writer of its container's freezer.
//!
//! Requests change the [`Reasons`], and [`Shim::enforce`] applies them after each turn of the poll loop. Nothing here
//! waits for the kernel: a client gets its answer in the turn in which the cgroup is found frozen.

mod enforcer;
mod freezer;
mod guard;
mod reasons;

use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use rustix::process::Pid;

use self::enforcer::Enforcer;
use self::guard::Guard;
pub use self::guard::guard;
use self::reasons::{Reasons, Target};
use super::requests::refused;
use super::{INIT, Shim};
use crate::clock::{boot_time, nanos};
use crate::protocol::{Answer, Done, Exec, Freeze, FrozenFor, FrozenSince, Kill, Leases, Pause};

#[derive(Default)]
pub struct Freezing {
    reasons: Reasons,
    /// Created at the first request, so that other containers have no timer.
    enforcer: Option<Enforcer>,
    guard: Option<Guard>,
    /// Unanswered requests by client.
    pending: BTreeMap<u32, Pending>,
}

enum Pending {
    Pause,
    Freeze,
    /// Starts after the thaw. Its helper process would freeze with copies of all descriptors of the shim.
    Exec(Box<Exec>),
}

impl Freezing {
    pub fn timer(&self) -> Option<BorrowedFd<'_>> {
        self.enforcer.as_ref().map(Enforcer::timer)
    }

    /// Whether the container may run now.
    pub fn may_run(&mut self) -> bool {
        self.reasons.advance(boot_time());
        self.reasons.target() == Target::Running
    }

    pub fn defer(&mut self, client: u32, exec: Exec) {
        self.pending.insert(client, Pending::Exec(Box::new(exec)));
    }

    pub fn client_left(&mut self, client: u32) {
        self.pending.remove(&client);
        if self.reasons.has_freeze(client) {
            self.reasons.advance(boot_time());
            self.reasons.thaw(client);
        }
    }

    /// Replaces the guard if it was killed. One that fails by itself would be restarted in a loop.
    pub fn reaped(&mut self, pid: Pid, code: i32) {
        if self.guard.take_if(|guard| guard.pid == pid).is_some() && code == 128 + libc::SIGKILL {
            // The next renewal tries again, and reports the error.
            let _ = self.update_guard();
        }
    }

    /// The signal that init gets for a request: without its lease a container must not run a handler.
    pub fn signal_for(&mut self, kill: &Kill) -> i32 {
        self.reasons.advance(boot_time());
        if kill.is_stop && self.reasons.is_expired() { libc::SIGKILL } else { kill.signal }
    }

    /// Lets a signal that was sent to init take effect, if it is meant to end the container. Others wait for the thaw.
    pub fn signalled(&mut self, signal: i32, is_stop: bool) {
        if signal == libc::SIGKILL {
            self.reasons.kill();
        } else if is_stop {
            self.reasons.stop();
        }
    }

    /// After the end of init. Other processes outlive it in a shared pid namespace, and would have no lease.
    pub fn end(&mut self) {
        let Self { reasons, enforcer, guard, .. } = std::mem::take(self);
        if let Some(enforcer) = enforcer
            && (reasons.is_leased() || reasons.target() != Target::Running)
        {
            // The daemon kills what is left before it removes the cgroup.
            let _ = enforcer.freezer.kill();
        }
        if let Some(guard) = guard {
            guard.dismiss();
        }
    }

    pub fn thaw(&mut self, client: u32) -> Answer {
        let is_frozen = self.enforcer.as_ref().is_some_and(|enforcer| enforcer.freezer.is_frozen());
        self.reasons.advance(boot_time());
        let has_lasted = self.reasons.thaw(client) && self.reasons.target() != Target::Killed;
        self.apply();
        match has_lasted && is_frozen {
            true => Answer::Done(Done {}),
            false => refused("the freeze has ended early: its time ran out, or the container was stopped"),
        }
    }

    pub fn frozen_for(&mut self, request: &FrozenSince) -> Answer {
        self.reasons.advance(boot_time());
        let time = self.reasons.frozen_for(Duration::from_nanos(request.since_nanos));
        Answer::FrozenFor(FrozenFor { nanos: nanos(time) })
    }

    /// Returns the state of the cgroup; `None` while it changes, and before the first request.
    fn apply(&mut self) -> Option<Target> {
        let enforcer = self.enforcer.as_mut()?;
        let now = boot_time();
        self.reasons.advance(now);
        if self.guard.as_mut().is_some_and(|guard| guard.watch(self.reasons.lease_end(), now)) {
            enforcer.forget_state();
        }
        let target = self.reasons.target();
        enforcer.enforce(target, now, self.reasons.next_deadline()).then_some(target)
    }

    fn update_guard(&mut self) -> Result<(), String> {
        if !self.reasons.is_leased() {
            if let Some(guard) = self.guard.take() {
                guard.dismiss();
            }
        } else if let (None, Some(enforcer)) = (&self.guard, &self.enforcer) {
            let guard = Guard::start(enforcer.freezer.dir());
            self.guard = Some(guard.map_err(|e| format!("starting the guard of the lease: {e}"))?);
            self.apply();
        }
        Ok(())
    }
}

impl Shim {
    pub(super) fn pause(&mut self, client: u32, pause: &Pause) -> Result<Option<Answer>, String> {
        self.prepare_freezing()?.forget_state();
        self.freezing.reasons.set_paused(pause.is_paused);
        if pause.is_paused {
            self.freezing.pending.insert(client, Pending::Pause);
            return Ok(None);
        }
        self.freezing.apply();
        Ok(Some(Answer::Done(Done {})))
    }

    pub(super) fn freeze(&mut self, client: u32, freeze: &Freeze) -> Result<(), String> {
        self.prepare_freezing()?;
        self.freezing.reasons.freeze(client, Duration::from_nanos(freeze.at_most_nanos));
        self.freezing.pending.insert(client, Pending::Freeze);
        Ok(())
    }

    pub(super) fn set_leases(&mut self, leases: Leases) -> Result<(), String> {
        // The guard may have frozen the container a moment after the last renewal.
        self.prepare_freezing()?.forget_state();
        let ends = leases.until_nanos.into_iter().map(|(volume, until)| (volume, Duration::from_nanos(until)));
        self.freezing.reasons.set_leases(ends.collect());
        self.freezing.apply();
        self.freezing.update_guard()
    }

    /// Applies the reasons, and answers the requests that waited for the result.
    pub(super) fn enforce(&mut self) {
        let reached = self.freezing.apply();
        for (id, pending) in std::mem::take(&mut self.freezing.pending) {
            let reasons = &self.freezing.reasons;
            let answer = match (pending, reached) {
                (_, Some(Target::Killed)) => refused("the container is being killed"),
                (Pending::Freeze, _) if !reasons.has_freeze(id) => refused("the container did not freeze in time"),
                (Pending::Pause, _) if !reasons.is_paused() => refused("the container was unpaused"),
                (Pending::Freeze | Pending::Pause, Some(Target::Frozen)) => Answer::Done(Done {}),
                (Pending::Exec(exec), Some(Target::Running)) => match self.exec(id, &exec) {
                    Ok(()) => continue,
                    Err(text) => refused(&text),
                },
                (pending, None | Some(Target::Running | Target::Frozen)) => {
                    self.freezing.pending.insert(id, pending);
                    continue;
                }
            };
            if let Some(client) = self.clients.get_mut(&id) {
                client.answer(answer);
            }
        }
    }

    fn prepare_freezing(&mut self) -> Result<&mut Enforcer, String> {
        if !self.processes.contains_key(&INIT) {
            return Err(self.create_error.clone().unwrap_or_else(|| "the container has ended".to_owned()));
        }
        self.freezing.reasons.advance(boot_time());
        let enforcer = self.freezing.enforcer.take().map_or_else(|| Enforcer::new(&self.params.cgroups), Ok);
        Ok(self.freezing.enforcer.insert(enforcer.map_err(|e| e.to_string())?))
    }
}
