//! Reported statuses on their way into the store: which are accepted, which are proposed, and when.
//!
//! States that a task usually leaves quickly (accepted, preparing, starting) are held back for a second: a container
//! start of 20 ms then costs one status, not five.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use skep_core::assignments::TaskFacts;
use skep_proto::model::session::StatusReport;
use skep_proto::model::{NodeId, TaskId, TaskState, TaskStatus};
use tokio::time::Instant;

use crate::store::State;

/// How long a transient state is held back.
pub const TRANSIENT_DELAY: Duration = Duration::from_secs(1);
/// Statuses in one proposal at most. Its entry keeps room for a mesh address after the last one.
pub const BATCH: usize = crate::store::MAX_ENTRY_CHANGES - 1;
/// Time between two proposals, in which statuses are collected. The first status after a pause is proposed at once.
pub const COLLECT_TIME: Duration = Duration::from_millis(10);

/// A reported status that is to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusUpdate {
    pub task: TaskId,
    /// The node that reported it; the store checks again that the task is assigned to it.
    pub node: NodeId,
    pub status: TaskStatus,
    /// Address of the task's link to its node, which the routing mesh connects to. `None` keeps the recorded one.
    pub mesh: Option<IpAddr>,
}

/// Why a reported status is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ignored {
    /// The task was removed, or is assigned to another node.
    NotItsTask,
    /// Only managers set this state.
    NotItsState,
    /// The store has this state, or a later one.
    Outdated,
}

/// Whether a status that `node` reports is to be proposed.
///
/// # Errors
/// [`Ignored`] when it is not.
pub fn accept(view: &State, node: NodeId, report: &StatusReport) -> Result<StatusUpdate, Ignored> {
    let task = TaskFacts::find(view, report.task).filter(|task| task.node == Some(node)).ok_or(Ignored::NotItsTask)?;
    let state = report.status.state;
    if !(TaskState::Accepted..=TaskState::Rejected).contains(&state) {
        return Err(Ignored::NotItsState);
    }
    let mesh = report.mesh;
    let reason = &report.status.reason;
    // The status of a pod is compared when it is proposed, since another one may be queued.
    let is_new = || {
        mesh.or(task.mesh) != task.mesh
            || report.status.pod.is_some()
            || (reason.is_some() && *reason != view.reason(task.handle))
    };
    if state < task.state || task.state.is_terminal() || (state == task.state && !is_new()) {
        return Err(Ignored::Outdated);
    }
    Ok(StatusUpdate { task: report.task, node, status: report.status.clone(), mesh })
}

/// Whether a task usually leaves the state quickly.
fn is_transient(state: TaskState) -> bool {
    match state {
        TaskState::Accepted | TaskState::Preparing | TaskState::Starting => true,
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Ready
        | TaskState::Running
        | TaskState::Complete
        | TaskState::Shutdown
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Remove
        | TaskState::Orphaned => false,
    }
}

/// The last status of each task that waits to be proposed, so that there are never more statuses than tasks.
#[derive(Debug, Default)]
pub struct StatusQueue {
    ready: BTreeMap<TaskId, StatusUpdate>,
    /// Transient states, and until when they are held back.
    delayed: HashMap<TaskId, (StatusUpdate, Instant)>,
    /// The times in `delayed` in ascending order, and those of statuses that were replaced since.
    times: VecDeque<(Instant, TaskId)>,
}

impl StatusQueue {
    /// Queues a status. It is dropped when a later state of the task is queued.
    pub fn push(&mut self, update: StatusUpdate, now: Instant) {
        let task = update.task;
        let state = update.status.state;
        if self.ready.get(&task).is_some_and(|waiting| waiting.status.state > state) {
            return;
        }
        if is_transient(state) {
            match self.delayed.get_mut(&task) {
                Some((waiting, _)) if waiting.status.state > state => {}
                // The new status explains more: what keeps the task in this state.
                Some((waiting, _)) if waiting.status.state == state => *waiting = update,
                _ => {
                    self.delayed.insert(task, (update, now + TRANSIENT_DELAY));
                    self.times.push_back((now + TRANSIENT_DELAY, task));
                }
            }
        } else {
            self.delayed.remove(&task);
            self.ready.insert(task, update);
        }
    }

    /// Queues statuses again that could not be proposed, unless a later one of the task is queued.
    pub fn put_back(&mut self, batch: Vec<StatusUpdate>) {
        for update in batch {
            self.ready.entry(update.task).or_insert(update);
        }
    }

    /// Whether a status is to be proposed at `now`.
    pub fn is_due(&mut self, now: Instant) -> bool {
        self.release(now);
        !self.ready.is_empty()
    }

    /// When a delayed status may be due next.
    pub fn next(&self) -> Option<Instant> {
        self.times.front().map(|(due, _)| *due)
    }

    /// Takes at most [`BATCH`] statuses.
    pub fn take(&mut self, now: Instant) -> Vec<StatusUpdate> {
        self.release(now);
        let keys: Vec<TaskId> = self.ready.keys().take(BATCH).copied().collect();
        keys.iter().filter_map(|task| self.ready.remove(task)).collect()
    }

    /// Number of statuses that are ready to be proposed.
    pub fn len(&self) -> usize {
        self.ready.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    fn release(&mut self, now: Instant) {
        let due = self.times.partition_point(|(due, _)| *due <= now);
        for (_, task) in self.times.drain(..due) {
            if let Entry::Occupied(delayed) = self.delayed.entry(task)
                && delayed.get().1 <= now
            {
                let (update, _) = delayed.remove();
                let later = self.ready.get(&task).is_some_and(|w| w.status.state >= update.status.state);
                if !later {
                    self.ready.insert(task, update);
                }
            }
        }
    }
}
