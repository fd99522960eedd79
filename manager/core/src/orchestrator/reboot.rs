//! Reboots a stack after a failover, which has set its data back to the moment of the standby's copy.
//!
//! | a task of the stack that | after the failover |
//! |---|---|
//! | runs | is replaced, since its memory and its connections reflect the lost writes |
//! | has exited for good since the copy was made, such as a migration | runs again |
//! | is a pre-deploy step that runs, or has completed since then | runs again, with the other steps of its service |
//! | is stopped, scheduled, started by hand, a pod, or one of several replicas with data | stays as it is |
//!
//! The [`Reboot`] is stored in the records of the stack's volumes. All replacements are created at once, and start as in
//! any [start-up](super::start_up).

use std::time::Duration;

use skep_proto::labels::RUN_OF_LABEL;
use skep_proto::model::pre_deploy::{self, Clearance, PreDeployRun};
use skep_proto::model::volume::Reboot;
use skep_proto::model::{ClusterVolume, Dialect, Service, ServiceMode, TaskState, Timestamp};

use super::slot::{self, Slot};
use super::{Creation, Input, Start, in_place, must_move, rows, start_up};
use crate::reconcile::Env;
use crate::store::{Change, Group, State, TaskRow};

/// A reboot ends after this time, and then no longer delays any task.
const PATIENCE: Duration = Duration::from_secs(900);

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

pub(super) fn takes_part(service: &Service) -> bool {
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
    let start = if row.is_live() {
        // A slot that is being updated has several live tasks, and finishes its update first.
        let is_due = is_earlier
            && must_move(state, row).is_none()
            && slot.tasks().filter(|(_, other)| other.is_live()).count() == 1
            && !in_place::is_stopped(state, handle)
            && (!has_moved || (row.state < TaskState::Starting && !service.spec.dependencies().is_empty()));
        is_due.then_some(Start::AfterOthers)?
    } else {
        let used_old_data = is_earlier && (!has_moved || row.version <= reboot.index);
        let is_due = used_old_data
            && Timestamp(row.updated_ms) >= reboot.copied_at
            && slot::is_final(state, service, handle, row, env.now)
            && !start_up::is_retried(state, service, row, env.now);
        is_due.then_some(Start::AfterOthers)?
    };
    Some(slot.replace(input.create_of(row.spec_version, Creation::in_place_of(row, start)?, env)))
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
pub(super) fn latest<'a>(state: &'a State, service: &Service, now: Timestamp) -> Option<&'a Reboot> {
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
pub(super) fn rebooted_data<'a>(state: &'a State, service: &Service, now: Timestamp) -> Vec<&'a Service> {
    let users = rebooting(state, service, now).flat_map(|(record, _)| &record.users);
    users.filter_map(|user| state.services().named(&user.service)).map(|user| &**user).collect()
}
