//! Runs the steps of one task, one at a time, until the task is removed.

mod boot_order;
mod in_place;

use std::sync::Arc;
use std::time::Duration;

use skep_io::backoff::Backoff;
use skep_proto::model::HealthStatus;
use skep_proto::model::session::{StatusReport, TaskVitals};
use skep_proto::model::status::{Reason, TaskPhase};
use skep_proto::model::{Clock, pre_deploy};
use skep_proto::model::{NodeId, TaskState, TaskStatus};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::ports;
use super::step::{self, Goal, Outcome, Ports, Situation, TaskStep};
use crate::executor::Running;
use crate::executor::{Containers, Executor, ExecutorError, Exit, Seen, TaskUnit, Writer};
use crate::reports::Reports;
use crate::state::StateError;
use crate::state::desired::Desired;

/// First pause after an operation failed; doubled each time.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Longest pause.
const LAST_PAUSE: Duration = Duration::from_secs(10);
/// How long temporary failures before the start are retried. Then the task fails, and can be replaced on another node.
const GIVE_UP_AFTER: Duration = Duration::from_secs(120);
/// How long a stop waits until the node's own network has withdrawn the task. The managers wait for that too, but a node
/// that was down gets the withdrawal and the stop together.
const WITHDRAWAL: Duration = Duration::from_secs(5);
/// Between two looks at what a task waits for before it can be connected.
const AWAITED_PAUSE: Duration = Duration::from_millis(250);

pub struct Deps {
    pub node: NodeId,
    pub executor: Arc<dyn Executor>,
    pub clock: Clock,
    pub reports: Arc<Reports>,
    pub desired: Arc<Desired>,
}

/// The worker of one task.
pub(super) struct Worker {
    deps: Arc<Deps>,
    unit: TaskUnit,
    goal: watch::Receiver<Goal>,
    situation: Situation,
    status: TaskStatus,
    retry: Retry,
    runs: in_place::Runs,
}

/// Failures since the latest success.
struct Retry {
    since: Option<Instant>,
    backoff: Backoff,
}

impl Default for Retry {
    fn default() -> Self {
        Self { since: None, backoff: Backoff::new(FIRST_PAUSE, LAST_PAUSE) }
    }
}

struct RetryTimes {
    /// Before the next attempt.
    pause: Duration,
    /// Since the first failure.
    failing: Duration,
}

impl Retry {
    /// Counts a failure.
    fn failed(&mut self) -> RetryTimes {
        let since = *self.since.get_or_insert_with(Instant::now);
        RetryTimes { pause: self.backoff.next_pause(), failing: since.elapsed() }
    }
}

impl Worker {
    /// `recorded` is the latest status of an earlier process.
    pub(super) fn new(
        deps: Arc<Deps>,
        unit: TaskUnit,
        goal: watch::Receiver<Goal>,
        recorded: Option<TaskStatus>,
    ) -> Self {
        let known = unit.task.observed;
        let status =
            recorded.filter(|status| status.state >= known).unwrap_or_else(|| TaskStatus::new(known, (deps.clock)()));
        let situation = Situation {
            goal: Goal::Ready,
            reached: status.state,
            containers: Containers::Absent,
            prepared: false,
            released: false,
            ports: if status.state < TaskState::Running { awaited_ports(&unit) } else { Ports::Open },
            in_place: unit.spec.task.restarts_in_place.then(|| unit.spec.task.restart.clone().unwrap_or_default()),
            holds_data: unit.spec.task.holds_data(),
            is_dispensable: false,
            connects_at_start: unit.spec.task.connects_at_start(),
        };
        Self { deps, unit, goal, situation, status, retry: Retry::default(), runs: in_place::Runs::default() }
    }

    /// Works until the task is removed.
    ///
    /// # Cancel safety
    /// Safe: the next worker of the task continues from the state on the node and on disk.
    pub(super) async fn run(mut self) {
        self.observe().await;
        if self.situation.reached.is_terminal() {
            self.deps.reports.remember(self.report_now());
        } else {
            // The managers do not have the volatile data of an adopted task.
            self.publish();
        }
        loop {
            self.situation.goal = *self.goal.borrow_and_update();
            self.follow_run().await;
            let step = step::step(&self.situation);
            debug!(task.id = %self.unit.task.id, ?step, "next step");
            match step {
                TaskStep::Report(outcome) => self.report(outcome).await,
                TaskStep::Prepare => self.prepare().await,
                TaskStep::Create => self.create().await,
                TaskStep::Start => self.start().await,
                TaskStep::Restart(cause) => self.restart(cause).await,
                TaskStep::Recycle => self.recycle().await,
                TaskStep::Wait => self.wait().await,
                TaskStep::Probe => self.probe().await,
                TaskStep::Stop => self.stop().await,
                TaskStep::Release => self.release().await,
                TaskStep::Remove => {
                    if self.remove().await {
                        return;
                    }
                }
                TaskStep::Idle => {
                    if self.goal.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Observes the containers, and repeats that until it succeeds.
    async fn observe(&mut self) {
        loop {
            match self.deps.executor.observe(&self.unit).await {
                Ok(containers) => {
                    self.observed(containers);
                    return;
                }
                Err(error) => self.pause("cannot observe the task's containers", &error).await,
            }
        }
    }

    fn observed(&mut self, containers: Containers) {
        if let Containers::Running(running) = &containers {
            self.status.host_ports.clone_from(&running.host_ports);
        }
        self.situation.containers = containers;
        self.end_retries_if_due();
    }

    async fn prepare(&mut self) {
        let result = tokio::select! {
            result = self.deps.executor.prepare(&self.unit) => result,
            () = unwanted(&mut self.goal) => return,
        };
        match result {
            Ok(()) => {
                self.retry = Retry::default();
                self.situation.prepared = true;
            }
            Err(error) => self.failed(error).await,
        }
    }

    async fn create(&mut self) {
        if let Some(reason) = self.deps.executor.awaited(&self.unit).await {
            return self.wait_for(reason).await;
        }
        match self.deps.executor.create(&self.unit).await {
            Ok(()) => {
                self.retry = Retry::default();
                self.observed(Containers::Created);
            }
            Err(error) => self.failed(error).await,
        }
    }

    async fn wait_for(&mut self, reason: Reason) {
        if self.status.reason.replace(reason.clone()) != Some(reason) {
            self.publish();
        }
        _ = tokio::time::timeout(AWAITED_PAUSE, unwanted(&mut self.goal)).await;
    }

    fn awaited_writer(&self) -> Option<Reason> {
        // The managers wait too, but know neither plain containers nor what still runs on a node that was away.
        let is_replaced = |writer: &Writer| writer.task.is_none_or(|task| !self.deps.desired.wants(task));
        let Writer { name, source, .. } = self.deps.executor.other_writers(&self.unit).into_iter().find(is_replaced)?;
        Some(Reason::other(format!("waiting for the container {name} to stop: it writes to {source}")))
    }

    async fn start(&mut self) {
        if let Some(reason) = self.awaited_writer() {
            // The time for its ports does not run yet.
            self.status.at = (self.deps.clock)();
            return self.wait_for(reason).await;
        }
        match self.deps.executor.start(&self.unit).await {
            Ok(running) => {
                self.retry = Retry::default();
                self.status.reason.take_if(|reason| matches!(reason, Reason::DataMissing { .. }));
                let is_starting = running.pod.is_some() && running.health == Some(HealthStatus::Starting);
                self.observed(Containers::Running(running));
                if is_starting {
                    self.publish();
                }
            }
            Err(error) => self.failed(error).await,
        }
    }

    async fn wait(&mut self) {
        let seen = match &self.situation.containers {
            Containers::Running(running) => running.seen(),
            Containers::Absent | Containers::Created | Containers::Ended(_) => Seen::default(),
        };
        let result = tokio::select! {
            result = self.deps.executor.wait(&self.unit, seen.clone()) => result,
            () = unwanted(&mut self.goal) => return,
        };
        match result {
            Ok(containers) => {
                self.retry = Retry::default();
                let is_changed = matches!(&containers, Containers::Running(running) if running.pod != seen.pod
                    || running.awaited != seen.awaited
                    || (running.unready != seen.unready && self.situation.reached == TaskState::Running));
                self.observed(containers);
                if is_changed {
                    self.publish();
                }
            }
            Err(error) => {
                self.pause("cannot wait for the task's containers", &error).await;
                self.observe().await;
            }
        }
    }

    /// The time counts from the state `starting`, which is on disk, or from its first healthy moment.
    async fn probe(&mut self) {
        let deps = Arc::clone(&self.deps);
        let task = self.unit.task.id;
        let is_healthy = matches!(&self.situation.containers, Containers::Running(running) if running.health.is_some());
        let started_at = if is_healthy { (deps.clock)() } else { self.runs.restarted_at.unwrap_or(self.status.at) };
        let started_at = matches!(self.situation.ports, Ports::Awaited(_)).then_some(started_at);
        let ports = tokio::select! {
            ports = ports::probe(&deps, task, started_at, is_healthy, self.situation.ports.clone()) => ports,
            () = self.wait() => return,
        };
        if let Ports::Closed(reason) = &ports
            && self.situation.holds_data
            && self.situation.in_place.is_none()
        {
            self.status.reason = Some(reason.clone());
            self.publish();
        }
        self.situation.ports = ports;
    }

    async fn stop(&mut self) {
        _ = tokio::time::timeout(WITHDRAWAL, self.deps.desired.wait_until_withdrawn(&self.unit.task)).await;
        match self.deps.executor.stop(&self.unit).await {
            Ok(exit) => {
                self.retry = Retry::default();
                self.observed(Containers::Ended(exit));
            }
            Err(error) => {
                self.pause("cannot stop the task", &error).await;
                self.observe().await;
            }
        }
    }

    async fn release(&mut self) {
        match self.deps.executor.release(self.unit.task.id).await {
            Ok(()) => {
                self.retry = Retry::default();
                self.situation.released = true;
            }
            Err(error) => self.pause("cannot release the task's sandbox", &error).await,
        }
    }

    /// Removes the task from the node. `true` if the goal has not changed meanwhile.
    async fn remove(&mut self) -> bool {
        // With a grace first, because the removal kills.
        if matches!(self.situation.containers, Containers::Running(_)) {
            self.stop().await;
            return false;
        }
        match self.deps.executor.remove(self.unit.task.id).await {
            Ok(()) => {
                self.observed(Containers::Absent);
                self.situation.prepared = false;
                self.situation.released = true;
                *self.goal.borrow() == Goal::Gone
            }
            Err(error) => {
                self.pause("cannot remove the task", &error).await;
                self.observe().await;
                false
            }
        }
    }

    /// An operation before or at the start failed: retry it, or report the failure.
    async fn failed(&mut self, error: ExecutorError) {
        let RetryTimes { pause, failing } = self.retry.failed();
        // The failure may come from something that was prepared.
        self.situation.prepared = false;
        // Another node would lack the ConfigMap or Secret too, and a wait for it is no failed attempt of a Job.
        let lacks_data = matches!(error, ExecutorError::Temporary(Reason::DataMissing { .. }));
        if lacks_data {
            self.retry.since = None;
        }
        if lacks_data || (error.is_temporary() && failing < GIVE_UP_AFTER) {
            let reason = error.into_reason();
            if !lacks_data || self.status.reason.as_ref() != Some(&reason) {
                warn!(task.id = %self.unit.task.id, error = %reason, retry_in_seconds = pause.as_secs_f32(), "cannot start the task yet");
            }
            self.status.reason = Some(reason);
            self.publish();
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = unwanted(&mut self.goal) => {}
            }
            self.observe().await;
            return;
        }
        self.observe().await;
        let state = step::refusal(self.situation.reached);
        self.report(Outcome { state, exit_code: None, reason: Some(error.into_reason()) }).await;
    }

    /// An operation failed that is repeated until it succeeds: wait.
    async fn pause(&mut self, what: &str, error: &ExecutorError) {
        let pause = self.retry.failed().pause;
        warn!(task.id = %self.unit.task.id, %error, retry_in_seconds = pause.as_secs_f32(), "{what}");
        tokio::time::sleep(pause).await;
    }

    async fn report(&mut self, outcome: Outcome) {
        let Outcome { state, mut exit_code, mut reason } = outcome;
        if state == TaskState::Shutdown
            && let Some(fault) = self.runs.last_fault((self.deps.clock)())
        {
            // The verdict on a release that is undone needs the cause, and not the signal of this stop.
            exit_code = None;
            reason = Some(fault);
        }
        debug!(task.id = %self.unit.task.id, state.from = self.status.state.as_str(), state.to = state.as_str(), "the state of the task changes");
        let status = TaskStatus {
            state,
            at: (self.deps.clock)(),
            message: message(state).unwrap_or(&self.status.message).to_owned(),
            reason,
            pod: None,
            exit_code,
            host_ports: self.status.host_ports.clone(),
        };
        let before = std::mem::replace(&mut self.status, status);
        // First, because a restart repeats only a report that is not on disk.
        if matches!(state, TaskState::Failed | TaskState::Rejected)
            || (state == TaskState::Complete
                && self.deps.desired.unit(self.unit.task.id).as_ref().is_some_and(is_server))
        {
            self.deps.executor.record_failure(&self.unit, &self.status).await;
        }
        // These states must survive a restart, so that they are on disk before the next step.
        if state == TaskState::Starting || state.is_terminal() {
            if let Err(error) = self.deps.reports.record(self.report_now()).await {
                self.status = before;
                self.cannot_record(&error).await;
                return;
            }
        } else if (state, self.situation.goal) != (TaskState::Ready, Goal::Running) {
            // Nothing waits for `ready` of a task that starts at once, and it would cost an entry of the log.
            self.publish();
        }
        self.situation.reached = state;
    }

    async fn cannot_record(&mut self, error: &StateError) {
        let pause = self.retry.failed().pause;
        warn!(task.id = %self.unit.task.id, error = %skep_proto::chain(error), "cannot store the task's state on disk");
        tokio::time::sleep(pause).await;
    }

    fn publish(&self) {
        self.deps.reports.publish(self.report_now());
    }

    fn report_now(&self) -> StatusReport {
        let (pid, mesh, mut unready) = match &self.situation.containers {
            Containers::Running(running) => (running.pid, running.mesh, running.unready),
            Containers::Absent | Containers::Created | Containers::Ended(_) => (0, None, false),
        };
        let exists = self.situation.containers != Containers::Absent;
        let mut status = self.status.clone();
        match (&self.situation.containers, status.state.is_terminal()) {
            (Containers::Running(Running { pod, .. }), false) | (Containers::Ended(Exit { pod, .. }), true) => {
                status.pod.clone_from(pod);
            }
            _ => {}
        }
        if let Containers::Running(Running { awaited: Some(reason), .. }) = &self.situation.containers {
            status.reason.get_or_insert_with(|| reason.clone());
        }
        if let Some((pod, reason)) = self.run_status() {
            unready = pod.phase != TaskPhase::Ready;
            status.pod = Some(pod);
            status.reason = reason;
        }
        StatusReport {
            task: self.unit.task.id,
            status,
            vitals: TaskVitals { pid, container: exists.then(|| self.unit.container_id(0)), health: String::new() },
            mesh,
            unready,
        }
    }
}

/// Whether the task should not have ended, even with exit code 0. It takes the latest assignment, because a replacement
/// is at first only to be ready.
fn is_server(unit: &TaskUnit) -> bool {
    unit.task.desired == TaskState::Running
        && !pre_deploy::is_step(unit.task.spec.version)
        && unit.spec.task.restart.clone().unwrap_or_default().keeps_running()
}

fn awaited_ports(unit: &TaskUnit) -> Ports {
    unit.task.awaited.iter().flat_map(|all| &all.ports).next().map_or(Ports::Open, |port| Ports::Awaited(*port))
}

/// Resolves when the task is to end. The end of the agent, which drops the sender, is no reason.
async fn unwanted(goal: &mut watch::Receiver<Goal>) {
    if goal.wait_for(|goal| matches!(goal, Goal::Shutdown | Goal::Gone)).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Swarm's message for a state. A failure keeps the message of the state before it.
fn message(state: TaskState) -> Option<&'static str> {
    match state {
        TaskState::Accepted => Some("accepted"),
        TaskState::Preparing => Some("preparing"),
        TaskState::Ready => Some("prepared"),
        TaskState::Starting => Some("starting"),
        TaskState::Running => Some("started"),
        TaskState::Complete => Some("finished"),
        TaskState::Shutdown => Some("shutdown"),
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Remove
        | TaskState::Orphaned => None,
    }
}
