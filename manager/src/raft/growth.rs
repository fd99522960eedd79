//! How the log has grown recently, so that the leader can tell which followers lag. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// A follower lags when it lacks an entry of this age.
const LAG: Duration = Duration::from_secs(10);
/// Indexes within this time count as one.
const RESOLUTION: Duration = Duration::from_secs(1);

/// The last index of the log at some times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Growth(VecDeque<(Instant, u64)>);

impl Growth {
    pub(crate) fn record(&mut self, now: Instant, last_index: Option<u64>) {
        let Some(index) = last_index else { return };
        match self.0.back_mut() {
            Some((_, known)) if *known == index => {}
            Some((at, known)) if now - *at < RESOLUTION => *known = index,
            _ => self.0.push_back((now, index)),
        }
        while self.0.get(1).is_some_and(|(at, _)| now - *at >= LAG) {
            self.0.pop_front();
        }
    }

    /// The index that every follower should have by now.
    pub(crate) fn due(&self, now: Instant) -> Option<u64> {
        self.0.iter().rfind(|(at, _)| now - *at >= LAG).map(|(_, index)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_due_ten_seconds_after_it_was_written() {
        let mut growth = Growth::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        growth.record(at(0), Some(5));
        assert_eq!((growth.due(at(9)), growth.due(at(10))), (None, Some(5)));
        (1..=100).for_each(|second| growth.record(at(second), Some(5 + second)));
        assert_eq!((growth.due(at(100)), growth.due(at(500))), (Some(95), Some(105)));
        assert_eq!(growth.0.len(), 11);
    }
}
