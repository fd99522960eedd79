//! When the steps of a scrub are due, so that all scrubs of a node together read at a bounded rate.

use std::sync::{Arc, Weak};
use std::time::Duration;

use skep_mirror::Scrubbed;
use tokio::time::Instant;

/// Bytes a second, for all scrubs of a node.
const RATE: u64 = 16 << 20;
/// A step reads for this long at its share of that rate.
const STEP: Duration = Duration::from_secs(1);
/// A step that a round has delayed makes up for at most this long.
const MAX_DELAY: Duration = Duration::from_secs(9);
/// A scrub is repeated after 8 s for each MiB that it has read, so that it reads this many bytes a second on average.
const AVERAGE_RATE: u64 = 128 << 10;
const MIN_PERIOD: Duration = Duration::from_secs(10);
const MAX_PERIOD: Duration = Duration::from_hours(24);

/// Counts the scrubs of a node that are in progress, each of which holds a weak pointer to it.
#[derive(Clone, Default)]
pub struct Scrubs(Arc<()>);

/// The schedule of one side of a connection.
pub struct Pace {
    scrubs: Scrubs,
    running: Option<Run>,
    /// The time of the next step.
    pub due: Instant,
    /// All data has been compared since then.
    pub compared_since: Option<Instant>,
}

/// A scrub from the first name to the last.
struct Run {
    began: Instant,
    cost: u64,
    /// A file could not be compared.
    has_gap: bool,
    _share: Weak<()>,
}

impl Pace {
    /// The first scrub is due at once.
    pub fn new(scrubs: &Scrubs, compared_since: Option<Instant>) -> Self {
        Self { scrubs: scrubs.clone(), running: None, due: Instant::now(), compared_since }
    }

    /// Calls `scrub` with a budget in bytes, if a step is due.
    pub fn step<E>(&mut self, scrub: impl FnOnce(u64) -> Result<Scrubbed, E>) -> Result<(), E> {
        let now = Instant::now();
        if now < self.due {
            return Ok(());
        }
        let run = self.running.get_or_insert_with(|| {
            self.due = now;
            Run { began: now, cost: 0, has_gap: false, _share: Arc::downgrade(&self.scrubs.0) }
        });
        let rate = (RATE / Arc::weak_count(&self.scrubs.0) as u64) as f64;
        let delay = now.duration_since(self.due).min(MAX_DELAY);
        let budget = (rate * (STEP + delay).as_secs_f64()) as u64;
        let result = scrub(budget);
        let cost = result.as_ref().map_or(budget, |scrubbed| scrubbed.cost);
        run.cost += cost;
        run.has_gap |= result.is_err();
        self.due = now + Duration::from_secs_f64(cost as f64 / rate).saturating_sub(delay);
        if result?.is_complete {
            if !run.has_gap {
                self.compared_since = Some(run.began);
            }
            let period = Duration::from_secs(run.cost / AVERAGE_RATE).clamp(MIN_PERIOD, MAX_PERIOD);
            self.due = self.due.max(run.began + period);
            self.running = None;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep_until};

    use super::*;

    /// Scrubs `size` bytes. Returns the seconds that it took.
    async fn run(pace: &mut Pace, mut size: u64) -> u64 {
        sleep_until(pace.due).await;
        let began = Instant::now();
        while size > 0 {
            sleep_until(pace.due).await;
            let Ok(()) = pace.step(|budget| {
                let cost = budget.min(size);
                size -= cost;
                Ok::<_, !>(Scrubbed { cost, is_complete: size == 0 })
            });
        }
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn scrubs_share_the_rate_and_are_repeated_by_their_size() {
        let scrubs = Scrubs::default();
        let began = Instant::now();
        let [mut first, mut second] = [(); 2].map(|()| Pace::new(&scrubs, None));
        assert_eq!(run(&mut first, 1024 << 20).await, 63);
        assert_eq!((first.compared_since, first.due - began), (Some(began), Duration::from_secs(8192)));
        advance(Duration::from_hours(3)).await;
        let (one, other) = tokio::join!(run(&mut first, 1024 << 20), run(&mut second, 1024 << 20));
        assert!((126..=128).contains(&one) && (126..=128).contains(&other), "{one} {other}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_scrub_that_could_not_read_a_file_verifies_nothing() {
        let mut pace = Pace::new(&Scrubs::default(), None);
        assert_eq!(pace.step(|_| Err("bad sector")), Err("bad sector"));
        run(&mut pace, 1).await;
        assert_eq!(pace.compared_since, None);
        run(&mut pace, 1).await;
        assert_eq!(pace.compared_since, Some(Instant::now()));
    }
}
