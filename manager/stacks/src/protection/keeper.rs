//! The leader's duty for recovery points: it begins the backups that are due, and runs the stored job of each stack.
//! All that a job must not lose is in the stack's [`Points`], so the next leader continues it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use skep_control::ControlPlane;
use skep_control::duties::{AT_ONCE, Duty, Outcome, Runs};
use skep_control::protection::PointWork;
use skep_core::namespace_objects::NamespaceObjects;
use skep_core::view::View;
use skep_io::thread::Workers;
use skep_operations::Backend;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::points::{Job, Points, Stage, Work};
use skep_proto::model::{NodeId, Timestamp};
use skep_proto::text::clip;
use skep_proto::{ControlError, chain};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::image_files::clear_scratch;
use super::schedule::{self, Scheduled};
use super::{CANCELLED, change, failed};
use crate::{StackError, Stacks};

/// Pause after a run that could not finish.
const RETRY: Duration = Duration::from_secs(1);
/// The shortest time between two looks of a waiting job at the state. One look may read all services.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Serves one term.
pub struct Keeper {
    control: Arc<dyn ControlPlane>,
    node: Option<NodeId>,
    workers: Workers,
    /// Reaches images, and has a folder for their files.
    pub(super) engine: Option<(Backend, PathBuf)>,
    pub(super) objects: Option<Arc<dyn NamespaceObjects>>,
    /// Held for changes of the repositories that all stacks share.
    pub(super) shared: Mutex<()>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PointJob {
    /// Writes what `schedule.rs` has decided for a stack.
    Schedule(String),
    /// Runs a stored job. A cancellation makes it another one, and so ends the run that is in progress.
    Stored { stack: String, number: u64, is_cancelled: bool },
}

/// One run of a stored job.
pub(super) struct Run {
    pub keeper: Arc<Keeper>,
    pub control: Arc<dyn ControlPlane>,
    pub stack: String,
    number: u64,
}

#[async_trait]
impl Duty for Keeper {
    type Job = PointJob;
    type Note = ();
    const NAME: &'static str = "recovery points";

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<PointJob> {
        jobs(state)
    }

    fn due_at(&self, state: &Arc<View>, job: &PointJob, runs: Runs<()>) -> Option<Timestamp> {
        let at = match job {
            PointJob::Stored { .. } => AT_ONCE,
            PointJob::Schedule(stack) => match self.plan(state, stack) {
                Ok(Scheduled { before, after, .. }) if before != after => AT_ONCE,
                Ok(Scheduled { next_at, .. }) => next_at?,
                // The run logs it.
                Err(_) => return (runs.failures == 0).then_some(AT_ONCE),
            },
        };
        Some(at.max(runs.retry_at(RETRY)))
    }

    async fn run(self: Arc<Self>, job: PointJob, _: Runs<()>) -> Outcome<()> {
        match job {
            PointJob::Schedule(stack) => {
                let Err(error) = self.schedule(&stack).await else { return Outcome::Done(()) };
                tracing::debug!(stack, %error, "no backup of the stack is begun");
            }
            PointJob::Stored { stack, number, .. } => {
                let control = Arc::clone(&self.control);
                let run = Run { keeper: Arc::clone(&self), control, stack, number };
                let Err(error) = run.attempt().await else { return Outcome::Done(()) };
                tracing::info!(stack = run.stack, %error, "the work on a stack's backups is repeated");
            }
        }
        Outcome::Failed
    }
}

pub(super) fn jobs(state: &View) -> BTreeSet<PointJob> {
    let mut jobs: BTreeSet<_> = schedule::stacks(state).into_iter().map(PointJob::Schedule).collect();
    for document in state.documents(&Kind::Points.prefix()) {
        // One that cannot be read is a finding.
        if let Ok(points) = document.read::<Points>()
            && let Some(job) = points.running()
        {
            let stack = document.namespace().to_owned();
            let is_cancelled = job.error.as_deref() == Some(CANCELLED);
            jobs.insert(PointJob::Stored { stack, number: job.number, is_cancelled });
        }
    }
    jobs
}

impl Keeper {
    /// `scratch` is its own, on a disk.
    pub fn new(
        control: Arc<dyn ControlPlane>,
        backend: Backend,
        objects: Arc<dyn NamespaceObjects>,
        scratch: PathBuf,
    ) -> Self {
        let keeper = Self::without_images(control, backend.node(), Workers::Threads);
        Self { engine: Some((backend, scratch)), objects: Some(objects), ..keeper }
    }

    /// Where there is no engine and no Kubernetes API, as in the simulation.
    pub fn without_images(control: Arc<dyn ControlPlane>, node: Option<NodeId>, workers: Workers) -> Self {
        Self { control, node, workers, engine: None, objects: None, shared: Mutex::default() }
    }

    /// Removes the files that cancelled jobs have left.
    pub async fn end_term(&self) {
        let Some((_, folder)) = &self.engine else { return };
        let _shared = self.shared.lock().await;
        clear_scratch(folder).await;
    }

    fn plan(&self, state: &Arc<View>, stack: &str) -> Result<Scheduled, StackError> {
        let work = self.control.protect()?.points();
        schedule::plan(state, stack, self.objects.as_deref(), |history, protection| {
            work.turn(history, protection, state.now()).map_err(failed)
        })
    }

    async fn schedule(&self, stack: &str) -> Result<(), StackError> {
        let Scheduled { before, after, .. } = self.plan(&self.control.state(), stack)?;
        if before == after {
            return Ok(());
        }
        let if_unchanged = |stored: &mut Points| {
            if *stored == before {
                stored.clone_from(&after);
            }
            Ok(())
        };
        change(&*self.control, stack, if_unchanged).await.map(drop)
    }
}

impl Run {
    async fn attempt(&self) -> Result<(), StackError> {
        // A manager leads a moment before its daemon can reach it. A job must not fail for that.
        if let Some((backend, _)) = &self.keeper.engine {
            backend.control()?;
        }
        let Some(job) = self
            .control
            .current_state()
            .await?
            .points(&self.stack)?
            .running()
            .filter(|job| job.number == self.number)
            .cloned()
        else {
            return Ok(());
        };
        let done = match &job.work {
            _ if job.stage == Stage::Ending => Ok(()),
            Work::Backup { target, is_scheduled } => self.back_up(target, *is_scheduled).await,
            Work::Restore(restore) => self.restore(restore, &job).await,
            Work::Remove { target, point } => self.remove(target, point).await,
            Work::Copy { from } => self.copy_data(from, &job).await,
        };
        match done {
            Err(error) if is_temporary(&error) => return Err(error),
            Err(error) => {
                self.change_job(|job| {
                    job.stage = Stage::Ending;
                    job.error = Some(clip(&chain(&error)).to_owned());
                })
                .await?
            }
            Ok(()) => {}
        }
        self.work()?.cancel_parts(&self.stack).await?;
        self.update(|points| {
            let Some(job) = &mut points.job else { return };
            job.stage = Stage::Ended;
            if let Work::Backup { is_scheduled, .. } = job.work
                && job.error.as_deref() != Some(CANCELLED)
            {
                points.history.conclude(None, job.error.as_deref(), !is_scheduled, self.now());
            }
        })
        .await
    }

    /// Fails once the job was cancelled.
    pub async fn change_job(&self, next: impl Fn(&mut Job)) -> Result<(), StackError> {
        self.try_update(|points| {
            points.job.as_mut().filter(|job| job.stage < Stage::Ending).map(&next).ok_or_else(|| CANCELLED.to_owned())
        })
        .await
    }

    pub async fn update(&self, next: impl Fn(&mut Points)) -> Result<(), StackError> {
        self.try_update(|points| {
            next(points);
            Ok(())
        })
        .await
    }

    async fn try_update(&self, next: impl Fn(&mut Points) -> Result<(), String>) -> Result<(), StackError> {
        self.work()?;
        let if_own = |points: &mut Points| {
            if points.running().is_some_and(|job| job.number == self.number) {
                next(points)
            } else {
                Err(CANCELLED.to_owned())
            }
        };
        change(&*self.control, &self.stack, if_own).await.map(drop)
    }

    /// Until `find` has a result. The first state has all earlier writes.
    pub async fn wait_for<T>(&self, find: impl Fn(&Arc<View>) -> Option<T>) -> Result<T, StackError> {
        let mut changes = self.control.follow().changes;
        let mut state = self.control.current_state().await?;
        loop {
            self.work()?;
            if let Some(found) = find(&state) {
                return Ok(found);
            }
            sleep(LOOK_INTERVAL).await;
            changes.next().await.ok_or(ControlError::NoLeader)?;
            state = self.control.state();
        }
    }

    /// Fails on a manager that no longer leads, whose writes would reach the next leader.
    pub fn work(&self) -> Result<&dyn PointWork, ControlError> {
        Some(self.control.protect()?.points()).filter(|work| work.term_led().is_some()).ok_or(ControlError::NoLeader)
    }

    pub fn stacks(&self) -> Result<Stacks, StackError> {
        let Keeper { node, workers, engine, .. } = &*self.keeper;
        match engine {
            Some((backend, _)) => Stacks::new(backend.clone()),
            None => Ok(Stacks::without_images(Arc::clone(&self.control), *node, *workers)),
        }
    }

    pub fn now(&self) -> Timestamp {
        self.control.state().now()
    }
}

/// Whether the same stage may succeed when it is repeated.
pub(super) fn is_temporary(error: &StackError) -> bool {
    matches!(
        error,
        StackError::Conflict(_)
            | StackError::Control(ControlError::NoLeader | ControlError::Timeout | ControlError::OutOfSequence)
    )
}
