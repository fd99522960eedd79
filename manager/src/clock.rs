//! The cluster's time, which stamps the entries of the log and runs every timer that is stored in the state.
//!
//! It is normally this manager's time of day. But the log's time never goes back, so it is in the future after a
//! leader's clock was ahead. The cluster's time then runs on from the log's, and loses five seconds a minute until the
//! time of day has caught up. So a stored timer is never longer by more than an eleventh.

use std::sync::Arc;

use parking_lot::Mutex;
use skep_proto::model::{Clock, Timestamp};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::store::Store;

/// While the cluster's time is ahead, it loses one part in so many.
const SLEW: u32 = 12;

#[derive(Clone)]
pub struct Clocks {
    /// For every time that is stored in the state, or compared with one that is.
    pub cluster: Clock,
    /// The time of day, for what must agree with the world outside: certificates, and the schedules of jobs.
    pub wall: Clock,
}

/// A time of the log, and when this manager saw it.
struct Anchor {
    time: Timestamp,
    seen: Instant,
}

impl Clocks {
    pub fn new(wall: Clock, store: Arc<Store>) -> Self {
        Self::with_log(wall, Arc::new(move || store.view().now()))
    }

    /// `log` gives the time of the latest entry.
    fn with_log(wall: Clock, log: Clock) -> Self {
        let anchor = Mutex::new(Anchor { time: log(), seen: Instant::now() });
        let time_of_day = Arc::clone(&wall);
        let cluster = move || {
            let mut anchor = anchor.lock();
            anchor.advance(log(), Instant::now()).max(time_of_day())
        };
        Self { cluster: Arc::new(cluster), wall }
    }

    /// Reads the cluster's time after each entry, until `stop`. A follower would otherwise count the time since an
    /// entry only from its next request or its election.
    pub async fn follow(self, store: Arc<Store>, stop: CancellationToken) {
        let (_, mut watch) = store.view_and_watch();
        while stop.run_until_cancelled(watch.next()).await.flatten().is_some() {
            (self.cluster)();
        }
    }
}

impl Anchor {
    /// The log's time at `now`, if `log` is that of its latest entry.
    fn advance(&mut self, log: Timestamp, now: Instant) -> Timestamp {
        let elapsed = now.duration_since(self.seen);
        let time = self.time.after(elapsed - elapsed / SLEW);
        if log > time {
            *self = Self { time: log, seen: now };
        }
        time.max(log)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    const MINUTE: u64 = 60_000;
    const NOON: u64 = 720 * MINUTE;

    struct Manager {
        wall: Arc<AtomicU64>,
        log: Arc<AtomicU64>,
        clocks: Clocks,
    }

    impl Manager {
        fn at_noon(log: u64) -> Self {
            let wall = Arc::new(AtomicU64::new(NOON));
            let log = Arc::new(AtomicU64::new(log));
            let reader = |time: Arc<AtomicU64>| Arc::new(move || Timestamp(time.load(Ordering::Relaxed)));
            Self { clocks: Clocks::with_log(reader(wall.clone()), reader(log.clone())), wall, log }
        }

        fn now(&self) -> u64 {
            (self.clocks.cluster)().0
        }

        fn write(&self) {
            self.log.store(self.now(), Ordering::Relaxed);
        }

        async fn pass(&self, ms: u64) {
            self.wall.fetch_add(ms, Ordering::Relaxed);
            tokio::time::advance(Duration::from_millis(ms)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_clusters_time_is_the_time_of_day_unless_the_log_is_ahead() {
        let manager = Manager::at_noon(NOON - MINUTE);
        assert_eq!(manager.now(), NOON);
        manager.write();
        manager.pass(MINUTE).await;
        assert_eq!(manager.now(), NOON + MINUTE);
    }

    #[tokio::test(start_paused = true)]
    async fn time_passes_without_entries_after_a_leaders_clock_was_ahead() {
        let manager = Manager::at_noon(NOON + 60 * MINUTE);
        manager.pass(MINUTE).await;
        assert_eq!(manager.now(), NOON + 60 * MINUTE + 55_000);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_have_different_times_until_the_time_of_day_has_caught_up() {
        let manager = Manager::at_noon(NOON + MINUTE);
        for _ in 0..12 * MINUTE / 10 {
            let last = manager.log.load(Ordering::Relaxed);
            manager.pass(10).await;
            manager.write();
            assert!(manager.now() > last && manager.now() >= manager.wall.load(Ordering::Relaxed));
        }
        assert_eq!(manager.now(), NOON + 12 * MINUTE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_set_back_stops_no_timer() {
        let manager = Manager::at_noon(0);
        manager.write();
        assert_eq!(manager.now(), NOON);
        manager.wall.store(0, Ordering::Relaxed);
        manager.pass(MINUTE).await;
        assert_eq!(manager.now(), NOON + 55_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_clock_that_stamped_no_entry_leaves_no_trace() {
        let manager = Manager::at_noon(NOON);
        manager.wall.store(2 * NOON, Ordering::Relaxed);
        assert_eq!(manager.now(), 2 * NOON);
        manager.wall.store(NOON, Ordering::Relaxed);
        assert_eq!(manager.now(), NOON);
    }
}
