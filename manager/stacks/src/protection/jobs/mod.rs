//! The leader's duty that runs the stored job of each stack: a backup, a restore, a removal or a copy of data.
//!
//! A job is a sequence of steps. A step reads and writes, and never waits for the cluster: it returns a [`Wait`] and
//! the step that follows. The planner judges that wait in each new state, and the job has no task until it is over.
//!
//! | file | job |
//! |---|---|
//! | `wait` | pure: all that a job can wait for |
//! | `run` | takes one step, and ends the job |
//! | `backup`, `restore`, `preview_data`, `garbage` | the steps of each kind of job |
//! | `parts` | has nodes fetch data and put it in place, for a restore and for a copy |
//! | `namespace`, `image_files` | the share of kubectl's objects, and of images, in those steps |
//!
//! Guarantees:
//! - All that a job must not lose is in its stack's [`Points`]. What one step hands to the next has secrets, and stays
//!   in the leader's memory.
//! - A new leader begins the stored [stage](skep_proto::model::stack::points::Stage) again, and so does a run after a
//!   temporary failure. The time limit of a wait then begins again too.

mod backup;
mod garbage;
mod image_files;
mod namespace;
mod parts;
mod preview_data;
mod restore;
mod run;
mod wait;

pub use self::image_files::clear_scratch;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_control::duties::{Duty, Outcome, Runs};
use skep_control::protection::PointWork;
use skep_core::namespace_objects::NamespaceObjects;
use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::model::Timestamp;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::points::Points;
use tokio::sync::Mutex;

use self::backup::BackupStep;
use self::preview_data::CopyStep;
use self::restore::RestoreStep;
use self::run::Run;
use self::wait::Wait;
use super::CANCELLED;
use super::restoration::Restoration;
use crate::Stacks;

/// Pause after a run that could not finish.
const RETRY: Duration = Duration::from_secs(1);

/// Serves one term.
pub struct Keeper {
    control: Arc<dyn PointWork>,
    stacks: Stacks,
    engine: Option<Engine>,
    objects: Option<Arc<dyn NamespaceObjects>>,
    /// Held for changes of the repositories that all stacks share.
    shared: Mutex<()>,
}

/// Reaches images and snapshots.
struct Engine {
    backend: Backend,
    /// For the files of images.
    scratch: PathBuf,
}

/// A cancellation makes it another job, and so ends the step or the wait that is in progress.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredJob {
    pub(super) stack: String,
    pub(super) number: u64,
    pub(super) is_cancelled: bool,
}

/// What a step returns.
#[derive(Clone)]
pub enum Progress {
    Done,
    Pending(Arc<Pending>),
}

pub struct Pending {
    wait: Wait,
    next: Next,
}

enum Next {
    /// Begins the stored stage again.
    Begin,
    Backup(BackupStep),
    Restore(Arc<Restoration>, RestoreStep),
    Copy(CopyStep),
}

#[async_trait]
impl Duty for Keeper {
    type Job = StoredJob;
    type Note = Progress;
    const NAME: &'static str = "recovery points";
    /// A stack is down between several steps of its restore.
    const PLAN_INTERVAL: Duration = Duration::from_millis(100);

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<StoredJob> {
        stored(state)
    }

    fn due_at(&self, state: &Arc<View>, job: &StoredJob, runs: Runs<Progress>) -> Option<Timestamp> {
        match pending(&runs) {
            Some(pending) => pending.wait.ends_at(state, &job.stack, self.objects.as_deref()),
            None => Some(runs.retry_at(RETRY)),
        }
    }

    async fn run(self: Arc<Self>, job: StoredJob, runs: Runs<Progress>) -> Outcome<Progress> {
        let control = Arc::clone(&self.control);
        let run = Run { keeper: self, control, stack: job.stack, number: job.number };
        match run.advance(pending(&runs)).await {
            Ok(progress) => Outcome::Done(progress),
            Err(error) => {
                tracing::info!(stack = run.stack, %error, "the work on a stack's backups is repeated");
                Outcome::Failed
            }
        }
    }
}

impl Keeper {
    /// For a manager without an engine and without a Kubernetes API. `stacks` applies the releases of restores.
    pub fn new(control: Arc<dyn PointWork>, stacks: Stacks) -> Self {
        Self { control, stacks, engine: None, objects: None, shared: Mutex::default() }
    }

    /// Jobs then include images, and can make snapshots. `scratch` is the keeper's own folder, on a disk.
    #[must_use]
    pub fn with_engine(self, backend: Backend, scratch: PathBuf) -> Self {
        Self { engine: Some(Engine { backend, scratch }), ..self }
    }

    /// Jobs then include the objects and pods of kubectl.
    #[must_use]
    pub fn with_objects(self, objects: Arc<dyn NamespaceObjects>) -> Self {
        Self { objects: Some(objects), ..self }
    }

    /// Removes the files that cancelled jobs have left.
    pub async fn end_term(&self) {
        let Some(engine) = &self.engine else { return };
        let _shared = self.shared.lock().await;
        clear_scratch(&engine.scratch).await;
    }

    fn is_over(&self, wait: &Wait, state: &Arc<View>, stack: &str) -> bool {
        wait.ends_at(state, stack, self.objects.as_deref()).is_some_and(|at| at <= state.now())
    }
}

impl Progress {
    fn after(wait: Wait, next: Next) -> Self {
        Self::Pending(Arc::new(Pending { wait, next }))
    }
}

pub(super) fn stored(state: &View) -> BTreeSet<StoredJob> {
    let mut jobs = BTreeSet::new();
    for document in state.documents(&Kind::Points.prefix()) {
        // One that cannot be read is a finding.
        if let Ok(points) = document.read::<Points>()
            && let Some(job) = points.running()
        {
            let stack = document.namespace().to_owned();
            let is_cancelled = job.error.as_deref() == Some(CANCELLED);
            jobs.insert(StoredJob { stack, number: job.number, is_cancelled });
        }
    }
    jobs
}

/// What the last step has left. A step that has failed since may have done only a part of its work.
fn pending(runs: &Runs<Progress>) -> Option<Arc<Pending>> {
    match &runs.done.as_ref()?.note {
        Progress::Pending(pending) if runs.failures == 0 => Some(Arc::clone(pending)),
        Progress::Pending(_) | Progress::Done => None,
    }
}
