//! Tasks of one session's node whose stop is held back because nodes still route to them. Pure.

use std::collections::{HashMap, HashSet};

use std::time::Duration;

use skep_proto::model::TaskId;
use tokio::time::Instant;

/// Between two checks whether a task may still wait.
const RECHECK: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Wait {
    /// The position of the task.
    handle: u32,
    first_limit: Instant,
    until: Instant,
}

/// The waiting tasks.
#[derive(Debug, Default)]
pub struct Draining {
    waits: HashMap<TaskId, Wait>,
    /// Tasks that have waited long enough: a node that does not answer must not prevent others from stopping tasks.
    expired: HashSet<TaskId>,
}

impl Draining {
    /// Whether the task must wait. `is_routed` tells whether a node still routes to it; `limit` is when the waiting
    /// ends.
    pub fn must_wait(&mut self, task: TaskId, handle: u32, limit: Instant, is_routed: impl FnOnce() -> bool) -> bool {
        if self.expired.remove(&task) || !is_routed() {
            self.waits.remove(&task);
            return false;
        }
        self.waits.entry(task).or_insert(Wait { handle, first_limit: limit, until: limit });
        true
    }

    /// When the next task has waited long enough.
    pub fn next(&self) -> Option<Instant> {
        self.waits.values().map(|wait| wait.until).min()
    }

    /// Ends the waiting of tasks that have waited long enough, and returns their positions. `extra` returns how much
    /// longer than its first limit a task may wait now.
    pub fn take_expired(&mut self, now: Instant, extra: impl Fn(TaskId) -> Duration) -> Vec<u32> {
        let Self { waits, expired } = self;
        let due = waits.extract_if(|task, wait| {
            if wait.until <= now {
                wait.until = (wait.first_limit + extra(*task)).min(now + RECHECK);
            }
            wait.until <= now
        });
        due.map(|(task, wait)| {
            expired.insert(task);
            wait.handle
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_waits_while_it_is_led_to_and_no_longer_than_the_limit() {
        let mut draining = Draining::default();
        let now = Instant::now();
        let second = Duration::from_secs(1);
        assert!(!draining.must_wait(TaskId(1), 1, now + second, || false));
        assert!(draining.must_wait(TaskId(1), 1, now + second, || true));
        // The first limit applies.
        assert!(draining.must_wait(TaskId(1), 1, now + second * 9, || true));
        assert_eq!(draining.next(), Some(now + second));
        assert!(draining.take_expired(now, |_| Duration::ZERO).is_empty());
        assert_eq!(draining.take_expired(now + second, |_| Duration::ZERO), [1]);
        assert_eq!(draining.next(), None);
        assert!(!draining.must_wait(TaskId(1), 1, now + second * 9, || true));
    }
}
