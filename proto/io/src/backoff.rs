//! Pauses that double, for loops that retry or poll.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// An endless series of pauses, each twice as long as the last, up to a limit. It has no jitter, so a simulation
/// repeats it exactly. As an iterator, it is also a policy for backon's `retry`.
#[derive(Debug)]
pub struct Backoff {
    policy: ExponentialBuilder,
    pauses: ExponentialBackoff,
}

impl Backoff {
    /// Both limits are whole milliseconds.
    pub fn new(first: Duration, longest: Duration) -> Self {
        let policy = ExponentialBuilder::new().with_min_delay(first).with_max_delay(longest).without_max_times();
        Self { policy, pauses: policy.build() }
    }

    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pauses.next().expect("the series has no end");
        // backon doubles in `f32`, and tokio's timers would round its 200.000003 ms up to 201 ms.
        let milliseconds = (pause.as_micros() + 500) / 1000;
        Duration::from_millis(milliseconds.try_into().unwrap_or(u64::MAX))
    }

    /// Begins again with the first pause.
    pub fn reset(&mut self) {
        self.pauses = self.policy.build();
    }
}

impl Iterator for Backoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.next_pause())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_exactly_up_to_the_longest_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
        let pauses: Vec<Duration> = backoff.by_ref().take(12).collect();
        let expected = [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 51_200, 60_000, 60_000];
        assert_eq!(pauses, expected.map(Duration::from_millis));
        backoff.reset();
        assert_eq!(backoff.next_pause(), Duration::from_millis(100));
    }
}
