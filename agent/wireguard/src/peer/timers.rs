//! The timers of a peer (paper, section 6; the events are those in the documentation of the Linux implementation).

use std::time::Duration;

use super::{Core, Env, Outbox};
use crate::noise::session::Session;

/// All keys are erased after this many session lifetimes without a new handshake (paper, section 6.3).
const WIPE_AFTER: u32 = 3;
/// The interval and the number of repeated initiations after a takeover: the previous process may still read the socket
/// and thus remove a response. A responder accepts one initiation every 20 ms.
const FAST_RETRY_INTERVAL: Duration = Duration::from_millis(250);
pub const FAST_RETRIES: u8 = 8;

impl Core {
    /// When [`Core::tick`] has to be called next.
    pub fn next_due(&self) -> Option<Duration> {
        let due = &self.due;
        let sessions = [&self.current, &self.next].into_iter().flatten().chain(&self.previous);
        let ends = sessions.map(|session| session.made_at + self.settings.timers.reject_after);
        // `give_up` needs no event of its own: it is checked when the next attempt is due.
        let events = [due.attempt, due.keepalive, due.silence, due.persistent, due.wipe];
        ends.chain(events.into_iter().flatten()).min()
    }

    /// Handles all events that are due.
    pub fn tick(&mut self, env: &mut Env<'_>, out: &mut Outbox) {
        let now = env.now;
        let is_due = |at: Option<Duration>| at.is_some_and(|at| at <= now);
        if is_due(self.due.wipe) {
            self.due.wipe = None;
            self.current = None;
            self.next = None;
            self.previous.clear();
            self.cookie = None;
            self.outstanding = None;
        }
        let is_over = |session: &Session| now.saturating_sub(session.made_at) >= self.settings.timers.reject_after;
        self.previous.retain(|session| !is_over(session));
        for session in [&mut self.current, &mut self.next] {
            session.take_if(|session| is_over(session));
        }
        if is_due(self.due.attempt) {
            if is_due(self.due.give_up) {
                self.give_up(now);
            } else {
                self.send_initiation(env, out);
            }
        }
        if is_due(self.due.silence) {
            self.due.silence = None;
            self.ensure_handshake(env, out);
        }
        if is_due(self.due.keepalive) {
            self.due.keepalive = None;
            let again = std::mem::take(&mut self.due.keepalive_again);
            self.send_keepalive(env, out);
            if again {
                self.due.keepalive = Some(now + self.settings.timers.keepalive);
            }
        }
        if is_due(self.due.persistent) {
            self.due.persistent = self.persistent.map(|every| now + every);
            self.send_keepalive(env, out);
        }
    }

    fn give_up(&mut self, now: Duration) {
        self.due.attempt = None;
        self.due.give_up = None;
        self.outstanding = None;
        self.queue.clear();
        if self.due.wipe.is_none() {
            self.due.wipe = Some(now + self.settings.timers.reject_after * WIPE_AFTER);
        }
    }

    /// Changes the interval of persistent keepalives. The first one with a new interval is sent immediately.
    pub fn set_persistent(&mut self, every: Option<Duration>, now: Duration) {
        if self.persistent != every {
            self.persistent = every;
            self.due.persistent = every.map(|_| now);
        }
    }

    /// An authentic message was sent. `data`: it was not empty.
    pub(super) fn note_sent(&mut self, data: bool, now: Duration) {
        self.due.keepalive = None;
        self.due.keepalive_again = false;
        if data && self.due.silence.is_none() {
            let timers = &self.settings.timers;
            self.due.silence = Some(now + timers.keepalive + timers.rekey_timeout);
        }
        self.delay_persistent(now);
    }

    /// An authentic message was received. `data`: it was not empty.
    pub(super) fn note_received(&mut self, data: bool, now: Duration) {
        self.due.silence = None;
        if data {
            match self.due.keepalive {
                None => self.due.keepalive = Some(now + self.settings.timers.keepalive),
                Some(_) => self.due.keepalive_again = true,
            }
        }
    }

    /// A message was sent. Unlike in Linux, a received one does not count: some routers renew a mapping only for
    /// outgoing packets (RFC 4787, section 4.3).
    pub(super) fn delay_persistent(&mut self, now: Duration) {
        self.due.persistent = self.persistent.map(|every| now + every);
    }

    /// A handshake is complete, and its session is the current one.
    pub(super) fn handshake_done(&mut self, now: Duration) {
        self.due.attempt = None;
        self.due.give_up = None;
        self.fast_retries = 0;
        self.latest_handshake = Some(now);
    }

    /// New keys were created.
    pub(super) fn note_keys(&mut self, now: Duration) {
        self.due.wipe = Some(now + self.settings.timers.reject_after * WIPE_AFTER);
    }

    /// When an initiation that is sent now has to be repeated.
    pub(super) fn next_attempt(&mut self, env: &mut Env<'_>) -> Duration {
        let timers = &self.settings.timers;
        if self.fast_retries > 0 {
            self.fast_retries -= 1;
            return env.now + FAST_RETRY_INTERVAL.min(timers.rekey_timeout);
        }
        let mut random = [0; 4];
        env.entropy.fill(&mut random);
        env.now
            + timers.rekey_timeout
            + timers.rekey_jitter.mul_f64(f64::from(u32::from_le_bytes(random)) / 2f64.powi(32))
    }
}
