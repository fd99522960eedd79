//! Starts a stack whose specs have run before: after a failover, a restore, a rollback or an undo.
//!
//! Its database may need time to recover, and a service without a restart policy would fail for good if it started too
//! early. So in a start-up:
//!
//! 1. A task waits for the conditions of its `depends_on`, for up to a minute.
//! 2. A task that is not always restarted also waits until the services with data are ready.
//! 3. A task that still fails for good is tried again, for five minutes.
//!
//! After a boot, each node orders and retries its own containers, because it may not reach a manager.

use std::time::Duration;

use skep_proto::model::dependency::{Condition, Dependency};
use skep_proto::model::service::UpdateState;
use skep_proto::model::{Service, TaskState, Timestamp, pre_deploy};

use super::slot::{self, Slot};
use super::{Creation, Input, Start, dependency, is_always_restarted, phases, reboot, rollout, rows, warm_up};
use crate::reconcile::{Env, Plan};
use crate::store::{Group, State, TaskRow};

/// The time that a database without a health check gets to recover, before a task without a restart policy starts.
const WARM_UP: Duration = Duration::from_secs(10);
/// For how long a task that has failed for good is tried again, and the pause between two attempts.
const RETRY_FOR: Duration = Duration::from_secs(300);
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(200);

/// The start-up that a service takes part in.
struct StartUp<'a> {
    at: Timestamp,
    /// The specs up to this version have run before, and so are not to blame for a failure.
    proven: u64,
    /// The services that start too, and that the others may need.
    needed: Vec<&'a Service>,
    /// Only a failover runs one-offs and pre-deploy steps again.
    is_failover: bool,
}

impl<'a> StartUp<'a> {
    fn of(state: &'a State, service: &Service, now: Timestamp) -> Option<Self> {
        if let Some(reboot) = reboot::latest(state, service, now) {
            let needed = reboot::rebooted_data(state, service, now);
            return Some(Self { at: reboot.at, proven: reboot.index, needed, is_failover: true });
        }
        if !service.spec.task.restarts_in_place || !reboot::takes_part(service) {
            return None;
        }
        let at = returned_at(state, service).filter(|at| now < at.after(RETRY_FOR))?;
        let is_needed = |other: &&Service| {
            let is_named = servers(service).any(|one| one.service == other.spec.annotations.name);
            (is_named || other.spec.task.holds_data())
                && warm_up::is_starting(state, other, at)
                && !dependency::has_failed(state, other, now)
        };
        let needed = phases::others_of_stack(state, &service.spec, |_| true).filter(is_needed).collect();
        Some(Self { at, proven: service.spec_version, needed, is_failover: false })
    }

    /// Whether a needed service is still starting. One that is itself waiting does not count, because it may be waiting
    /// for `service`.
    fn is_warming_up(&self, state: &State, service: &Service, now: Timestamp) -> bool {
        let has_task = |other: &Service, desired| rows(state, other).any(|row| row.is_live() && row.desired == desired);
        let starts = |other: &Service| has_task(other, TaskState::Running) && !has_task(other, TaskState::Ready);
        self.needed.iter().filter(|other| other.id != service.id && starts(other)).any(|other| {
            let mut checks = other.spec.task.containers.iter().filter_map(|container| container.healthcheck.as_ref());
            let is_checked = checks.any(|check| check.test.first().is_some_and(|kind| kind != "NONE"));
            let rollout = rollout::of(state, other, now);
            rollout.ready < rollout.wanted || (!is_checked && now < rollout.ready_at.after(WARM_UP))
        })
    }
}

/// Replaces the tasks that are [tried again](is_retried).
pub(super) fn retry(input: &Input<'_>, env: &mut Env<'_>) -> Vec<Group> {
    let Input { state, service, reference, .. } = *input;
    if !input.rows().any(|(_, row)| row.is_wanted() && row.state == TaskState::Failed) {
        return Vec::new();
    }
    let mut groups = Vec::new();
    for slot in Slot::all(state, reference).values() {
        if let Some((handle, row)) = slot.newest()
            && row.is_wanted()
            && slot::is_final(state, service, handle, row, env.now)
            && is_retried(state, service, row, env.now)
            && let Some(creation) = Creation::in_place_of(row, Start::At(env.now.after(RETRY_PAUSE).0))
        {
            groups.push(slot.replace(input.create_of(row.spec_version, creation, env)));
        }
    }
    groups
}

/// Whether a task has failed in a start-up, perhaps only because it came too early.
pub(super) fn is_retried(state: &State, service: &Service, row: &TaskRow, now: Timestamp) -> bool {
    row.state == TaskState::Failed
        && StartUp::of(state, service, now).is_some_and(|start| {
            (start.is_failover || !(start.needed.is_empty() || row.is_step()))
                && pre_deploy::without_step(row.spec_version) <= start.proven
                && (start.at..start.at.after(RETRY_FOR)).contains(&Timestamp(row.updated_ms))
        })
}

/// Whether a task of the service has failed, and is about to be tried again.
pub fn is_retrying(state: &State, service: &Service, now: Timestamp) -> bool {
    rows(state, service).any(|row| row.is_wanted() && is_retried(state, service, row, now))
}

/// Whether the prepared tasks of a service still wait for the rest of its stack.
pub(super) fn delays_tasks(state: &State, service: &Service, now: Timestamp, plan: &mut Plan) -> bool {
    if !rows(state, service).any(|row| row.is_live() && row.desired == TaskState::Ready) {
        return false;
    }
    let Some(start) = StartUp::of(state, service, now) else { return false };
    let waits = (now < start.at.after(dependency::RESTART_WAIT) && dependency::awaits_server(state, service, now))
        || (start.is_failover && awaits_one_offs(state, service, now))
        || (!is_always_restarted(&service.spec.task) && start.is_warming_up(state, service, now));
    poll(waits, now, plan)
}

/// Whether the pre-deploy steps of a service still wait for the data of its stack.
pub(super) fn delays_steps(state: &State, service: &Service, now: Timestamp, plan: &mut Plan) -> bool {
    let start = StartUp::of(state, service, now).filter(|start| start.is_failover);
    poll(start.is_some_and(|start| start.is_warming_up(state, service, now)), now, plan)
}

/// When the service last returned to an earlier spec, by itself or with its stack.
fn returned_at(state: &State, service: &Service) -> Option<Timestamp> {
    let own = service
        .update_status
        .as_ref()
        .filter(|status| matches!(status.state, UpdateState::RollbackStarted | UpdateState::RollbackCompleted));
    let with_stack = warm_up::last_release(state, service).and_then(|(meta, release)| {
        if release.is_return {
            return Some(meta.created_at);
        }
        let undo = &release.state.failure()?.undo;
        if undo.restored.contains(&service.spec.annotations.name) { undo.began } else { None }
    });
    own.map(|status| status.started_at).max(with_stack)
}

fn servers(service: &Service) -> impl Iterator<Item = &Dependency> {
    service.spec.dependencies().iter().filter(|one| one.condition != Condition::CompletedSuccessfully)
}

fn awaits_one_offs(state: &State, service: &Service, now: Timestamp) -> bool {
    let has_steps_left = service.clearance.and_then(|own| own.pre_deploy).is_some_and(|run| !run.has_failed);
    has_steps_left
        || phases::awaited(state, &service.spec, true).is_some()
        || dependency::awaited_one_offs(state, service).any(|other| may_complete(state, other, now))
}

fn may_complete(state: &State, one_off: &Service, now: Timestamp) -> bool {
    !dependency::has_failed(state, one_off, now)
        || rows(state, one_off).any(TaskRow::is_live)
        || is_retrying(state, one_off, now)
}

fn poll(waits: bool, now: Timestamp, plan: &mut Plan) -> bool {
    if waits {
        plan.recheck(now.after(POLL));
    }
    waits
}
