//! One run of a stored job: it takes a step, and ends the job after its last step or a failure.

use std::sync::Arc;

use skep_control::protection::PointWork;
use skep_core::view::View;
use skep_core::volumes::protection::points;
use skep_proto::model::stack::points::{Job, Points, Stage, Work};
use skep_proto::model::{SecretSpec, Timestamp};
use skep_proto::text::clip;
use skep_proto::{ControlError, chain};

use super::{Keeper, Next, Pending, Progress};
use crate::StackError;
use crate::protection::{CANCELLED, change};

pub struct Run {
    pub keeper: Arc<Keeper>,
    pub control: Arc<dyn PointWork>,
    pub stack: String,
    pub number: u64,
}

impl Run {
    /// Without `pending`, it begins the stage that the job is in.
    ///
    /// # Errors
    /// Only those after which the stage is to be repeated. Any other failure ends the job.
    pub async fn advance(&self, pending: Option<Arc<Pending>>) -> Result<Progress, StackError> {
        // A manager leads a moment before its daemon can reach it. A job must not fail for that.
        if let Some(engine) = &self.keeper.engine {
            engine.backend.control()?;
        }
        let state = self.control.current_state().await?;
        let points = state.points(&self.stack)?;
        let Some(job) = points.running().filter(|job| job.number == self.number) else { return Ok(Progress::Done) };
        let progress = match pending {
            _ if job.stage == Stage::Ending => Ok(Progress::Done),
            None => self.begin(job).await,
            Some(pending) if self.keeper.is_over(&pending.wait, &state, &self.stack) => {
                self.take(&pending.next, job, &state).await
            }
            // The state has changed since the plan.
            Some(pending) => Ok(Progress::Pending(pending)),
        };
        match progress {
            Ok(Progress::Pending(pending)) => return Ok(Progress::Pending(pending)),
            Ok(Progress::Done) => {}
            Err(error) if is_temporary(&error) => return Err(error),
            Err(error) => self.fail(&error).await?,
        }
        self.end().await?;
        Ok(Progress::Done)
    }

    async fn begin(&self, job: &Job) -> Result<Progress, StackError> {
        match &job.work {
            Work::Backup { target, is_scheduled } => self.begin_backup(target, *is_scheduled).await,
            Work::Restore(restore) => self.begin_restore(restore, job).await,
            Work::Remove { target, point } => self.remove(target, point).await.map(|()| Progress::Done),
            Work::Copy { from } => self.begin_copy(from, job).await,
        }
    }

    /// `state` is the one in which the wait before the step is over.
    async fn take(&self, next: &Next, job: &Job, state: &Arc<View>) -> Result<Progress, StackError> {
        match next {
            Next::Begin => self.begin(job).await,
            Next::Backup(step) => self.continue_backup(step, state).await,
            Next::Restore(restoration, step) => self.continue_restore(restoration, step, state).await,
            Next::Copy(step) => self.continue_copy(step, state).await,
        }
    }

    async fn fail(&self, error: &StackError) -> Result<(), StackError> {
        self.change_job(|job| {
            job.stage = Stage::Ending;
            job.error = Some(clip(&chain(error)).to_owned());
        })
        .await
    }

    async fn end(&self) -> Result<(), StackError> {
        self.cancel_parts().await?;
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

    /// Ends the saving and the fetching of the stack's parts.
    pub async fn cancel_parts(&self) -> Result<(), ControlError> {
        self.work()?.commit(&|state, _| Ok(points::cancel(state, &self.stack))).await
    }

    /// Fails on a manager that no longer leads, whose writes would reach the next leader.
    pub fn work(&self) -> Result<&dyn PointWork, ControlError> {
        match self.control.term_led() {
            Some(_) => Ok(&*self.control),
            None => Err(ControlError::NoLeader),
        }
    }

    /// With its content.
    pub fn secret(&self, name: &str) -> Option<SecretSpec> {
        Some(self.control.whole_state().secrets().named(name)?.spec.clone())
    }

    pub fn now(&self) -> Timestamp {
        self.control.state().now()
    }
}

/// Whether the same stage may succeed when it is repeated.
pub fn is_temporary(error: &StackError) -> bool {
    matches!(
        error,
        StackError::Conflict(_)
            | StackError::Control(ControlError::NoLeader | ControlError::Timeout | ControlError::OutOfSequence)
    )
}
