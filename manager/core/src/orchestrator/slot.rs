//! One slot of a service, judged by its tasks.

use std::collections::BTreeMap;

use skep_proto::model::{Service, TaskState, Timestamp};

use super::restart::{self, Decision};
use super::{MustMove, desire, in_place, must_move};
use crate::placement::budget::Kept;
use crate::placement::holder;
use crate::store::{Change, Group, ServiceRef, State, TaskRow};

/// Attempts for a failed task of a scheduled run whose policy sets no limit: Kubernetes' number (batch/v1, `JobSpec`,
/// `backoffLimit`).
const SCHEDULED_ATTEMPTS: u64 = 6;

/// The tasks of one slot of a service, with their handles. As in swarmkit, a node counts as a slot of a global service.
#[derive(Debug, Clone, Default)]
pub struct Slot<'a> {
    tasks: Vec<(u32, &'a TaskRow)>,
}

/// What a slot needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It has no task and may get one.
    Empty,
    /// It has a live task that may stay.
    Occupied(Occupied),
    /// Its task must be replaced.
    Replace {
        /// When the replacement may start; `None` for at once.
        at: Option<Timestamp>,
        /// Restarts that count against the policy's limit.
        restarts: Vec<u64>,
    },
    /// Its task was rejected by its node. It must be replaced, but not yet.
    Wait {
        /// When to judge again.
        until: Timestamp,
    },
    /// Its task has terminated, and the restart policy allows no replacement.
    Finished,
}

/// The live tasks of a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Occupied {
    /// Handle of the newest live task.
    pub newest: u32,
    /// Version of its spec.
    pub spec_version: u64,
    pub is_running: bool,
    /// Other live tasks, which an update will stop.
    pub older: Vec<u32>,
}

impl<'a> Slot<'a> {
    /// All slots of a service that have tasks, by [`TaskRow::slot_key`].
    pub fn all(state: &'a State, service: ServiceRef) -> BTreeMap<u32, Self> {
        let mut slots: BTreeMap<u32, Self> = BTreeMap::new();
        for (handle, row) in state.rows_of_service(service).filter(|(_, row)| !row.is_step()) {
            slots.entry(row.slot_key()).or_default().push(handle, row);
        }
        slots
    }

    pub fn push(&mut self, handle: u32, row: &'a TaskRow) {
        self.tasks.push((handle, row));
    }

    pub fn tasks(&self) -> impl DoubleEndedIterator<Item = (u32, &'a TaskRow)> + Clone + '_ {
        self.tasks.iter().copied()
    }

    pub fn newest(&self) -> Option<(u32, &'a TaskRow)> {
        self.tasks().max_by_key(|(handle, row)| (row.created_index, *handle))
    }

    pub fn newest_live(&self) -> Option<(u32, &'a TaskRow)> {
        self.tasks().filter(|(_, row)| row.is_live()).max_by_key(|(handle, row)| (row.created_index, *handle))
    }

    /// Whether the newest task was created from a spec other than the spec in force.
    pub fn is_outdated(&self, service: &Service) -> bool {
        self.newest().is_some_and(|(_, row)| row.spec_version != service.spec_version)
    }

    /// Whether a live task is on a lost node.
    pub fn is_lost(&self, state: &State) -> bool {
        self.tasks().any(|(_, row)| row.is_live() && must_move(state, row) == Some(MustMove::Lost))
    }

    /// Stops all tasks that are not being stopped yet.
    pub fn stop(&self) -> impl Iterator<Item = Change> + '_ {
        self.tasks().filter_map(|(handle, row)| desire(handle, row, TaskState::Shutdown))
    }

    /// Stops the tasks and creates a new one, in one group.
    pub fn replace(&self, creation: Change) -> Group {
        self.stop().chain([creation]).collect::<Vec<_>>().into()
    }

    /// Decides what the slot needs.
    pub fn judge(&self, state: &State, now: Timestamp) -> Verdict {
        self.judge_keeping(state, now, &Kept::new())
    }

    /// Like [`Self::judge`], but the `kept` tasks stay on their nodes.
    pub(super) fn judge_keeping(&self, state: &State, now: Timestamp, kept: &Kept) -> Verdict {
        let must_move = |state, row: &TaskRow| if kept.contains_key(&row.id) { None } else { must_move(state, row) };
        let mut live: Vec<(u32, &TaskRow)> = self.tasks().filter(|(_, row)| row.is_live()).collect();
        live.sort_by_key(|(handle, row)| (row.created_index, *handle));
        // During an update, the node of the next task may be lost or drained while the present task still runs.
        if let [.., (_, present), (_, next)] = live.as_slice()
            && must_move(state, next).is_some()
            && must_move(state, present).is_none()
        {
            let last = live.len() - 1;
            live.swap(last - 1, last);
        }
        if let Some((newest, row)) = live.last().copied() {
            return match must_move(state, row) {
                // The replacement starts at once: a restart delay would gain nothing.
                Some(MustMove::Lost | MustMove::Unwanted) => {
                    let restarts = state.extra(newest).map(|e| e.restarts.clone()).unwrap_or_default();
                    Verdict::Replace { at: None, restarts }
                }
                None => Verdict::Occupied(Occupied {
                    newest,
                    spec_version: row.spec_version,
                    is_running: row.state == TaskState::Running
                        && !(in_place::is_unready(state, newest) && in_place::has_failed(state, newest, row)),
                    older: live[..live.len() - 1].iter().map(|(handle, _)| *handle).collect(),
                }),
            };
        }
        // A task that was stopped leaves its slot empty. If a task terminated by itself, the restart policy decides.
        let Some((handle, row)) = self.newest().filter(|(_, row)| row.desired <= TaskState::Running) else {
            return Verdict::Empty;
        };
        match decide(state, handle, row, now) {
            Decision::Replace { at, restarts } => Verdict::Replace { at: Some(at), restarts },
            Decision::Wait { until } => Verdict::Wait { until },
            Decision::Leave => Verdict::Finished,
        }
    }

    /// Starts the prepared tasks whose start time has come, or whose slot's other tasks have stopped. Also returns when
    /// the next task is due.
    pub fn start_ready(&self, state: &State, now: Timestamp) -> (Vec<Change>, Option<Timestamp>) {
        let mut starts = Vec::new();
        let mut next = None;
        for (handle, row) in self.tasks().filter(|(_, row)| row.desired == TaskState::Ready && row.is_live()) {
            let start_ms = state.extra(handle).map_or(0, |e| e.start_ms);
            let is_member = holder::is_member(state, row);
            // Whether a task on a lost node has stopped is unknown, so only a member waits for it.
            let others_stopped = self
                .tasks()
                .all(|(other, r)| other == handle || r.is_dead() || (!is_member && holder::is_lost(state, r)));
            if start_ms > now.0 {
                let at = Timestamp(start_ms);
                next = Some(next.map_or(at, |n: Timestamp| n.min(at)));
            } else if (start_ms > 0 && !is_member) || others_stopped {
                starts.extend(desire(handle, row, TaskState::Running));
            }
        }
        (starts, next)
    }
}

/// Whether a task of the spec in force has exited, and its slot gets no other one although it could.
pub(super) fn is_final(state: &State, service: &Service, handle: u32, row: &TaskRow, now: Timestamp) -> bool {
    let has_lost_its_node = row.slot == 0 && must_move(state, row).is_some();
    let has_completed = service.spec.mode.is_job() && row.has_completed();
    row.is_dead()
        && row.spec_version == service.spec_version
        && !has_lost_its_node
        && (has_completed || decide(state, handle, row, now) == Decision::Leave)
}

/// Applies the restart policy to a task that has terminated. The delay begins when the cluster recorded the exit,
/// because the node's clock may be so far behind that the delay would be over already.
pub(super) fn decide(state: &State, handle: u32, row: &TaskRow, now: Timestamp) -> Decision {
    let mut policy = state.spec_of(row).and_then(|spec| spec.task.restart.clone()).unwrap_or_default();
    // The node stopped this task because the task whose network it shared has exited. That is no failure, and needs no
    // delay.
    if row.state == TaskState::Shutdown && state.spec_of(row).is_some_and(|spec| spec.task.shared_network().is_some()) {
        let restarts = state.extra(handle).map(|extra| extra.restarts.clone()).unwrap_or_default();
        return Decision::Replace { at: now, restarts };
    }
    if state.spec_of(row).is_some_and(|spec| spec.task.restarts_in_place) {
        let was_restarted = || state.task_at(handle).and_then(|task| task.status.pod).is_some_and(|pod| pod.ends() > 0);
        if !matches!(row.state, TaskState::Complete | TaskState::Failed) {
            // The task's policy covers only the program's own exits, so the default policy applies here.
            policy = skep_proto::model::task::RestartPolicy::default();
        } else if policy.max_attempts.is_some_and(|most| most > 0) && was_restarted() {
            // The node has already made the attempts that the policy allows.
            return Decision::Leave;
        }
    }
    let is_scheduled =
        row.service.and_then(|service| state.services().lookup(service)).is_some_and(|s| s.runs.is_some());
    if is_scheduled {
        // A failed run may have done part of its work, so it is repeated only if the spec has a restart policy. A
        // rejected task has not run, and is safe to repeat.
        if row.state == TaskState::Failed && state.spec_of(row).is_some_and(|spec| spec.task.restart.is_none()) {
            return Decision::Leave;
        }
        // Without a limit, a run that always fails would prevent all later runs. Zero still means no limit.
        policy.max_attempts.get_or_insert(SCHEDULED_ATTEMPTS);
    }
    let earlier = state.extra(handle).map(|e| e.restarts.clone()).unwrap_or_default();
    restart::decide(&policy, row.state, Timestamp(row.updated_ms), &earlier, now)
}
