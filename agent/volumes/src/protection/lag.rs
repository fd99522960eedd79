//! Measures how old a standby's copy gets.

use std::collections::VecDeque;
use std::time::Duration;

use skep_proto::model::standby::Lag;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::workers::Report;

/// A bound that is only one step too high stays this long, so that a copy near a step does not report every round.
const HOLD: Duration = Duration::from_secs(300);
const DAY: Duration = Duration::from_hours(24);

/// `copies` has the moment at which the latest complete round was requested.
pub async fn report(report: &Report, interval: Duration, mut copies: watch::Receiver<Option<Instant>>) -> ! {
    let mut meter = Meter::default();
    loop {
        let copy = *copies.borrow_and_update();
        let due = async {
            let Some(copy) = copy else { return std::future::pending().await };
            let lag = meter.read(copy, interval, Instant::now());
            report.set_lag(lag);
            sleep_until(copy + lag.bound.saturating_sub(Lag::AHEAD)).await;
        };
        tokio::select! {
            biased;
            Ok(()) = copies.changed() => {}
            () = due => {}
        }
    }
}

#[derive(Default)]
struct Meter {
    /// With the last time at which it was needed.
    bound: Option<(Duration, Instant)>,
    /// The bounds of the last day that no later one has reached, each with its last time.
    peaks: VecDeque<(Duration, Instant)>,
}

impl Meter {
    fn read(&mut self, copy: Instant, interval: Duration, now: Instant) -> Lag {
        let needed = Lag::step(now.duration_since(copy).max(interval) + Lag::AHEAD);
        let is_held = |(bound, at): &(Duration, Instant)| *bound == Lag::step(needed) && now < *at + HOLD;
        let (bound, _) = *self.bound.insert(self.bound.filter(is_held).unwrap_or((needed, now)));
        self.peaks.retain(|(peak, at)| *peak > bound && now < *at + DAY);
        self.peaks.push_back((bound, now));
        Lag { bound, worst: self.peaks[0].0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_stays_above_the_age_and_the_worst_is_remembered_for_a_day() {
        let mut meter = Meter::default();
        let start = Instant::now();
        let seconds = Duration::from_secs;
        let mut read = |copy, now| {
            let lag = meter.read(start + seconds(copy), seconds(10), start + seconds(now));
            (lag.bound.as_secs(), lag.worst.as_secs())
        };
        assert_eq!([read(0, 1), read(10, 11)], [(15, 15); 2]);
        assert_eq!([read(10, 23), read(20, 24)], [(20, 20); 2], "one slow round");
        assert_eq!(read(330, 331), (15, 20));
        assert_eq!(read(330, 411), (90, 90), "81 s without a round");
        assert_eq!(read(412, 413), (15, 90));
        assert_eq!(read(86_900, 86_901), (15, 15));
    }

    #[test]
    fn the_rounding_never_makes_a_copy_too_old() {
        let seconds = Duration::from_secs;
        let lag = |bound| Lag { bound, worst: bound };
        assert!(!lag(Lag::step(seconds(200))).exceeds(seconds(250)));
        assert!(!lag(Lag::step(seconds(299))).exceeds(seconds(300)));
        assert!(lag(Lag::step(seconds(300))).exceeds(seconds(300)));
    }
}
