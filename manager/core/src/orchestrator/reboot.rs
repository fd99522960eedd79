//! Reboots a stack after a failover, which has set its data back to the moment of the standby's copy.
//!
//! | a task of the stack that | after the failover |
//! |---|---|
//! | runs | is replaced, since its memory and its connections reflect the lost writes |
//! | has exited for good since the copy was made, such as a migration | runs again |
//! | is a pre-deploy step that runs, or has completed since then | runs again, with the other steps of its service |
//! | fails for good in the first minutes, while the database may still recover | is tried again |
//! | is stopped, scheduled, started by hand, a pod, or one of several replicas with data | stays as it is |
//!
//! The [`Reboot`] is stored in the records of the stack's volumes. All replacements are created at once, and start in
//! the order of their dependencies.

use std::time::Duration;

use skep_proto::labels::RUN_OF_LABEL;
use skep_proto::model::pre_deploy::{self, Clearance, PreDeployRun};
use skep_proto::model::volume::Reboot;
use skep_proto::model::{ClusterVolume, Dialect, Service, ServiceMode, TaskState, Timestamp};

use super::restart::Decision;
use super::slot::{self, Slot};
use super::{Creation, Input, Start, dependency, in_place, is_always_restarted, must_move, phases, rollout};
use crate::reconcile::{Env, Plan};
use crate::store::{Change, Group, State, TaskRow};

/// A reboot ends after this time, and then no longer delays any task.
const PATIENCE: Duration = Duration::from_secs(900);
/// The time that a database without a health check gets to recover, before a task without a restart policy starts.
const WARM_UP: Duration = Duration::from_secs(10);
/// For how long after a failover a task that has failed for good is tried again, and the pause between two attempts.
const RETRY_FOR: Duration = Duration::from_secs(300);
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(200);

/// The changes that restart a service, if its stack reboots.
pub(super) fn plan(input: &Input<'_>, env: &mut Env<'_>) -> Vec<Group> {
    let Input { state, service, reference, .. } = *input;
    let Some(reboot) = latest(state, service, env.now) else { return Vec::new() };
    let has_moved = rebooted_data(state, service, env.now).iter().any(|user| user.id == service.id);
    let slots = Slot::all(state, reference);
    let restarts = slots.values().filter_map(|slot| restart(input, slot, reboot, has_moved, env));
    restarts.chain(repeat_steps(input, reboot).map(Group::of)).collect()
}

/// Whether the record orders a reboot of the service.
pub(super) fn concerns(record: &ClusterVolume, service: &Service, now: Timestamp) -> bool {
    record.reboot.as_ref().is_some_and(|reboot| {
        now < reboot.at.after(PATIENCE) && reboot.stacks.iter().any(|stack| service.spec.annotations.is_of(stack))
    })
}

/// Whether the prepared tasks of a service still wait for the reboot of its stack.
pub(super) fn delays_tasks(state: &State, service: &Service, now: Timestamp, plan: &mut Plan) -> bool {
    if !rows(state, service).any(|row| row.is_live() && row.desired == TaskState::Ready) {
        return false;
    }
    let data = rebooted_data(state, service, now);
    let has_steps_left = service.clearance.and_then(|own| own.pre_deploy).is_some_and(|run| !run.has_failed);
    let waits = !data.is_empty()
        && (has_steps_left
            || phases::awaited(state, &service.spec, true).is_some()
            || dependency::awaited_one_offs(state, service).any(|other| may_complete(state, other, now))
            || (!is_always_restarted(&service.spec.task) && is_warming_up(state, service, &data, now)));
    poll(waits, now, plan)
}

/// Whether the pre-deploy steps of a service still wait for the reboot of its stack.
pub(super) fn delays_steps(state: &State, service: &Service, now: Timestamp, plan: &mut Plan) -> bool {
    let waits = is_warming_up(state, service, &rebooted_data(state, service, now), now);
    poll(waits, now, plan)
}

/// Whether a task is tried again because it failed soon after a failover. A spec from before the failover is not to
/// blame for that failure.
pub(super) fn is_retried(state: &State, service: &Service, row: &TaskRow, now: Timestamp) -> bool {
    row.state == TaskState::Failed
        && latest(state, service, now).is_some_and(|reboot| {
            pre_deploy::without_step(row.spec_version) <= reboot.index
                && (reboot.at..reboot.at.after(RETRY_FOR)).contains(&Timestamp(row.updated_ms))
        })
}

fn may_complete(state: &State, one_off: &Service, now: Timestamp) -> bool {
    !dependency::has_failed(state, one_off, now)
        || rows(state, one_off).any(|row| row.is_live() || (row.is_wanted() && is_retried(state, one_off, row, now)))
}

fn poll(waits: bool, now: Timestamp, plan: &mut Plan) -> bool {
    if waits {
        plan.recheck(now.after(POLL));
    }
    waits
}

fn takes_part(service: &Service) -> bool {
    let is_single =
        matches!(service.spec.mode, ServiceMode::Replicated { replicas: ..2 }) || service.spec.mode.is_job();
    service.runs.is_none()
        && !service.spec.annotations.labels.contains_key(RUN_OF_LABEL)
        && service.spec.dialect() != Dialect::Kubernetes
        // Replicas with data may need a quorum.
        && (is_single || !service.spec.task.holds_data())
}

/// Replaces the task of a slot if the reboot requires it. `has_moved` means that the service has moved with its data,
/// and so has new tasks already. They are replaced only to start in the order of the dependencies.
fn restart(input: &Input<'_>, slot: &Slot<'_>, reboot: &Reboot, has_moved: bool, env: &mut Env<'_>) -> Option<Group> {
    let Input { state, service, .. } = *input;
    let (handle, row) = slot.newest().filter(|(_, row)| row.is_wanted())?;
    let is_earlier = row.created_index <= reboot.index;
    let is_displaced = must_move(state, row).is_some();
    let start = if row.is_live() {
        // A slot that is being updated has several live tasks, and finishes its update first.
        let is_due = is_earlier
            && !is_displaced
            && slot.tasks().filter(|(_, other)| other.is_live()).count() == 1
            && !in_place::is_stopped(state, handle)
            && (!has_moved || (row.state < TaskState::Starting && !service.spec.dependencies().is_empty()));
        is_due.then_some(Start::AfterOthers)?
    } else {
        let is_final = (service.spec.mode.is_job() && row.has_completed())
            || slot::decide(state, handle, row, env.now) == Decision::Leave;
        if !is_final || row.spec_version != service.spec_version || (is_displaced && row.slot == 0) {
            return None;
        }
        if is_retried(state, service, row, env.now) {
            Start::At(env.now.after(RETRY_PAUSE).0)
        } else {
            let used_old_data = is_earlier && (!has_moved || row.version <= reboot.index);
            (used_old_data && Timestamp(row.updated_ms) >= reboot.copied_at).then_some(Start::AfterOthers)?
        }
    };
    let creation = match row.slot {
        0 => Creation::on_node(row.node?, start, Vec::new()),
        number => Creation::in_slot(number, start, Vec::new()),
    };
    Some(slot.replace(input.create_of(row.spec_version, creation, env)))
}

fn repeat_steps(input: &Input<'_>, reboot: &Reboot) -> Option<Change> {
    let Input { state, service, .. } = *input;
    let is_step = |row: &&TaskRow| row.is_step() && pre_deploy::without_step(row.spec_version) == service.spec_version;
    let steps: Vec<_> = rows(state, service).filter(is_step).collect();
    let is_due = service.clearance?.pre_deploy.is_none_or(|run| !run.has_failed && run != PreDeployRun::default())
        && steps.iter().all(|row| row.created_index <= reboot.index)
        && steps.iter().any(|row| {
            row.is_live() || (row.state == TaskState::Complete && Timestamp(row.updated_ms) >= reboot.copied_at)
        });
    let clearance = Some(Clearance { pre_deploy: Some(PreDeployRun::default()), ..Clearance::default() });
    is_due.then(|| Change::update(&Service { clearance, ..service.clone() }))
}

/// The reboot that the service takes part in.
fn latest<'a>(state: &'a State, service: &Service, now: Timestamp) -> Option<&'a Reboot> {
    let all = rebooting(state, service, now).map(|(_, reboot)| reboot);
    let latest = all.max_by_key(|reboot| reboot.index)?;
    takes_part(service).then_some(latest)
}

fn rebooting<'a>(
    state: &'a State,
    service: &Service,
    now: Timestamp,
) -> impl Iterator<Item = (&'a ClusterVolume, &'a Reboot)> {
    let records = state.volumes().values().filter(move |record| concerns(record, service, now));
    records.filter_map(|record| Some((&**record, record.reboot.as_ref()?)))
}

/// The services whose data has failed over in the reboot of `service`.
fn rebooted_data<'a>(state: &'a State, service: &Service, now: Timestamp) -> Vec<&'a Service> {
    let users = rebooting(state, service, now).flat_map(|(record, _)| &record.users);
    users.filter_map(|user| state.services().named(&user.service)).map(|user| &**user).collect()
}

/// Whether another service in `data` is still starting. A service that is itself waiting does not count, because it may
/// be waiting for `service`.
fn is_warming_up(state: &State, service: &Service, data: &[&Service], now: Timestamp) -> bool {
    let starts = |other: &Service| rows(state, other).any(|row| row.is_live() && row.desired == TaskState::Running);
    data.iter().filter(|other| other.id != service.id && starts(other)).any(|other| {
        let mut checks = other.spec.task.containers.iter().filter_map(|container| container.healthcheck.as_ref());
        let is_checked = checks.any(|check| check.test.first().is_some_and(|kind| kind != "NONE"));
        let rollout = rollout::of(state, other, now);
        rollout.ready < rollout.wanted || (!is_checked && now < rollout.ready_at.after(WARM_UP))
    })
}

fn rows<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
    let own = state.services().reference(service.id);
    own.into_iter().flat_map(|own| state.rows_of_service(own)).map(|(_, row)| row)
}
