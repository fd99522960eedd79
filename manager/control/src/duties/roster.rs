//! The jobs of one duty, with their runs.
//!
//! The owner calls [`Roster::plan`] when an object changes, when a run ends, and at the time that the last call has
//! returned. The plan starts a task for each job that is due, and cancels the tasks of jobs that are gone. All tasks end
//! with the roster.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_core::reconcile::isolate;
use skep_core::view::View;
use skep_io::task::spawn;
use skep_proto::model::{Clock, Timestamp};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::{Duty, Outcome, Runs};

pub struct Roster<D: Duty> {
    duty: Arc<D>,
    clock: Clock,
    wake: Arc<dyn Fn() + Send + Sync>,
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

impl<D: Duty> Roster<D> {
    /// `wake` is called when a run has ended.
    pub fn new(duty: Arc<D>, clock: Clock, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self { duty, clock, wake: Arc::new(wake), jobs: BTreeMap::new(), planned_at: None }
    }

    /// Starts and cancels runs. `view` returns the leader's state. Returns when the next plan is due.
    pub fn plan(&mut self, now: Timestamp, view: impl FnOnce() -> Arc<View>) -> Option<Timestamp> {
        match self.planned_at {
            // A clock that was set back does not stop the plans.
            Some(last) if last <= now && now.since(last) < D::PLAN_INTERVAL => Some(last.after(D::PLAN_INTERVAL)),
            Some(_) | None => self.plan_now(now, view),
        }
    }

    fn plan_now(&mut self, now: Timestamp, view: impl FnOnce() -> Arc<View>) -> Option<Timestamp> {
        self.planned_at = Some(now);
        for entry in self.jobs.values_mut() {
            entry.update(now);
        }
        // This view is taken last, so that it has the writes of every run that counts as ended.
        let state = view();
        let listed = Self::ask(|| self.duty.jobs(&state))?;
        self.jobs.retain(|job, entry| listed.contains(job) || (!D::CAN_CANCEL && entry.running.is_some()));
        let mut later = Vec::new();
        for job in listed {
            let mut entry = self.jobs.remove(&job).unwrap_or(Entry { runs: Runs::default(), running: None });
            if entry.running.is_none()
                && let Some(at) = Self::ask(|| self.duty.due_at(&state, &job, entry.runs.clone())).flatten()
            {
                if at <= now {
                    entry.running = Some(self.begin(job.clone(), entry.runs.clone()));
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
        let wake = Arc::clone(&self.wake);
        let task = spawn(async move {
            let outcome = run.await;
            if sender.send(End { outcome, at: clock() }).is_ok() {
                wake();
            }
        });
        Running { end, _task: AbortOnDropHandle::new(task) }
    }
}

impl<N> Entry<N> {
    /// Records the end of its run. A run that has panicked reports no end, and so is not repeated.
    fn update(&mut self, now: Timestamp) {
        if let Some(running) = &mut self.running
            && let Ok(End { outcome, at }) = running.end.try_recv()
        {
            self.runs = std::mem::take(&mut self.runs).with(outcome, at);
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

    use async_trait::async_trait;
    use parking_lot::Mutex;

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

    fn roster(jobs: &[&'static str]) -> Roster<Chores> {
        let chores = Chores::default();
        chores.listed.lock().extend(jobs.iter().copied());
        Roster::new(Arc::new(chores), Arc::new(|| START), || {})
    }

    fn view() -> Arc<View> {
        Arc::new(View::new(Arc::default()))
    }

    /// In paused time, a sleep ends when all other tasks are idle.
    async fn let_tasks_run() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_runs_when_it_is_due_and_once_at_a_time() {
        let mut roster = roster(&["defect", "ends", "fails", "hangs"]);
        assert_eq!(roster.plan_now(START, view), None);
        let_tasks_run().await;
        assert_eq!(roster.plan_now(START, view), Some(START.after(RETRY)));
        assert_eq!(roster.plan_now(START.after(RETRY), view), None);
        let_tasks_run().await;
        assert_eq!(*roster.duty.begun.lock(), ["ends", "fails", "hangs", "fails"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_ends_with_its_job_and_with_the_term() {
        let mut roster = roster(&["hangs", "hangs too"]);
        let chores = Arc::clone(&roster.duty);
        let idle = Arc::strong_count(&chores);
        roster.plan_now(START, view);
        let_tasks_run().await;
        assert_eq!(Arc::strong_count(&chores), idle + 2);
        chores.listed.lock().remove("hangs");
        roster.plan_now(START, view);
        let_tasks_run().await;
        assert_eq!(Arc::strong_count(&chores), idle + 1);
        drop(roster);
        let_tasks_run().await;
        assert_eq!(Arc::strong_count(&chores), 1);
    }
}
