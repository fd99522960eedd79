//! Counts and durations for metrics, since the daemon started.

use std::array;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

/// Upper bounds of the classes of durations, in seconds.
pub const BOUNDS: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0];

/// How often something took how long.
#[derive(Debug, Default)]
pub struct Durations {
    /// By class; what is above all bounds is only in the total.
    classes: [AtomicU64; BOUNDS.len()],
    total: AtomicU64,
    micros: AtomicU64,
}

impl Durations {
    pub fn add(&self, duration: Duration) {
        if let Some(class) = BOUNDS.iter().position(|bound| duration.as_secs_f64() <= *bound) {
            self.classes[class].fetch_add(1, Relaxed);
        }
        self.total.fetch_add(1, Relaxed);
        self.micros.fetch_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    /// For each bound, how many took at most so long.
    pub fn at_most(&self) -> [u64; BOUNDS.len()] {
        let mut sum = 0;
        array::from_fn(|class| {
            sum += self.classes[class].load(Relaxed);
            sum
        })
    }

    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.micros.load(Relaxed))
    }
}

/// How long the API took until an answer began, by method.
#[derive(Debug, Default)]
pub struct RequestDurations([Durations; METHODS.len()]);

/// The last one stands for all others.
const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "DELETE", "other"];

impl RequestDurations {
    pub fn of(&self, method: &str) -> &Durations {
        let known = METHODS.iter().position(|name| *name == method);
        &self.0[known.unwrap_or(METHODS.len() - 1)]
    }

    /// Methods that were used.
    pub fn used(&self) -> impl Iterator<Item = (&'static str, &Durations)> {
        METHODS.into_iter().zip(&self.0).filter(|(_, durations)| durations.total() > 0)
    }
}

/// What a manager counts of the tasks of services.
#[derive(Debug, Default)]
pub struct TaskCounters {
    failures: Mutex<BTreeMap<String, u64>>,
    /// From the creation of a task until it runs.
    pub starts: Durations,
}

impl TaskCounters {
    pub fn count_failure(&self, service: &str) {
        let mut failures = self.failures.lock();
        *failures.entry(service.to_owned()).or_default() += 1;
    }

    /// Failed tasks by the name of their service.
    pub fn failures(&self) -> BTreeMap<String, u64> {
        self.failures.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_counted_up_to_their_bound() {
        let durations = Durations::default();
        for millis in [1, 2, 700, 1_000_000] {
            durations.add(Duration::from_millis(millis));
        }
        assert_eq!(durations.at_most(), [1, 2, 2, 2, 2, 2, 2, 2, 2, 3, 3, 3, 3]);
        assert_eq!((durations.total(), durations.sum()), (4, Duration::from_millis(1_000_703)));
    }

    #[test]
    fn unusual_methods_are_counted_together() {
        let durations = RequestDurations::default();
        ["PATCH", "BREW"].iter().for_each(|method| durations.of(method).add(Duration::ZERO));
        assert_eq!(durations.used().map(|(name, found)| (name, found.total())).collect::<Vec<_>>(), [("other", 2)]);
    }
}
