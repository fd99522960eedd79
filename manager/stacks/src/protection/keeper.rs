//! The leader's loop. All that a job must not lose is in the stack's [`Points`], so the next leader continues it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_backend::namespace_objects::NamespaceObjects;
use skep_backend::protection::PointWork;
use skep_backend::state::ClusterState;
use skep_backend::{ControlError, ControlPlane, Swarm};
use skep_io::thread::Workers;
use skep_operations::Backend;
use skep_proto::chain;
use skep_proto::model::Timestamp;
use skep_proto::model::backup::restored_path;
use skep_proto::model::document::Kind;
use skep_proto::model::kube::namespace;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::points::{Job, Points, Stage, Work};
use skep_proto::text::clip;
use tokio::sync::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::empty_starts::EmptyStarts;
use super::images::ImageKeeper;
use super::{CANCELLED, change, failed, has_content, target_of};
use crate::{StackError, Stacks};

/// Between two looks at who leads and what is due.
const TICK: Duration = Duration::from_secs(1);
/// Between two looks of a job at this manager's own copy of the state.
const POLL: Duration = Duration::from_millis(100);

pub struct Keeper {
    swarm: Arc<dyn Swarm>,
    workers: Workers,
    /// Reaches images, and has a folder for their files.
    pub(super) engine: Option<(Backend, PathBuf)>,
    pub(super) objects: Option<Arc<dyn NamespaceObjects>>,
    /// Held for changes of the repositories that all stacks share.
    pub(super) shared: Mutex<()>,
}

/// One job, on the leader of one term.
pub(super) struct Run {
    pub keeper: Arc<Keeper>,
    pub control: Arc<dyn ControlPlane>,
    pub stack: String,
    number: u64,
}

impl Keeper {
    /// `scratch` is its own, on a disk.
    pub fn new(backend: Backend, objects: Arc<dyn NamespaceObjects>, scratch: PathBuf) -> Self {
        let keeper = Self::without_images(Arc::clone(&backend.swarm), Workers::Threads);
        Self { engine: Some((backend, scratch)), objects: Some(objects), ..keeper }
    }

    /// Where there is no engine and no Kubernetes API, as in the simulation.
    pub fn without_images(swarm: Arc<dyn Swarm>, workers: Workers) -> Self {
        Self { swarm, workers, engine: None, objects: None, shared: Mutex::default() }
    }

    pub async fn run(self, stop: CancellationToken) {
        let this = Arc::new(self);
        let terms = async {
            loop {
                this.clear_scratch().await;
                let (control, term) = loop {
                    if let Some(leading) = this.leading() {
                        break leading;
                    }
                    sleep(TICK).await;
                };
                this.lead(control, term).await;
            }
        };
        stop.run_until_cancelled(terms).await;
    }

    fn leading(&self) -> Option<(Arc<dyn ControlPlane>, u64)> {
        let control = self.swarm.control().ok()?;
        let term = control.protect().ok()?.points().term_led()?;
        Some((control, term))
    }

    async fn lead(self: &Arc<Self>, control: Arc<dyn ControlPlane>, term: u64) {
        let mut runs = BTreeMap::new();
        let mut images = ImageKeeper::default();
        let mut looked = None;
        let mut empty_starts = EmptyStarts::default();
        while self.leading().is_some_and(|(present, own)| own == term && Arc::ptr_eq(&present, &control)) {
            // Schedules have whole minutes.
            let state = control.state();
            let minute = state.now().0 / 60_000;
            if looked.replace((state.index(), minute)) != looked {
                if let Some((backend, _)) = &self.engine {
                    images.look(backend, &*state);
                }
                empty_starts.look(&control, &*state);
                self.schedule(&*control, &state).await;
                let mut earlier = std::mem::take(&mut runs);
                for document in control.state().documents(&Kind::Points.prefix()) {
                    // One that cannot be read is a finding.
                    let Some(job) = document.read::<Points>().ok().and_then(|points| points.running().cloned()) else {
                        continue;
                    };
                    let stack = document.namespace().to_owned();
                    let number = job.number;
                    let key = (stack.clone(), number, job.error.as_deref() == Some(CANCELLED));
                    let run = Run { keeper: Arc::clone(self), control: Arc::clone(&control), stack, number };
                    let task = earlier
                        .remove(&key)
                        .unwrap_or_else(|| AbortOnDropHandle::new(skep_io::task::spawn(run.finish())));
                    runs.insert(key, task);
                }
            }
            sleep(TICK).await;
        }
    }

    async fn schedule(&self, control: &dyn ControlPlane, state: &Arc<dyn ClusterState>) {
        let may_write = state.cluster().is_some_and(|cluster| !cluster.backup_targets.is_empty())
            && state.document(&restored_path()).is_none();
        let kinds: &[Kind] = if may_write { &[Kind::Stack, Kind::Namespace, Kind::Points] } else { &[Kind::Points] };
        let documents = kinds.iter().flat_map(|kind| state.documents(&kind.prefix()));
        let mut stacks: BTreeSet<_> = documents.map(|document| document.namespace().to_owned()).collect();
        stacks.extend(state.documents(&format!("{}/", namespace::RESOURCE)).iter().map(|one| one.name().to_owned()));
        for stack in stacks {
            if let Err(error) = self.schedule_stack(control, state, &stack, may_write).await {
                tracing::debug!(stack, %error, "no backup of the stack is begun");
            }
        }
    }

    /// The first backup of a schedule is due at once. A namespace that only the default covers waits for its time, because
    /// it may have just been created for a restore, which takes the latest backup.
    async fn schedule_stack(
        &self,
        control: &dyn ControlPlane,
        state: &Arc<dyn ClusterState>,
        stack: &str,
        may_write: bool,
    ) -> Result<(), StackError> {
        let before = state.points(stack)?;
        let now = state.now();
        if before.running().is_some() {
            return Ok(());
        }
        // Data that a restore has only partly replaced is not worth a backup.
        let may_save = || may_write && !before.is_stopped() && has_content(&**state, stack);
        let policy = state.policy(stack)?.filter(|policy| policy.is_on && may_save());
        let mut points = before.clone();
        let is_planned = || self.objects.as_ref().is_none_or(|objects| objects.is_planned(state, stack));
        points.interruption.take_if(|interruption| !interruption.is_stopped && is_planned());
        if let Some(protection) =
            policy.map(|policy| policy.protection()).filter(|protection| !protection.schedule.is_empty())
        {
            let next = control.protect()?.points().next_run(&points.history, &protection).map_err(failed)?;
            let is_first = points.history.scheduled_since.0 == 0;
            if is_first {
                points.history.scheduled_since = now;
                points.history.decided_at = now;
            }
            let is_due =
                if is_first { state.document(&Stack::path(stack)).is_some() } else { next.is_some_and(|at| at <= now) };
            if is_due {
                points.history.decided_at = now;
                points.begin(Work::Backup { target: target_of(&**state, stack, "")?, is_scheduled: true });
            }
        } else if points.history.scheduled_since.0 > 0 {
            points.history.scheduled_since = Timestamp(0);
            points.history.failure = None;
        }
        if points != before {
            change(control, stack, |stored| {
                if *stored == before {
                    stored.clone_from(&points);
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}

impl Run {
    async fn finish(self) {
        while let Err(error) = self.attempt().await {
            tracing::info!(stack = self.stack, %error, "the work on a stack's backups is repeated");
            sleep(TICK).await;
        }
    }

    async fn attempt(&self) -> Result<(), StackError> {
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
    pub async fn wait_for<T>(&self, find: impl Fn(&Arc<dyn ClusterState>) -> Option<T>) -> Result<T, StackError> {
        let mut state = self.control.current_state().await?;
        loop {
            self.work()?;
            if let Some(found) = find(&state) {
                return Ok(found);
            }
            while self.control.state().index() == state.index() {
                sleep(POLL).await;
            }
            state = self.control.state();
        }
    }

    /// Fails on a manager that no longer leads, whose writes would reach the next leader.
    pub fn work(&self) -> Result<&dyn PointWork, ControlError> {
        Some(self.control.protect()?.points()).filter(|work| work.term_led().is_some()).ok_or(ControlError::NoLeader)
    }

    pub fn stacks(&self) -> Result<Stacks, StackError> {
        let Keeper { swarm, workers, engine, .. } = &*self.keeper;
        match engine {
            Some((backend, _)) => Stacks::new(backend.clone()),
            None => Ok(Stacks::without_images(Arc::clone(&self.control), swarm.status().node, *workers)),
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
