//! What nodes measure for the leader: requests of routes, and CPU and memory of tasks that are autoscaled.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ServiceId, TaskId, Timestamp};

/// Between two reports of a node, unless something is urgent.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// Upper bounds of the buckets of [`Counts::latencies`], in milliseconds. One more bucket has the rest.
pub const BOUNDS: [u64; 13] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// A request that takes this long may be among [`Counts::slowest`].
pub const SLOW: Duration = Duration::from_millis(500);
/// The number of those, and the bytes of each path that are kept.
const MAX_SLOWEST: usize = 5;
const MAX_PATH: usize = 120;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    pub routes: Vec<RouteUsage>,
    pub tasks: Vec<TaskUsage>,
}

/// What has happened on a route since the last report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteUsage {
    pub service: ServiceId,
    /// See [`super::route::Route::address`].
    pub route: String,
    pub counts: Counts,
    /// The time that the report covers.
    pub span: Duration,
    /// The integral of the requests in flight over that time.
    pub busy: Duration,
    /// Now: requests in flight, of which `held` wait for a task, and open streams.
    pub in_flight: u32,
    pub held: u32,
    pub streams: u32,
    /// The requests that were meant for tasks, by the version that was drawn.
    pub stable: Tally,
    pub canary: Tally,
    /// See [`super::canary::Canary::began`]; 0 without a canary.
    pub release: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    pub requests: u64,
    /// Answers from 500 on, resets and timeouts.
    pub failures: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Counts {
    /// By the first digit of the status, from 1.
    pub responses: Vec<u64>,
    /// The times until the head of the response, by [`BOUNDS`], and their sum.
    pub latencies: Vec<u64>,
    pub latency_micros: u64,
    pub retries: u64,
    /// Of the responses' bodies.
    pub bytes: u64,
    /// The paths of the slowest requests, the slowest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slowest: Vec<SlowPath>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SlowPath {
    /// Without the query, which may have tokens.
    pub path: String,
    /// Of its slowest request, until the head of the response.
    pub millis: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskUsage {
    pub task: TaskId,
    /// Thousandths of a CPU since the last report.
    pub cpu: u64,
    /// Bytes, without the file cache that the kernel can drop.
    pub memory: u64,
}

/// The requests of a route on all nodes, as the leader has counted them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteTraffic {
    /// Since it became the leader.
    pub total: Counts,
    /// In the last half minute or more.
    pub recent: Counts,
    pub recent_millis: u64,
    pub in_flight: u64,
    pub held: u64,
}

impl Tally {
    pub fn of(all: impl Iterator<Item = Counts>) -> Self {
        let mut sum = Self::default();
        all.for_each(|counts| sum.add(Self { requests: counts.requests(), failures: counts.failures() }));
        sum
    }

    /// What a total has gained.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        let gained = u64::saturating_sub;
        Self { requests: gained(self.requests, earlier.requests), failures: gained(self.failures, earlier.failures) }
    }

    pub fn add(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.failures = self.failures.saturating_add(other.failures);
    }
}

impl Counts {
    pub fn count(&mut self, status: u16, latency: Duration) {
        self.responses.resize(5, 0);
        self.latencies.resize(BOUNDS.len() + 1, 0);
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.responses[usize::from(status / 100).clamp(1, 5) - 1] += 1;
        self.latencies[BOUNDS.partition_point(|bound| bound * 1000 < micros)] += 1;
        self.latency_micros = self.latency_micros.saturating_add(micros);
    }

    pub fn add(&mut self, other: &Self) {
        self.responses.resize(5, 0);
        self.latencies.resize(BOUNDS.len() + 1, 0);
        let lists =
            self.responses.iter_mut().zip(&other.responses).chain(self.latencies.iter_mut().zip(&other.latencies));
        let sums = [&mut self.latency_micros, &mut self.retries, &mut self.bytes];
        for (sum, more) in lists.chain(sums.into_iter().zip([&other.latency_micros, &other.retries, &other.bytes])) {
            *sum = sum.saturating_add(*more);
        }
        other.slowest.iter().for_each(|slow| self.rank(&slow.path, slow.millis));
    }

    /// Keeps the path if it is among the slowest.
    pub fn rank(&mut self, path: &str, millis: u64) {
        let path = &path[..path.floor_char_boundary(MAX_PATH)];
        match self.slowest.iter_mut().find(|known| known.path == path) {
            Some(known) => known.millis = known.millis.max(millis),
            None => self.slowest.push(SlowPath { path: path.to_owned(), millis }),
        }
        self.slowest.sort_by_key(|slow| std::cmp::Reverse(slow.millis));
        self.slowest.truncate(MAX_SLOWEST);
    }

    pub fn requests(&self) -> u64 {
        self.responses.iter().copied().fold(0, u64::saturating_add)
    }

    pub fn failures(&self) -> u64 {
        self.responses.get(4).copied().unwrap_or(0)
    }

    /// The milliseconds within which 95 % were answered; `None` if that is more than the last of the [`BOUNDS`].
    pub fn usual_latency(&self) -> Option<u64> {
        let requests = self.requests();
        let mut slower = self.requests();
        let bucket = self.latencies.iter().position(|count| {
            slower = slower.saturating_sub(*count);
            slower <= requests / 20
        });
        BOUNDS.get(bucket?).copied()
    }
}

impl RouteTraffic {
    /// Adds another route's, for the figures of a service.
    pub fn add(&mut self, other: &Self) {
        self.total.add(&other.total);
        self.recent.add(&other.recent);
        self.recent_millis = self.recent_millis.max(other.recent_millis);
        self.in_flight += other.in_flight;
        self.held += other.held;
    }

    /// Requests a second, their share of failures, and the time in which 95 % were answered; for people.
    pub fn describe(&self) -> [String; 3] {
        let requests = self.recent.requests();
        if requests == 0 {
            return ["0".into(), "-".into(), "-".into()];
        }
        [
            format!("{:.1}", requests as f64 * 1000.0 / self.recent_millis.max(1000) as f64),
            format!("{:.1} %", self.recent.failures() as f64 * 100.0 / requests as f64),
            self.recent.usual_latency().map_or("over 10 s".into(), |bound| format!("under {bound} ms")),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_has_the_five_slowest_paths_once() {
        let mut sum = Counts::default();
        let mut other = Counts::default();
        (1..=5).for_each(|number| sum.rank(&format!("/{number}"), number * 1000));
        other.rank("/2", 9000);
        other.rank(&"é".repeat(5000), 1500);
        sum.add(&other);
        let paths: Vec<_> = sum.slowest.into_iter().map(|slow| slow.path).collect();
        assert_eq!(paths, ["/2", "/5", "/4", "/3", &"é".repeat(60)]);
    }

    #[test]
    fn the_slowest_twentieth_does_not_count_for_the_latency() {
        let mut traffic = RouteTraffic { recent_millis: 40_000, ..RouteTraffic::default() };
        (0..95).for_each(|_| traffic.recent.count(200, Duration::from_millis(5)));
        (0..5).for_each(|_| traffic.recent.count(503, Duration::from_secs(30)));
        assert_eq!(traffic.describe(), ["2.5", "5.0 %", "under 5 ms"]);
        traffic.recent.count(504, Duration::from_secs(300));
        assert_eq!(traffic.describe()[2], "over 10 s");
    }
}
