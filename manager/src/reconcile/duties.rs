//! Runs [duties](skep_control::duties) under the driver.
//!
//! A duty is planned when an object changes, when one of its runs ends, and when its next job is due. The plan starts
//! a task for each job that is due, and cancels the tasks of jobs that are gone. All tasks end with the driver.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use skep_control::ControlPlane;
use skep_control::duties::{Duty, Outcome, Runs};
use skep_core::view::View;
use skep_io::task::{erase, spawn};
use skep_proto::model::{Clock, NodeId, Timestamp};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{Reconciler, Round, Wakes, drive, isolate};
use crate::store::{State, Store, Touched};

/// The duties that a daemon hands to its manager.
#[async_trait]
pub trait Duties: Send + Sync + 'static {
    /// Is called once in each term that this manager leads. It must return when [`DutyDriver::stop`] is cancelled,
    /// because the next term waits for that.
    async fn run(&self, driver: DutyDriver);
}

/// The driver of one term.
pub struct DutyDriver {
    pub(crate) store: Arc<Store>,
    pub(crate) clock: Clock,
    /// This manager, and its node.
    pub control: Arc<dyn ControlPlane>,
    pub node: NodeId,
    /// Is cancelled when the term ends.
    pub stop: CancellationToken,
}

impl DutyDriver {
    /// Plans a duty and runs its jobs, until the term ends or the future is dropped.
    pub fn drive<D: Duty>(&self, duty: Arc<D>) -> BoxFuture<'static, ()> {
        let roster = Roster::new(duty, Arc::clone(&self.store), Arc::clone(&self.clock));
        erase(drive(roster, Arc::clone(&self.store), Arc::clone(&self.clock), self.stop.clone()))
    }
}

/// One duty with its jobs.
struct Roster<D: Duty> {
    duty: Arc<D>,
    store: Arc<Store>,
    clock: Clock,
    wakes: Arc<Wakes<()>>,
    jobs: BTreeMap<D::Job, Entry<D::Note>>,
    planned_at: Option<Timestamp>,
}

struct Entry<N> {
    runs: Runs<N>,
    running: Option<Running<N>>,
}

struct Running<N> {
    end: oneshot::Receiver<End<N>>,
    _task: AbortOnDropHandle<()>,
}

struct End<N> {
    outcome: Outcome<N>,
    at: Timestamp,
}

impl<D: Duty> Reconciler for Roster<D> {
    type Key = ();
    const BATCH: usize = 1;
    const ROUNDS: usize = 1;

    fn keys(&self, _: &State) -> Vec<()> {
        vec![()]
    }

    fn touched(&self, touched: &Touched, _: &State) -> Vec<()> {
        if touched.objects.is_empty() { Vec::new() } else { vec![()] }
    }

    fn wakes(&self) -> Option<Arc<Wakes<()>>> {
        Some(Arc::clone(&self.wakes))
    }

    fn start(&mut self, _: Arc<State>, _: &[()], now: Timestamp) -> Round<()> {
        let again = match self.planned_at {
            // A clock that was set back does not stop the plans.
            Some(last) if last <= now && now.since(last) < D::PLAN_INTERVAL => Some(last.after(D::PLAN_INTERVAL)),
            Some(_) | None => self.plan(now),
        };
        let again: Vec<_> = again.into_iter().map(|at| ((), at)).collect();
        Box::pin(std::future::ready(again))
    }
}

impl<D: Duty> Roster<D> {
    fn new(duty: Arc<D>, store: Arc<Store>, clock: Clock) -> Self {
        Self { duty, store, clock, wakes: Arc::default(), jobs: BTreeMap::new(), planned_at: None }
    }

    /// Starts and cancels runs. Returns when the next job is due.
    fn plan(&mut self, now: Timestamp) -> Option<Timestamp> {
        self.planned_at = Some(now);
        for entry in self.jobs.values_mut() {
            entry.update(now);
        }
        // This view is taken last, so that it has the writes of every run that counts as ended.
        let state = Arc::new(View::new(Arc::new(self.store.view().at(now, now))));
        let listed = Self::ask(|| self.duty.jobs(&state))?;
        self.jobs.retain(|job, entry| listed.contains(job) || (!D::CAN_CANCEL && entry.running.is_some()));
        let mut later = Vec::new();
        for job in listed {
            let mut entry = self.jobs.remove(&job).unwrap_or(Entry { runs: Runs::default(), running: None });
            if entry.running.is_none()
                && let Some(at) = Self::ask(|| self.duty.due_at(&state, &job, entry.runs)).flatten()
            {
                if at <= now {
                    entry.running = Some(self.begin(job.clone(), entry.runs));
                } else {
                    later.push(at);
                }
            }
            self.jobs.insert(job, entry);
        }
        later.into_iter().min()
    }

    /// Calls the planner. Returns `None` if it panics.
    fn ask<T>(call: impl FnOnce() -> T) -> Option<T> {
        isolate(call).map_err(|defect| tracing::error!(duty = D::NAME, defect, "a duty cannot be planned")).ok()
    }

    fn begin(&self, job: D::Job, runs: Runs<D::Note>) -> Running<D::Note> {
        let (sender, end) = oneshot::channel();
        let run = Arc::clone(&self.duty).run(job, runs);
        let clock = Arc::clone(&self.clock);
        let wakes = Arc::clone(&self.wakes);
        let task = spawn(async move {
            let outcome = run.await;
            if sender.send(End { outcome, at: clock() }).is_ok() {
                wakes.wake(());
            }
        });
        Running { end, _task: AbortOnDropHandle::new(task) }
    }
}

impl<N: Copy> Entry<N> {
    /// Records the end of its run. A run that has panicked reports no end, and so is not repeated.
    fn update(&mut self, now: Timestamp) {
        if let Some(running) = &mut self.running
            && let Ok(End { outcome, at }) = running.end.try_recv()
        {
            self.runs = self.runs.with(outcome, at);
            self.running = None;
        }
        // A clock that was set back must not prolong a pause by as much.
        self.runs.failed_at = self.runs.failed_at.map(|at| at.min(now));
        if let Some(done) = &mut self.runs.done {
            done.at = done.at.min(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use parking_lot::Mutex;
    use skep_core::world::World;

    use super::*;

    const RETRY: Duration = Duration::from_secs(5);
    const START: Timestamp = Timestamp(1_000_000);

    /// The job `fails` is retried, `ends` is needed once, and `hangs` never ends.
    #[derive(Default)]
    struct Chores {
        listed: Mutex<BTreeSet<&'static str>>,
        begun: Mutex<Vec<&'static str>>,
    }

    #[async_trait]
    impl Duty for Chores {
        type Job = &'static str;
        type Note = ();
        const NAME: &'static str = "chores";

        fn jobs(&self, _: &Arc<View>) -> BTreeSet<Self::Job> {
            self.listed.lock().clone()
        }

        fn due_at(&self, _: &Arc<View>, job: &Self::Job, runs: Runs<()>) -> Option<Timestamp> {
            assert_ne!(*job, "defect");
            runs.done.is_none().then_some(runs.retry_at(RETRY))
        }

        async fn run(self: Arc<Self>, job: Self::Job, _: Runs<()>) -> Outcome<()> {
            self.begun.lock().push(job);
            match job {
                "fails" => Outcome::Failed,
                "ends" => Outcome::Done(()),
                _ => std::future::pending().await,
            }
        }
    }

    fn roster(world: &mut World, jobs: &[&'static str]) -> Roster<Chores> {
        let chores = Chores::default();
        chores.listed.lock().extend(jobs.iter().copied());
        Roster::new(Arc::new(chores), crate::store::tests::publish(world), Arc::new(|| START))
    }

    /// In paused time, a sleep ends when all other tasks are idle.
    async fn let_tasks_run() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_runs_when_it_is_due_and_once_at_a_time() {
        let mut world = World::new();
        let mut roster = roster(&mut world, &["defect", "ends", "fails", "hangs"]);
        assert_eq!(roster.plan(START), None);
        let_tasks_run().await;
        assert_eq!(roster.plan(START), Some(START.after(RETRY)));
        assert_eq!(roster.plan(START.after(RETRY)), None);
        let_tasks_run().await;
        assert_eq!(*roster.duty.begun.lock(), ["ends", "fails", "hangs", "fails"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_ends_with_its_job_and_with_the_term() {
        let mut world = World::new();
        let mut roster = roster(&mut world, &["hangs", "hangs too"]);
        let chores = Arc::clone(&roster.duty);
        let idle = Arc::strong_count(&chores);
        roster.plan(START);
        let_tasks_run().await;
        assert_eq!(Arc::strong_count(&chores), idle + 2);
        chores.listed.lock().remove("hangs");
        roster.plan(START);
        let_tasks_run().await;
        assert_eq!(Arc::strong_count(&chores), idle + 1);
        drop(roster);
        let_tasks_run().await;
        assert_eq!(Arc::strong_count(&chores), 1);
    }
}
