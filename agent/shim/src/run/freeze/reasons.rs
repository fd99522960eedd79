//! Why a container is frozen. Pure: times are readings of `CLOCK_BOOTTIME` that the caller passes in.
//!
//! | reason | begins | ends |
//! |---|---|---|
//! | pause | on request | on request |
//! | freeze, one for each client | on request | on request, when the client leaves, at its deadline, at a stop |
//! | expired lease | at the earliest end of the leases | with a later end, or when that lease is no longer needed |
//!
//! The container runs while there is no reason. After SIGKILL any reason means that all its processes are killed.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

/// Past spans that are remembered. A probe overlaps with only a few.
const MAX_SPANS: usize = 8;

/// The state that the cgroup must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Running,
    Frozen,
    /// Its processes end without running again.
    Killed,
}

#[derive(Debug, Default)]
pub struct Reasons {
    now: Duration,
    is_paused: bool,
    /// Deadlines by client.
    freezes: BTreeMap<u32, Duration>,
    /// Ends by volume.
    leases: BTreeMap<String, Duration>,
    is_killed: bool,
    /// Since when a freeze or an expired lease applies.
    frozen_since: Option<Duration>,
    /// Earlier such spans, oldest first.
    spans: VecDeque<Range<Duration>>,
}

impl Reasons {
    pub fn target(&self) -> Target {
        match (self.is_paused || self.frozen_since.is_some(), self.is_killed) {
            (false, _) => Target::Running,
            (true, false) => Target::Frozen,
            (true, true) => Target::Killed,
        }
    }

    /// When [`Self::advance`] may change the target next.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.freezes.values().chain(self.leases.values()).copied().filter(|at| *at > self.now).min()
    }

    pub fn advance(&mut self, now: Duration) {
        self.now = now;
        self.freezes.retain(|_, deadline| *deadline > now);
        self.record();
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub fn freeze(&mut self, client: u32, at_most: Duration) {
        self.freezes.insert(client, self.now.saturating_add(at_most));
        self.advance(self.now);
    }

    pub fn has_freeze(&self, client: u32) -> bool {
        self.freezes.contains_key(&client)
    }

    /// Ends a client's freeze; `false` if it had ended before.
    pub fn thaw(&mut self, client: u32) -> bool {
        let has_lasted = self.freezes.remove(&client).is_some();
        self.record();
        has_lasted
    }

    /// Replaces the set of leases. None is shortened, because a restarted daemon does not know their ends.
    pub fn set_leases(&mut self, mut leases: BTreeMap<String, Duration>) {
        for (volume, until) in &mut leases {
            *until = self.leases.get(volume).map_or(*until, |known| *known.max(until));
        }
        self.leases = leases;
        self.record();
    }

    pub fn is_leased(&self) -> bool {
        !self.leases.is_empty()
    }

    /// The earliest end of a lease, unless it has passed or the container is being killed.
    pub fn lease_end(&self) -> Option<Duration> {
        self.leases.values().copied().min().filter(|until| *until > self.now && !self.is_killed)
    }

    pub fn is_expired(&self) -> bool {
        self.leases.values().any(|until| *until <= self.now)
    }

    /// The container got its stop signal, which it must be able to handle.
    pub fn stop(&mut self) {
        self.freezes.clear();
        self.record();
    }

    /// The container's init got SIGKILL.
    pub fn kill(&mut self) {
        self.is_killed = true;
    }

    /// For how long after `since` a freeze or an expired lease applied.
    pub fn frozen_for(&self, since: Duration) -> Duration {
        let spans = self.spans.iter().cloned().chain(self.frozen_since.map(|from| from..self.now));
        spans.map(|span| span.end.saturating_sub(span.start.max(since))).sum()
    }

    fn record(&mut self) {
        if !self.freezes.is_empty() || self.is_expired() {
            self.frozen_since.get_or_insert(self.now);
        } else if let Some(from) = self.frozen_since.take() {
            if self.spans.len() == MAX_SPANS {
                self.spans.pop_front();
            }
            self.spans.push_back(from..self.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn lease(reasons: &mut Reasons, ends: &[(&str, u64)]) {
        reasons.set_leases(ends.iter().map(|(volume, until)| ((*volume).to_owned(), s(*until))).collect());
    }

    fn at(reasons: &mut Reasons, now: u64) -> (Target, Option<Duration>) {
        reasons.advance(s(now));
        (reasons.target(), reasons.next_deadline())
    }

    #[test]
    fn overlapping_freezes_end_separately() {
        let mut reasons = Reasons::default();
        reasons.freeze(1, s(5));
        reasons.freeze(2, s(9));
        assert_eq!(at(&mut reasons, 4), (Target::Frozen, Some(s(5))));
        assert_eq!(at(&mut reasons, 5), (Target::Frozen, Some(s(9))));
        assert_eq!((reasons.thaw(1), reasons.thaw(2)), (false, true));
        assert_eq!(at(&mut reasons, 6), (Target::Running, None));
    }

    #[test]
    fn a_pause_is_independent_of_the_other_reasons() {
        let mut reasons = Reasons::default();
        reasons.set_paused(true);
        reasons.freeze(1, s(5));
        assert_eq!(at(&mut reasons, 5), (Target::Frozen, None));
        reasons.freeze(1, s(5));
        reasons.set_paused(false);
        lease(&mut reasons, &[("a", 7)]);
        assert_eq!(at(&mut reasons, 6), (Target::Frozen, Some(s(7))));
        assert_eq!(at(&mut reasons, 10), (Target::Frozen, None));
    }

    #[test]
    fn the_earliest_lease_counts_and_none_is_shortened() {
        let mut reasons = Reasons::default();
        lease(&mut reasons, &[("a", 20)]);
        lease(&mut reasons, &[("a", 0), ("b", 10)]);
        assert_eq!(at(&mut reasons, 9), (Target::Running, Some(s(10))));
        assert_eq!(at(&mut reasons, 10).0, Target::Frozen);
        lease(&mut reasons, &[("a", 0), ("b", 30)]);
        assert_eq!(at(&mut reasons, 11), (Target::Running, Some(s(20))));
        assert_eq!(at(&mut reasons, 20).0, Target::Frozen);
        lease(&mut reasons, &[]);
        assert_eq!(at(&mut reasons, 40), (Target::Running, None));
    }

    #[test]
    fn a_stop_ends_freezes_but_not_an_expired_lease() {
        let mut reasons = Reasons::default();
        reasons.freeze(1, s(5));
        reasons.stop();
        assert_eq!((reasons.target(), reasons.thaw(1)), (Target::Running, false));
        lease(&mut reasons, &[("a", 0)]);
        reasons.stop();
        assert_eq!(reasons.target(), Target::Frozen);
    }

    #[test]
    fn a_killed_container_is_not_left_frozen() {
        let mut reasons = Reasons::default();
        lease(&mut reasons, &[("a", 5)]);
        reasons.kill();
        assert_eq!((at(&mut reasons, 4).0, at(&mut reasons, 5).0), (Target::Running, Target::Killed));
    }

    #[test]
    fn frozen_time_is_summed_from_a_given_moment() {
        let mut reasons = Reasons::default();
        reasons.freeze(1, s(4));
        lease(&mut reasons, &[("a", 10)]);
        for now in [4, 10, 13] {
            reasons.advance(s(now));
        }
        assert_eq!([0, 2, 6, 12].map(|since| reasons.frozen_for(s(since))), [7, 5, 3, 1].map(s));
    }
}
