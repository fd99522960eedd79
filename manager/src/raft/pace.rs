//! The times of heartbeats and elections, which adapt to the delays that this member has seen. Pure.
//!
//! openraft's own times are fixed when it starts. Here they are only the lower bound: `timers` starts heartbeats and
//! elections, and a member refuses pre-votes for as long as it would not campaign itself. No time here is needed for
//! safety.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The unit of Docker's `HeartbeatTick` and `ElectionTick`.
const TICK: Duration = Duration::from_millis(100);
/// The setting cannot be changed without a leader, so it must not prevent one.
const MAX_ELECTION_TICKS: u32 = 600;
/// openraft's lease: the shortest patience. A leader accepts writes only if a majority has answered a call that it made
/// within this time, so this also bounds the round trip between managers.
pub(super) const LEASE: Duration = Duration::from_secs(1);
/// A longer gap is an outage, and says nothing about the next delay.
const LONGEST_DELAY: Duration = Duration::from_secs(4);
/// How long a delay counts.
const MEMORY: Duration = Duration::from_secs(120);
/// Bounds of the time for the votes of one election.
const BALLOT: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(30));

/// The operator's settings, in ticks of 100 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticks {
    /// Between two heartbeats of a leader. At most 5 take effect.
    pub heartbeat: u32,
    /// The least silence of a leader before an election. From 10 to 600 take effect.
    pub election: u32,
}

impl Default for Ticks {
    fn default() -> Self {
        Self { heartbeat: 1, election: 10 }
    }
}

#[derive(Debug)]
pub(super) struct Pace {
    pub ticks: Ticks,
    /// Delays that ended well, and when. Only those that no later one exceeds, so the first is the longest.
    delays: VecDeque<(Instant, Duration)>,
    /// The term of the leader that called last, and when.
    last_call: Option<(u64, Instant)>,
    /// When a leader last called or a vote was stored.
    calm_since: Instant,
    /// How long this member waits from then.
    calm_for: Duration,
    /// Votes that were stored since a leader last called.
    ballots: u32,
    is_storing_vote: bool,
}

/// Clones share one pace.
#[derive(Debug, Clone)]
pub(super) struct SharedPace(Arc<Mutex<Pace>>);

impl SharedPace {
    pub fn new(now: Instant) -> Self {
        Self(Arc::new(Mutex::new(Pace::new(now))))
    }

    pub fn lock(&self) -> MutexGuard<'_, Pace> {
        self.0.lock()
    }
}

impl Pace {
    fn new(now: Instant) -> Self {
        Self {
            ticks: Default::default(),
            delays: Default::default(),
            last_call: None,
            calm_since: now,
            calm_for: LEASE,
            ballots: 0,
            is_storing_vote: false,
        }
    }

    pub fn heartbeat(&self) -> Duration {
        (TICK * self.ticks.heartbeat).clamp(TICK, LEASE / 2)
    }

    /// How long a leader, or its majority, may be silent.
    pub fn patience(&self, now: Instant) -> Duration {
        (TICK * self.ticks.election.min(MAX_ELECTION_TICKS))
            .max(LEASE)
            .max(3 * self.heartbeat())
            .max(self.heartbeat() + 2 * self.slowest(now))
    }

    /// How long the votes of an election may take, if this member's took `flush`. It doubles with each one that elects
    /// nobody, since the others' disks may be slower. The pauses of a former leader say nothing about it.
    fn ballot(&self, flush: Duration) -> Duration {
        let (least, most) = BALLOT;
        (least.max(2 * flush.min(LONGEST_DELAY)) * (1 << self.ballots.min(8))).min(most)
    }

    /// The pause between two rounds of pre-votes, which disturb nobody.
    pub fn retry(&self) -> Duration {
        BALLOT.0
    }

    /// Until when this member neither campaigns nor helps another one to. `luck`, from 0 to 1, adds to the time, so
    /// that members do not campaign together: little to the silence of a leader, which users wait for, and much after a
    /// split vote.
    pub fn calm_until(&self, now: Instant, luck: f64) -> Instant {
        let (since, time) = if self.is_storing_vote { (now, self.retry()) } else { (self.calm_since, self.calm_for) };
        since + time.mul_f64(1.0 + if self.ballots == 0 { 0.3 * luck } else { luck })
    }

    /// When the leader of `term` called last.
    pub fn last_call(&self, term: u64) -> Option<Instant> {
        self.last_call.filter(|(called, _)| *called == term).map(|(_, at)| at)
    }

    /// The leader of `term` has called. Returns whether this member had none until now.
    pub fn called(&mut self, term: u64, now: Instant) -> bool {
        if self.last_call.is_some_and(|(later, _)| later > term) {
            return false;
        }
        let gap = self.last_call(term).map(|at| now - at);
        let is_news = gap.is_none_or(|gap| gap >= self.calm_for.min(self.patience(now)));
        if let Some(gap) = gap {
            self.survived(gap, now);
        }
        self.calm_for = self.patience(now);
        self.calm_since = now;
        self.last_call = Some((term, now));
        self.ballots = 0;
        is_news
    }

    /// A leader, a majority or this process was silent for `gap`, and then continued.
    pub fn survived(&mut self, gap: Duration, now: Instant) {
        if let Some(delay) = gap.checked_sub(self.heartbeat()).filter(|delay| *delay <= LONGEST_DELAY) {
            self.record(delay, now);
        }
    }

    pub fn vote_begun(&mut self) {
        self.is_storing_vote = true;
    }

    /// `has_won`: the vote is that of an established leader.
    pub fn vote_stored(&mut self, has_won: bool, took: Duration, now: Instant) {
        self.is_storing_vote = false;
        self.record(took.min(LONGEST_DELAY), now);
        self.calm_for = if has_won { self.patience(now) } else { self.ballot(took) };
        self.calm_since = now;
        self.ballots = if has_won { 0 } else { self.ballots.saturating_add(1) };
    }

    fn record(&mut self, delay: Duration, now: Instant) {
        self.delays.retain(|(at, earlier)| *earlier > delay && now - *at < MEMORY);
        self.delays.push_back((now, delay));
    }

    fn slowest(&self, now: Instant) -> Duration {
        self.delays.iter().find(|(at, _)| now - *at < MEMORY).map_or(Duration::ZERO, |(_, delay)| *delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_leader_that_returns_from_a_pause_gets_more_time_for_two_minutes() {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        let news = [0, 100, 1200].map(|at| pace.called(5, start + ms(at)));
        assert_eq!(news, [true, false, true]);
        assert_eq!(pace.calm_until(start, 0.0), start + ms(1200 + 2100));
        assert_eq!([121_000, 122_000].map(|at| pace.patience(start + ms(at))), [ms(2100), LEASE]);
    }

    #[test]
    fn an_outage_or_another_leader_is_no_delay() {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        for (term, at) in [(5, 0), (5, 10_000), (6, 13_000), (5, 14_000)] {
            pace.called(term, start + ms(at));
        }
        assert_eq!(pace.calm_until(start, 0.0), start + ms(13_000) + LEASE);
    }

    #[test]
    fn an_election_gets_two_flushes_and_twice_the_time_of_the_one_before() {
        let now = Instant::now();
        let mut pace = Pace::new(now);
        let mut vote = |has_won| {
            pace.vote_begun();
            assert!(pace.calm_until(now + ms(60_000), 0.0) > now + ms(60_000), "its own flush is no silence");
            pace.vote_stored(has_won, ms(2000), now);
            (pace.calm_until(now, 0.0) - now).as_millis()
        };
        assert_eq!([false, false, false, false, true, false].map(&mut vote), [4000, 8000, 16_000, 30_000, 4100, 4000]);
    }

    #[test]
    fn the_operators_ticks_count_within_their_bounds() {
        let now = Instant::now();
        let times = |heartbeat, election| {
            let pace = Pace { ticks: Ticks { heartbeat, election }, ..Pace::new(now) };
            (pace.heartbeat().as_millis(), pace.patience(now).as_millis())
        };
        assert_eq!([times(1, 10), times(2, 50), times(1, 3)], [(100, 1000), (200, 5000), (100, 1000)]);
        assert_eq!(times(u32::MAX, 10), (500, 1500));
        assert_eq!(times(1, u32::MAX), (100, 60_000));
    }

    #[test]
    fn a_split_vote_is_repeated_soon_although_the_last_leader_had_paused() {
        let now = Instant::now();
        let mut pace = Pace::new(now);
        pace.survived(ms(4000), now);
        pace.vote_stored(false, ms(5), now);
        assert_eq!(pace.calm_until(now, 0.0) - now, ms(300));
    }
}
