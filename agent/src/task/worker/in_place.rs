//! The runs of a task whose container is restarted in place: when the next one begins, and what the managers learn.
//!
//! Only this process knows the pauses: after a start of the daemon they begin at the shortest one.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use skep_io::backoff::Backoff;
use skep_proto::model::status::{ContainerRun, PodContainerState, PodStatus, Reason, TaskPhase};
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{HealthStatus, TaskStatus, Timestamp};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{AWAITED_PAUSE, Retry, Worker, awaited_ports, boot_order, unwanted};
use crate::executor::{Cause, Containers, Exit};
use crate::task::step::{self, Goal, Ports, Situation, TaskStep};

/// Docker's pauses: the first one, doubled up to the longest, and the first one again after a good run.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
const GOOD_RUN: Duration = Duration::from_secs(10);
/// For how long after a boot a container without a restart policy is restarted if it fails, because its database may
/// still recover. The managers do the same after a failover.
const RETRY_FOR: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Runs {
    pub restarted_at: Option<Timestamp>,
    /// This process has seen the container run, so that the node has not been off since.
    has_run: bool,
    /// The present run has been ready.
    was_ready: bool,
    /// The last run that ended by itself, and why it failed.
    last: Option<(ContainerRun, Option<Reason>)>,
    /// `None` if the next pause is the first one.
    backoff: Option<Backoff>,
    /// When the next attempt may begin; `None` until an end has been counted.
    due: Option<Instant>,
    /// Since when it waits for its dependencies after a boot.
    ordered_since: Option<Instant>,
    /// See [`RETRY_FOR`].
    retried_until: Option<Instant>,
    /// What keeps it from starting.
    obstacle: Option<Reason>,
    published: Option<(PodStatus, Option<Reason>)>,
}

impl Runs {
    /// Why it was failing a moment ago.
    pub fn last_fault(&self, now: Timestamp) -> Option<Reason> {
        let recent = self.last.as_ref().filter(|(run, _)| now.since(run.finished_at) < LONGEST_PAUSE);
        self.published.as_ref()?.1.clone().or_else(|| recent?.1.clone())
    }
}

impl Worker {
    /// Counts an end that is new, and publishes what has changed while the task keeps its state.
    pub(super) async fn follow_run(&mut self) {
        if self.situation.in_place.is_none() || matches!(self.situation.goal, Goal::Shutdown | Goal::Gone) {
            return;
        }
        match self.situation.containers.clone() {
            Containers::Running(running) => {
                self.runs.has_run = true;
                self.situation.is_dispensable = running.health == Some(HealthStatus::Unhealthy)
                    && self.runs.was_ready
                    && self.deps.desired.has_other_replica(&self.unit.task);
            }
            Containers::Ended(exit)
                if self.runs.due.is_none() && step::step(&self.situation) == TaskStep::Restart(Cause::Exited) =>
            {
                self.count_end(&exit).await;
            }
            Containers::Absent | Containers::Created | Containers::Ended(_) => {}
        }
        let status = self.run_status();
        if let Some((pod, reason)) = &status
            && status != self.runs.published
        {
            self.runs.was_ready |= pod.phase == TaskPhase::Ready;
            // A container that is recycled has its end recorded instead.
            if pod.phase == TaskPhase::Unready
                && matches!(reason, Some(Reason::Unhealthy { .. }))
                && step::step(&self.situation) == TaskStep::Wait
            {
                let failure = TaskStatus { at: (self.deps.clock)(), reason: reason.clone(), ..self.status.clone() };
                self.deps.executor.record_failure(&self.unit, &failure).await;
            }
            self.runs.published = status;
            self.publish();
        }
    }

    async fn count_end(&mut self, exit: &Exit) {
        let run = match exit.pod.as_ref().and_then(|pod| pod.containers.first()?.state) {
            Some(PodContainerState::Ended { run }) => run,
            _ => self.run_until_now(exit),
        };
        let was_good = self.runs.was_ready && run.finished_at.since(run.started_at) >= GOOD_RUN;
        if was_good {
            self.runs.backoff = None;
        }
        let pause = self.runs.backoff.get_or_insert_with(|| Backoff::new(FIRST_PAUSE, LONGEST_PAUSE)).next_pause();
        self.runs.due = Some(Instant::now() + pause);
        let reason = step::reason_of_end(&self.situation, exit);
        self.runs.last = Some((run, reason.clone()));
        let status = TaskStatus { at: run.finished_at, reason, exit_code: Some(exit.code), ..self.status.clone() };
        self.deps.executor.record_failure(&self.unit, &status).await;
    }

    fn run_until_now(&self, exit: &Exit) -> ContainerRun {
        ContainerRun {
            exit_code: exit.code,
            is_out_of_memory: exit.is_out_of_memory,
            started_at: self.runs.restarted_at.unwrap_or(self.status.at),
            finished_at: (self.deps.clock)(),
        }
    }

    /// The container's status, and why it is not ready. `None` unless the task restarts in place and continues.
    pub(super) fn run_status(&self) -> Option<(PodStatus, Option<Reason>)> {
        if self.situation.in_place.is_none() || self.status.state.is_terminal() {
            return None;
        }
        let (pod, (phase, reason)) = match &self.situation.containers {
            Containers::Running(running) => (&running.pod, readiness(running.health, &self.situation)),
            Containers::Ended(exit) => match step::step(&self.situation) {
                TaskStep::Restart(Cause::Stopped) => (&exit.pod, (TaskPhase::Stopped, None)),
                TaskStep::Restart(Cause::Exited) => {
                    let reason = self.runs.obstacle.clone().or_else(|| step::reason_of_end(&self.situation, exit));
                    (&exit.pod, (TaskPhase::BackingOff, reason))
                }
                TaskStep::Restart(_) => (&exit.pod, (TaskPhase::Initializing, self.runs.obstacle.clone())),
                _ => return None,
            },
            Containers::Absent | Containers::Created => return None,
        };
        let mut container = pod.as_ref().and_then(|pod| pod.containers.first().cloned()).unwrap_or_default();
        container.is_ready = phase == TaskPhase::Ready;
        container.last_run = self.runs.last.as_ref().map(|(run, _)| *run);
        // The store forgets a reason only together with a change of the container's status.
        if let Some(reason @ Reason::BadAnswer { .. }) = &reason {
            container.message = reason.to_string();
        }
        if phase == TaskPhase::BackingOff {
            container.state = Some(PodContainerState::BackingOff);
        }
        Some((PodStatus { phase, containers: vec![container] }, reason))
    }

    pub(super) async fn restart(&mut self, cause: Cause) {
        if cause == Cause::Stopped {
            self.runs.due = None;
            self.runs.backoff = None;
            self.runs.obstacle = None;
        }
        let deps = Arc::clone(&self.deps);
        let unit = self.unit.clone();
        let mut goal = self.goal.clone();
        let is_due = tokio::select! {
            biased;
            () = unwanted(&mut goal) => return,
            () = deps.executor.wait_for_request(&unit, cause) => false,
            is_due = self.wait_until_due(cause) => is_due,
        };
        if is_due {
            if cause != Cause::Exited {
                self.runs.last = None;
            }
            if cause == Cause::Reboot {
                self.begin_retries();
            }
            self.start_again().await;
        }
        self.observe().await;
    }

    fn begin_retries(&mut self) {
        if let Some(policy) = &mut self.situation.in_place
            && policy.condition == RestartCondition::None
        {
            policy.condition = RestartCondition::OnFailure;
            self.runs.retried_until = Some(Instant::now() + RETRY_FOR);
        }
    }

    /// Returns to the task's own policy once the retries after a boot are over.
    pub(super) fn end_retries_if_due(&mut self) {
        if self.runs.retried_until.take_if(|until| *until <= Instant::now()).is_some() {
            self.situation.in_place.clone_from(&self.unit.spec.task.restart);
        }
    }

    /// `false` if something else must happen first.
    async fn wait_until_due(&mut self, cause: Cause) -> bool {
        match cause {
            Cause::Stopped => std::future::pending().await,
            Cause::StartRequested if self.runs.obstacle.is_none() => {}
            Cause::StartRequested | Cause::Exited | Cause::Reboot => {
                tokio::time::sleep_until(self.runs.due.unwrap_or_else(Instant::now)).await;
            }
        }
        if !self.runs.has_run && cause != Cause::StartRequested {
            self.deps.desired.wait_until_current(self.unit.task.id).await;
        }
        if !self.prepare_again().await {
            return false;
        }
        let mut obstacle = self.awaited_writer();
        if cause == Cause::Reboot && obstacle.is_none() {
            let waited = self.runs.ordered_since.get_or_insert_with(Instant::now).elapsed();
            obstacle = boot_order::awaited(&self.deps, &self.unit, waited);
        }
        // The worker's own goal may not have followed the latest assignments yet.
        if obstacle.is_some() || !self.deps.desired.goals().contains(&(self.unit.task.id, Goal::Running)) {
            self.runs.obstacle = obstacle;
            tokio::time::sleep(AWAITED_PAUSE).await;
            return false;
        }
        true
    }

    async fn prepare_again(&mut self) -> bool {
        if !self.situation.prepared {
            match self.deps.executor.prepare(&self.unit).await {
                Ok(()) => self.situation.prepared = true,
                Err(error) => self.postpone(error.into_reason()),
            }
        }
        self.situation.prepared
    }

    async fn start_again(&mut self) {
        if let Err(error) = self.deps.executor.restart(&self.unit).await {
            return self.postpone(error.into_reason());
        }
        info!(task.id = %self.unit.task.id, "a container was restarted");
        self.retry = Retry::default();
        self.situation.ports = self.deps.desired.unit(self.unit.task.id).as_ref().map_or(Ports::Open, awaited_ports);
        self.runs.due = None;
        self.runs.obstacle = None;
        self.runs.was_ready = false;
        self.runs.restarted_at = Some((self.deps.clock)());
        self.runs.has_run = true;
    }

    fn postpone(&mut self, reason: Reason) {
        let pause = self.retry.failed().pause;
        warn!(task.id = %self.unit.task.id, %reason, retry_in_seconds = pause.as_secs_f32(), "cannot restart a container");
        self.situation.prepared = false;
        self.runs.due = Some(Instant::now() + pause);
        self.runs.obstacle = Some(reason);
    }

    /// The container is stopped only once it can be started again.
    pub(super) async fn recycle(&mut self) {
        self.runs.was_ready = false;
        if tokio::time::timeout(GOOD_RUN, self.prepare_again()).await != Ok(true) {
            return;
        }
        self.stop().await;
        if let Containers::Ended(exit) = self.situation.containers.clone()
            && self.deps.desired.wants(self.unit.task.id)
        {
            self.count_end(&exit).await;
            self.start_again().await;
            self.observe().await;
        }
    }
}

fn readiness(health: Option<HealthStatus>, situation: &Situation) -> (TaskPhase, Option<Reason>) {
    match (health, &situation.ports) {
        (Some(HealthStatus::Unhealthy), _) => {
            (TaskPhase::Unready, Some(Reason::Unhealthy { is_out_of_memory: false, detail: String::new() }))
        }
        (_, Ports::Closed(reason)) => (TaskPhase::Unready, Some(reason.clone())),
        (Some(HealthStatus::Starting), _) | (_, Ports::Awaited(_)) => (TaskPhase::Unready, None),
        (_, Ports::Failing(reason)) if situation.may_serve() => (TaskPhase::Ready, Some(reason.clone())),
        (_, Ports::Failing(reason)) => (TaskPhase::Unready, Some(reason.clone())),
        (Some(HealthStatus::Healthy) | None, Ports::Open) => (TaskPhase::Ready, None),
    }
}
