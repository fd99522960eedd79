//! Statuses to be sent to the managers.
//!
//! Only the latest status of a task counts. It is kept across reconnects and restarts of the agent until the managers
//! confirm it: each assignment of a task carries the state that they know.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::session::StatusReport;
use skep_proto::model::{TaskId, TaskState, TaskStatus};
use skep_proto::text::clip;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::network::withdrawals::Withdrawals;
use crate::state::{LocalState, StateError, Write};

/// Time between two messages, in which statuses are collected. The first one after a pause is sent at once.
pub const GATHER: Duration = Duration::from_millis(10);
/// A state that usually lasts milliseconds is reported only when it lasts this long.
const LINGER: Duration = Duration::from_secs(1);
/// A status that the managers do not confirm is sent again after this time.
const RESEND: Duration = Duration::from_secs(5);
/// The statuses of pods are repeated this long after a session began. They have no order within a state, so one that
/// the previous manager was still proposing may have replaced a newer one.
const REPEAT: Duration = Duration::from_secs(60);
/// Limit of statuses in one message, which may have 4 MiB. A status has up to 26 KiB.
const BATCH: usize = 128;

pub struct Reports {
    state: LocalState,
    inner: Mutex<Inner>,
    wake: Notify,
    /// For the node's own network, which does not wait for the managers.
    pub(crate) withdrawals: watch::Sender<Withdrawals>,
}

#[derive(Default)]
struct Inner {
    /// The latest status of each task.
    entries: BTreeMap<TaskId, Entry>,
    /// The state that the managers know of each assigned task.
    known: BTreeMap<TaskId, TaskState>,
    /// When the latest message was made.
    taken: Option<Instant>,
    /// See [`REPEAT`].
    repeat_at: Option<Instant>,
}

struct Entry {
    report: StatusReport,
    /// This process has made it.
    is_current: bool,
    /// It was sent at least once.
    sent: bool,
    /// When to send it, or send it again; `None` when the managers have it.
    due: Option<Instant>,
}

impl Inner {
    fn repeat_pods(&mut self, now: Instant) {
        for entry in self.entries.values_mut() {
            if entry.report.status.pod.is_some() && !entry.report.status.state.is_terminal() {
                entry.due = Some(now);
                entry.sent = false;
            }
        }
    }

    fn knows(&self, report: &StatusReport) -> bool {
        self.known.get(&report.task).is_some_and(|known| *known >= report.status.state)
    }
}

impl Reports {
    /// `undelivered` are the statuses that an earlier process could not deliver.
    pub fn new(state: LocalState, undelivered: impl IntoIterator<Item = StatusReport>) -> Self {
        let due = Some(Instant::now());
        let entries = undelivered
            .into_iter()
            .map(clipped)
            .map(|report| (report.task, Entry { report, is_current: false, sent: false, due }))
            .collect();
        Self {
            state,
            inner: Mutex::new(Inner { entries, ..Inner::default() }),
            wake: Notify::new(),
            withdrawals: watch::Sender::default(),
        }
    }

    /// Sends a status, and writes it to disk in the background.
    pub fn publish(&self, report: StatusReport) {
        let report = clipped(report);
        if !self.inner().knows(&report) {
            self.state.write_later(vec![Write::status(&report)]);
        }
        self.enqueue(report);
    }

    /// Keeps a status that the managers have, in case they lose it.
    pub fn remember(&self, report: StatusReport) {
        self.withdrawals.send_if_modified(|all| all.note(&report));
        self.inner().entries.entry(report.task).or_insert(Entry { report, is_current: true, sent: true, due: None });
    }

    /// Writes a status to disk, then sends it.
    ///
    /// # Errors
    /// When it cannot be written. Then it is not sent.
    pub async fn record(&self, report: StatusReport) -> Result<(), StateError> {
        let report = clipped(report);
        self.state.write(vec![Write::status(&report)]).await?;
        self.enqueue(report);
        Ok(())
    }

    fn enqueue(&self, report: StatusReport) {
        self.withdrawals.send_if_modified(|all| all.note(&report));
        let now = Instant::now();
        {
            let mut inner = self.inner();
            let due = match inner.taken {
                _ if is_brief(report.status.state) => now + LINGER,
                Some(taken) => now.max(taken + GATHER),
                None => now,
            };
            let waiting = inner.entries.get(&report.task).filter(|entry| !entry.sent).and_then(|entry| entry.due);
            let due = waiting.map_or(due, |before| before.min(due));
            inner.entries.insert(report.task, Entry { report, is_current: true, sent: false, due: Some(due) });
        }
        self.wake.notify_one();
    }

    /// A session began. Its manager has none of the volatile data and may lack the latest statuses.
    pub fn session_began(&self) {
        let now = Instant::now();
        let mut inner = self.inner();
        inner.repeat_at = Some(now + REPEAT);
        for entry in inner.entries.values_mut() {
            let is_live = !entry.report.status.state.is_terminal();
            if entry.due.is_some() || is_live {
                entry.due = Some(now);
                // An assignment confirms the state, but not whether the task is ready.
                entry.sent &= !is_live;
            }
        }
        self.wake.notify_one();
    }

    /// The managers know the state `observed` of the task. Returns the write that deletes the confirmed status.
    ///
    /// Managers that were restored from a backup know less than they had confirmed. They get the status again.
    pub fn acknowledge(&self, task: TaskId, observed: TaskState) -> Option<Write> {
        let mut inner = self.inner();
        inner.known.insert(task, observed);
        let entry = inner.entries.get_mut(&task)?;
        if entry.report.status.state > observed {
            let is_lost = entry.due.is_none();
            entry.due.get_or_insert_with(Instant::now);
            self.wake.notify_one();
            return is_lost.then(|| Write::status(&entry.report));
        }
        if entry.sent {
            entry.due = None;
        }
        Some(Write::ForgetStatus { task, up_to: observed })
    }

    pub fn last(&self, task: TaskId) -> Option<StatusReport> {
        self.inner().entries.get(&task).map(|entry| entry.report.clone())
    }

    /// The latest status that this process has observed. One of an earlier process may be from before a boot.
    pub fn observed(&self, task: TaskId) -> Option<TaskStatus> {
        self.inner().entries.get(&task).filter(|entry| entry.is_current).map(|entry| entry.report.status.clone())
    }

    pub fn forget(&self, task: TaskId) {
        self.withdrawals.send_if_modified(|all| all.forget(task));
        let mut inner = self.inner();
        inner.entries.remove(&task);
        inner.known.remove(&task);
    }

    /// Waits until statuses are due and returns them. They are returned again later unless they are acknowledged.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub async fn next(&self) -> Vec<StatusReport> {
        loop {
            let wake = self.wake.notified();
            let (batch, next) = self.take(Instant::now());
            if !batch.is_empty() {
                return batch;
            }
            match next {
                Some(at) => tokio::select! {
                    () = wake => {}
                    () = tokio::time::sleep_until(at) => {}
                },
                None => wake.await,
            }
        }
    }

    /// The statuses that are due at `now`, with those that are due within [`GATHER`]. Without one, the time of the
    /// next.
    fn take(&self, now: Instant) -> (Vec<StatusReport>, Option<Instant>) {
        let mut inner = self.inner();
        if inner.repeat_at.take_if(|at| *at <= now).is_some() {
            inner.repeat_pods(now);
        }
        let next = inner.entries.values().filter_map(|entry| entry.due).chain(inner.repeat_at).min();
        if next.is_none_or(|at| at > now) {
            return (Vec::new(), next);
        }
        inner.taken = Some(now);
        let Inner { entries, known, .. } = &mut *inner;
        let horizon = now + GATHER;
        let batch = entries
            .values_mut()
            .filter(|entry| entry.due.is_some_and(|at| at <= horizon))
            .take(BATCH)
            .map(|entry| {
                let is_new = known.get(&entry.report.task).is_none_or(|known| *known < entry.report.status.state);
                entry.due = is_new.then_some(now + RESEND);
                entry.sent = true;
                entry.report.clone()
            })
            .collect();
        (batch, None)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        // Nothing panics while it is locked, and each change leaves the maps consistent.
        self.inner.lock()
    }
}

/// A batch of statuses must fit into one message, or the session would end again and again. The encoding of a status
/// limits its other parts.
fn clipped(mut report: StatusReport) -> StatusReport {
    report.vitals.health.truncate(clip(&report.vitals.health).len());
    report
}

/// Whether the state usually lasts milliseconds.
fn is_brief(state: TaskState) -> bool {
    matches!(state, TaskState::Assigned | TaskState::Accepted | TaskState::Preparing | TaskState::Starting)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::status::{PodContainerStatus, PodStatus, Reason, TaskPhase};

    use super::*;
    use crate::test_support::{report, scratch_state};

    #[tokio::test(start_paused = true)]
    async fn only_the_latest_status_of_a_task_is_sent_and_simultaneous_ones_share_a_message() {
        let reports = Reports::new(scratch_state(), []);
        let began = Instant::now();
        reports.publish(report(1, TaskState::Accepted));
        reports.publish(report(1, TaskState::Ready));
        reports.publish(report(2, TaskState::Running));
        let batch = reports.next().await;
        assert_eq!(batch, [report(1, TaskState::Ready), report(2, TaskState::Running)]);
        assert_eq!(began.elapsed(), Duration::ZERO);
        reports.publish(report(3, TaskState::Running));
        assert_eq!(reports.next().await, [report(3, TaskState::Running)]);
        assert_eq!(began.elapsed(), GATHER);
    }

    #[tokio::test(start_paused = true)]
    async fn statuses_with_long_texts_fit_into_a_message() {
        use skep_proto::model::session::AgentMessage;
        use skep_wire::convert::{decode, encode};
        let reports = Reports::new(scratch_state(), []);
        for task in 0..1000 {
            let mut long = report(task, TaskState::Rejected);
            let text = "x".repeat(300_000);
            long.status.message = text.clone();
            long.vitals.health = text.clone();
            // The longest that is sent with its code.
            long.status.reason = Some(Reason::other(&text[..5000]));
            let container = PodContainerStatus { restarts: u32::MAX, ..Default::default() };
            long.status.pod = Some(PodStatus { phase: TaskPhase::Ready, containers: vec![container; 1000] });
            reports.publish(long);
        }
        let received = decode(&encode(&AgentMessage::Statuses(reports.next().await)));
        assert!(matches!(received, Ok(AgentMessage::Statuses(all)) if all.len() == BATCH));
    }

    #[tokio::test(start_paused = true)]
    async fn a_brief_state_is_reported_only_when_it_lasts() {
        let reports = Reports::new(scratch_state(), []);
        let began = Instant::now();
        reports.publish(report(1, TaskState::Preparing));
        assert_eq!(reports.next().await, [report(1, TaskState::Preparing)]);
        assert_eq!(began.elapsed(), LINGER);
    }

    #[tokio::test(start_paused = true)]
    async fn a_status_is_sent_again_until_it_is_acknowledged() {
        let reports = Reports::new(scratch_state(), []);
        reports.publish(report(1, TaskState::Failed));
        reports.next().await;
        assert!(reports.acknowledge(TaskId(1), TaskState::Running).is_none());
        let began = Instant::now();
        assert_eq!(reports.next().await, [report(1, TaskState::Failed)]);
        assert_eq!(began.elapsed(), RESEND);
        assert!(reports.acknowledge(TaskId(1), TaskState::Failed).is_some());
        assert!(tokio::time::timeout(Duration::from_secs(60), reports.next()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn managers_that_were_restored_get_the_statuses_that_they_have_lost() {
        let reports = Reports::new(scratch_state(), []);
        reports.publish(report(1, TaskState::Shutdown));
        reports.next().await;
        reports.acknowledge(TaskId(1), TaskState::Shutdown);
        reports.remember(report(2, TaskState::Failed));
        assert!(tokio::time::timeout(Duration::from_secs(60), reports.next()).await.is_err());
        for task in [1, 2] {
            assert!(reports.acknowledge(TaskId(task), TaskState::Running).is_some(), "it is stored again");
        }
        assert_eq!(reports.next().await, [report(1, TaskState::Shutdown), report(2, TaskState::Failed)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_session_receives_live_tasks_again_and_ended_ones_only_if_unacknowledged() {
        let reports = Reports::new(scratch_state(), []);
        for (task, state) in [(1, TaskState::Running), (2, TaskState::Failed), (3, TaskState::Failed)] {
            reports.publish(report(task, state));
        }
        reports.next().await;
        reports.acknowledge(TaskId(1), TaskState::Running);
        reports.acknowledge(TaskId(2), TaskState::Failed);
        reports.session_began();
        // The first assignments may arrive before any status is sent.
        reports.acknowledge(TaskId(1), TaskState::Running);
        assert_eq!(reports.next().await, [report(1, TaskState::Running), report(3, TaskState::Failed)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_status_of_a_pod_is_repeated_once_in_each_session() {
        let reports = Reports::new(scratch_state(), []);
        let mut pod = report(1, TaskState::Running);
        pod.status.pod = Some(PodStatus { phase: TaskPhase::Ready, containers: Vec::new() });
        for known in [pod.clone(), report(2, TaskState::Running)] {
            reports.acknowledge(known.task, TaskState::Running);
            reports.remember(known);
        }
        let began = Instant::now();
        reports.session_began();
        assert_eq!(reports.next().await.len(), 2);
        assert_eq!((reports.next().await, began.elapsed()), (vec![pod], REPEAT));
        assert!(tokio::time::timeout(REPEAT * 10, reports.next()).await.is_err());
    }
}
