//! Holds a new spec back until its dependencies are met and the pre-deploy steps have completed: its own steps, and the
//! steps of [its stack](phases). After that, the spec is *cleared*.
//!
//! | the spec in force | tasks |
//! |---|---|
//! | held, and the service has run before | the previous spec runs, and is restarted, moved and scaled |
//! | held, first spec | prepared, not started; none before its steps are done |
//! | cleared | as usual; a start waits only a short time for dependencies |
//!
//! If a dependency or a step fails, the update fails. A step that fails while its database [starts](warm_up) is tried
//! again. A step runs in a task of the first slot, so that it is placed with the volumes of that slot.
//! The task has a spec version of its own ([`pre_deploy::step_version`]).

#[cfg(test)]
mod tests;

use std::time::Duration;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::pre_deploy::{self, Clearance, PreDeployRun};
use skep_proto::model::same_tasks::same_tasks;
use skep_proto::model::service::{FailureAction, UpdateState, UpdateStatus};
use skep_proto::model::stack::Stack;
use skep_proto::model::{Service, ServiceMode, ServiceSpec, TaskSpec, TaskState, Timestamp};

use super::{
    Creation, Input, MustMove, Start, dependency, desire, must_move, phases, start_up, takes_tasks, update, warm_up,
};
use crate::placement::filter::suits;
use crate::reconcile::{Env, Plan};
use crate::store::{Change, Group, Reference, State, TaskRow};

/// How long the node of a pre-deploy step may be lost before the step fails. The step is not repeated, because it is
/// unknown whether it has had its effect.
const LOST_FOR: Duration = Duration::from_secs(60);

/// Why a service gets a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Change,
    Rollback {
        /// See [`Clearance::has_completed`].
        has_completed: bool,
    },
}

/// Returns the clearance of a service that is written with `spec`. `old` is `None` for a new service.
pub fn on_write(old: Option<&Service>, spec: &ServiceSpec, cause: Cause, state: &State) -> Option<Clearance> {
    let is_needed = |spec: &ServiceSpec| {
        has_dependencies(spec)
            || !spec.task.pre_deploy.is_empty()
            || phases::awaited(state, spec, old.is_some()).is_some()
    };
    if let Cause::Rollback { has_completed } = cause {
        return Some(Clearance { has_completed, ..Clearance::CLEARED });
    }
    let pre_deploy = (!spec.task.pre_deploy.is_empty()).then(PreDeployRun::default);
    let fresh = is_needed(spec).then_some(Clearance { pre_deploy, ..Clearance::default() });
    let Some(old) = old else { return fresh };
    if old.spec.task == spec.task && (!spec.mode.is_job() || same_tasks(&old.spec, spec)) {
        return old.clearance;
    }
    let is_restart = TaskSpec { force_update: old.spec.task.force_update, ..spec.task.clone() } == old.spec.task
        && !is_older_than_its_data(state, old);
    let has_failed = run_of(old).is_some_and(|run| run.has_failed);
    match is_held(state, old) {
        true if is_restart && !has_failed => old.clearance,
        // The new spec reverts the change that is held back.
        true if old.previous.as_ref().is_some_and(|previous| previous.spec.task == spec.task) => {
            Some(Clearance::CLEARED)
        }
        false if is_restart => is_needed(spec).then_some(Clearance::CLEARED),
        true | false => fresh,
    }
}

/// Whether no task of the spec in force may start yet.
pub fn is_held(state: &State, service: &Service) -> bool {
    run_of(service).is_some()
        || (!is_cleared(state, service) && dependency::waits(state, service))
        || awaited_steps(state, service).is_some()
}

/// Returns the other service whose pre-deploy steps `service` waits for.
pub(super) fn awaited_steps<'a>(state: &'a State, service: &Service) -> Option<&'a Service> {
    service.clearance.filter(|own| *own == Clearance::default())?;
    phases::awaited(state, &service.spec, service.previous.is_some())
}

/// Whether storage of the service's stack was emptied after the service got its tasks. That has erased the work of its
/// pre-deploy steps, or of its run as a one-off.
fn is_older_than_its_data(state: &State, service: &Service) -> bool {
    let stack = service.spec.annotations.labels.get(STACK_LABEL);
    let stack = stack.and_then(|name| state.documents().named(&Stack::path(name))?.read::<Stack>().ok());
    stack.is_some_and(|stack| stack.was_emptied_after(service))
}

fn has_dependencies(spec: &ServiceSpec) -> bool {
    !spec.dependencies().is_empty()
}

fn run_of(service: &Service) -> Option<PreDeployRun> {
    service.clearance?.pre_deploy
}

/// Whether the spec in force is cleared. A service that an earlier version of skep has written has no clearance, and
/// counts as cleared if one of its tasks has run.
fn is_cleared(state: &State, service: &Service) -> bool {
    if !has_dependencies(&service.spec) || service.clearance.is_some_and(|own| own.is_cleared) {
        return true;
    }
    let has_run = |row: &TaskRow| matches!(row.state, TaskState::Running | TaskState::Complete | TaskState::Failed);
    let mut rows = state.services().reference(service.id).into_iter().flat_map(|own| state.rows_of_service(own));
    rows.any(|(_, row)| row.spec_version == service.iteration() && has_run(row))
}

/// Plans the pre-deploy steps of a service, and the changes of its clearance.
pub(super) fn plan(input: &Input<'_>, is_held: bool, env: &mut Env<'_>) -> Plan {
    let Input { state, service, .. } = *input;
    let mut plan = Plan::default();
    let is_recorded = service.clearance.is_some_and(|own| own.is_cleared);
    let was_held = has_dependencies(&service.spec) || service.clearance.is_some();
    if !is_held && !is_recorded && was_held {
        plan.groups.push(Group::of(Change::update(&cleared(service))));
    }
    let has_others = stop_other_steps(input, &mut plan);
    if !is_held || service.spec.mode.is_job() || service.clearance.is_none() {
        return plan;
    }
    let run = run_of(service);
    let is_waiting = run.is_none_or(|run| run == PreDeployRun::default()) && dependency::waits(state, service);
    let status = service.update_status.as_ref().map(|status| status.state);
    match run {
        Some(PreDeployRun { has_failed: true, .. }) => {}
        // A first spec cannot be rolled back. It starts whenever its dependencies recover.
        _ if is_waiting && service.previous.is_none() => {}
        _ if is_waiting => match dependency::failed(state, service, env.now) {
            Some(_) if status == Some(UpdateState::Paused) => {}
            Some(name) => {
                plan.groups.push(fail_all(state, service, &format!("because the service {name} has failed"), env.now));
            }
            None if status == Some(UpdateState::Updating) => {}
            None => {
                let text = "update waits for its dependencies";
                plan.groups.push(update::set_status(service, UpdateState::Updating, text, env.now, None));
            }
        },
        Some(run) if run.task.is_some() => watch_step(input, run, env.now, &mut plan),
        Some(_) if let Some(until) = retry_at(input).filter(|until| *until > env.now) => plan.recheck(until),
        Some(_) if start_up::delays_steps(state, service, env.now, &mut plan) => {}
        Some(run) if !has_others => plan.groups.extend(start_step(input, run, env)),
        Some(_) => {}
        None => {
            let awaited = if service.previous.is_some() { awaited_steps(state, service) } else { None };
            let text = awaited
                .map(|other| format!("update waits for the pre-deploy steps of {}", other.spec.annotations.name));
            let is_new = |text: &String| service.update_status.as_ref().is_none_or(|status| status.message != *text);
            let set = |text: String| update::set_status(service, UpdateState::Updating, &text, env.now, None);
            plan.groups.extend(text.filter(is_new).map(set));
        }
    }
    plan
}

/// Returns the service with its spec cleared, and without the update status that reported the wait. The update begins
/// when the orchestrator finds outdated tasks.
fn cleared(service: &Service) -> Service {
    let update_status = if service.clearance.is_none() { service.update_status.clone() } else { None };
    Service { clearance: Some(Clearance::CLEARED), update_status, ..service.clone() }
}

/// Stops the pre-deploy steps that have exited, or that a newer spec has superseded before they started. A running step
/// is left to finish. Returns whether one of these steps may still be running.
fn stop_other_steps(input: &Input<'_>, plan: &mut Plan) -> bool {
    let own = run_of(input.service).and_then(|run| run.task);
    let steps = input.state.rows_of_service(input.reference).filter(|(_, row)| row.is_step() && Some(row.id) != own);
    let mut may_run = false;
    for (handle, row) in steps {
        let is_alive = !row.is_dead() && must_move(input.state, row) != Some(MustMove::Lost);
        if !is_alive || row.state < TaskState::Starting {
            plan.groups.extend(desire(handle, row, TaskState::Shutdown).map(Group::of));
        }
        may_run |= is_alive;
    }
    may_run
}

/// Creates the task of the next pre-deploy step. Returns `None` while no node suits a global service.
fn start_step(input: &Input<'_>, run: PreDeployRun, env: &mut Env<'_>) -> Option<Group> {
    let Input { state, service, .. } = *input;
    let creation = match service.spec.mode {
        ServiceMode::Global => {
            let (node, _) = state.nodes().iter().find(|(_, n)| takes_tasks(n) && suits(n, &service.spec.task))?;
            Creation::on_node(node, Start::Now, Vec::new())
        }
        ServiceMode::Replicated { .. } | ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {
            Creation::in_slot(1, Start::Now, Vec::new())
        }
    };
    let creation = input.create_of(pre_deploy::step_version(service.spec_version, run.step), creation, env);
    let Change::CreateTask { id, .. } = creation else { return None };
    let mut changed = with_run(service, PreDeployRun { task: Some(id), ..run });
    let message = format!("pre-deploy step {} of {} in progress", run.step + 1, service.spec.task.pre_deploy.len());
    changed.update_status =
        Some(UpdateStatus { state: UpdateState::Updating, started_at: env.now, completed_at: None, message });
    Some(vec![creation, Change::update(&changed)].into())
}

fn watch_step(input: &Input<'_>, run: PreDeployRun, now: Timestamp, plan: &mut Plan) {
    let Input { state, service, .. } = *input;
    let Some(task) = run.task else { return };
    let row = state.reference(task).and_then(|task| state.row_at(task.handle()));
    let why = match row {
        Some(row) if row.state == TaskState::Complete => {
            let step = run.step + 1;
            let is_last = step as usize >= service.spec.task.pre_deploy.len();
            let waiting = Service { clearance: Some(Clearance::default()), ..service.clone() };
            let next = match is_last {
                true if awaited_steps(state, &waiting).is_some() => waiting,
                true => cleared(service),
                false => with_run(service, PreDeployRun { step, task: None, ..run }),
            };
            return plan.groups.push(Group::of(Change::update(&next)));
        }
        Some(row) if row.is_live() => {
            let Some(node) = row.node.and_then(|node| state.nodes().lookup(node)) else { return };
            if must_move(state, row) != Some(MustMove::Lost) {
                return;
            }
            let until = node.meta.updated_at.after(LOST_FOR);
            if until > now {
                return plan.recheck(until);
            }
            format!("because the node of the pre-deploy task {task} is lost")
        }
        Some(row) if is_retried(state, service, row, now) => {
            return plan.groups.push(Group::of(Change::update(&with_run(service, PreDeployRun { task: None, ..run }))));
        }
        Some(_) | None => format!("due to failure of the pre-deploy task {task}"),
    };
    plan.groups.push(fail_all(
        state,
        &with_run(service, PreDeployRun { task: None, has_failed: true, ..run }),
        &why,
        now,
    ));
}

/// Whether a step may have failed only because its database was still starting, after a failover or in this release.
fn is_retried(state: &State, service: &Service, row: &TaskRow, now: Timestamp) -> bool {
    start_up::is_retried(state, service, row, now)
        || (row.state == TaskState::Failed && warm_up::excuses_crash(state, service, Timestamp(row.updated_ms)))
}

/// When the pause after the last failed attempt at a step ends.
fn retry_at(input: &Input<'_>) -> Option<Timestamp> {
    let is_own =
        |row: &TaskRow| row.is_step() && pre_deploy::without_step(row.spec_version) == input.service.spec_version;
    let rows = input.state.rows_of_service(input.reference).map(|(_, row)| row);
    let failed = rows.filter(|row| is_own(row) && row.state == TaskState::Failed);
    failed.map(|row| Timestamp(row.updated_ms).after(start_up::RETRY_PAUSE)).max()
}

fn with_run(service: &Service, run: PreDeployRun) -> Service {
    Service { clearance: Some(Clearance { pre_deploy: Some(run), ..Clearance::default() }), ..service.clone() }
}

/// Fails the update of `service`, and in the same group the updates that wait for its pre-deploy steps. The rollback of
/// `service` would otherwise let their new code start.
fn fail_all(state: &State, service: &Service, because: &str, now: Timestamp) -> Group {
    let mut group = fail(service, because, now);
    let has_steps = run_of(service).is_some();
    let others = phases::others_of_stack(state, &service.spec, |other| other.clearance == Some(Clearance::default()));
    let because = format!("because the pre-deploy steps of {} have not completed", service.spec.annotations.name);
    for other in others.filter(|other| has_steps && awaited_steps(state, other).is_some()) {
        let failed = with_run(other, PreDeployRun { has_failed: true, ..PreDeployRun::default() });
        group.changes.extend(fail(&failed, &because, now).changes);
    }
    group
}

/// Rolls a held update back, or pauses it. The failure action `continue` also pauses it: no task was replaced, so there
/// is nothing to continue.
fn fail(service: &Service, because: &str, now: Timestamp) -> Group {
    let action = service.spec.update.as_ref().map(|update| update.failure_action);
    let began = service.update_status.as_ref().map_or(now, |status| status.started_at);
    let rolled_back = update::roll_back(service, format!("update rolled back {because}"), now);
    match rolled_back {
        Some(changed) if action == Some(FailureAction::Rollback) => Group::of(Change::update(&changed)),
        _ => update::set_status(service, UpdateState::Paused, &format!("update paused {because}"), began, None),
    }
}
