//! The tasks of the node, with one worker each.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::model::session::StatusReport;
use skep_proto::model::{TaskId, TaskStatus};
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::step::Goal;
use super::worker::{Deps, Worker};
use crate::executor::TaskUnit;

/// Pause before a worker that has panicked is replaced.
const REPLACE_AFTER: Duration = Duration::from_secs(1);

pub struct Tasks {
    deps: Arc<Deps>,
    workers: BTreeMap<TaskId, watch::Sender<Goal>>,
    running: JoinSet<()>,
    names: HashMap<Id, TaskId>,
    /// The latest statuses of an earlier process, for the first worker of each task.
    recorded: BTreeMap<TaskId, TaskStatus>,
}

impl Tasks {
    /// `recorded` are statuses of an earlier process that the managers may not have.
    pub fn new(deps: Arc<Deps>, recorded: impl IntoIterator<Item = StatusReport>) -> Self {
        let recorded = recorded.into_iter().map(|report| (report.task, report.status)).collect();
        Self { deps, workers: BTreeMap::new(), running: JoinSet::new(), names: HashMap::new(), recorded }
    }

    /// Follows the assignments until `cancel`. Then the workers end, and the containers continue.
    pub async fn run(mut self, cancel: CancellationToken) {
        let mut revisions = self.deps.desired.revisions();
        self.reconcile();
        loop {
            tokio::select! {
                () = cancel.cancelled() => break,
                changed = revisions.changed() => {
                    if changed.is_err() {
                        break;
                    }
                    self.reconcile();
                }
                Some(first) = self.running.join_next_with_id() => {
                    let others = std::iter::from_fn(|| self.running.try_join_next_with_id());
                    let ended = std::iter::once(first).chain(others).collect();
                    self.ended(ended).await;
                }
            }
        }
        self.running.shutdown().await;
    }

    fn reconcile(&mut self) {
        for (task, goal) in self.deps.desired.goals() {
            if let Some(worker) = self.workers.get(&task) {
                worker.send_if_modified(|now| std::mem::replace(now, goal) != goal);
            } else if let Some(unit) = self.deps.desired.unit(task) {
                self.spawn(unit, goal);
            }
        }
    }

    fn spawn(&mut self, unit: TaskUnit, goal: Goal) {
        let id = unit.task.id;
        let (sender, receiver) = watch::channel(goal);
        let worker = Worker::new(Arc::clone(&self.deps), unit, receiver, self.recorded.remove(&id));
        let handle = self.running.spawn(worker.run());
        self.names.insert(handle.id(), id);
        self.workers.insert(id, sender);
    }

    /// Workers have ended because their tasks are removed, or because they panicked.
    async fn ended(&mut self, ended: Vec<Result<(Id, ()), JoinError>>) {
        let mut removed = Vec::new();
        for result in ended {
            let id = result.as_ref().map_or_else(JoinError::id, |(id, ())| *id);
            let Some(task) = self.names.remove(&id) else { continue };
            self.workers.remove(&task);
            if result.is_ok() {
                removed.push(task);
                continue;
            }
            error!(task.id = %task, "the worker of a task has panicked; another one continues");
            self.recorded.extend(self.deps.reports.last(task).map(|report| (task, report.status)));
            tokio::time::sleep(REPLACE_AFTER).await;
        }
        // Together, so that they share a commit.
        let stored = join_all(removed.iter().map(|task| self.deps.desired.forget(*task))).await;
        for (task, result) in removed.iter().zip(stored) {
            if let Err(error) = result {
                warn!(task.id = %task, error = %skep_proto::chain(&error), "cannot store the removal of a task; it is checked again after a restart");
            }
        }
        self.reconcile();
    }
}
