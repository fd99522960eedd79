//! One-offs in an apply: those that have failed or whose data is gone run again, and a rollback repeats none that had
//! exited.

use std::collections::BTreeSet;

use skep_proto::model::dependency::Condition;
use skep_proto::model::stack::plan::{Difference, Plan, PlanStep};
use skep_proto::model::stack::release::State;
use skep_proto::model::stack::revision::{Revision, newer_secrets};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::directives::LifeCycle;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{FileKind, Service, ServiceSpec, TaskState};

use crate::apply::plan::Observed;
use crate::view::View;

/// Adds steps that run one-offs and pre-deploy steps again. A comparison of specs does not find them, because their
/// specs are unchanged.
pub fn complete(plan: &mut Plan, wanted: &Wanted, observed: &Observed, state: &View) {
    if wanted.is_amendment {
        return;
    }
    if wanted.is_rollback {
        let notes: Vec<_> = plan.steps.iter().filter_map(|step| older_secrets(step, observed)).collect();
        plan.notes.extend(notes);
        return;
    }
    let is_written = |plan: &Plan, name: &String| plan.written().any(|(other, _)| other == name);
    // A failed one-off that blocks other services runs again, as with `docker compose up`.
    let waiting = wanted.services.keys().filter_map(|name| state.service_named(name));
    let waiting = waiting.filter(|service| service.clearance.is_some_and(|own| !own.is_cleared));
    let changed = plan.written().map(|(_, spec)| spec.clone());
    let needed = awaited_one_offs(&changed.chain(waiting.map(|service| service.spec.clone())).collect::<Vec<_>>());
    let mut again = Vec::new();
    let stack = state.stack(&wanted.name).unwrap_or_default();
    let all = specs(wanted);
    let run_once: BTreeSet<_> = one_offs(&all).map(|spec| &spec.annotations.name).collect();
    for (name, seen) in observed.services.iter().filter(|(name, _)| wanted.services.contains_key(*name)) {
        let Some(service) = state.service_named(name) else { continue };
        let step_has_failed = service.clearance.and_then(|own| own.pre_deploy).is_some_and(|run| run.has_failed);
        let has_steps = !service.spec.task.pre_deploy.is_empty();
        let why = match () {
            () if step_has_failed && has_steps => "its pre-deploy step has failed, and runs again",
            () if step_has_failed => "it waits for a pre-deploy step that has failed, and is tried again",
            () if needed.contains(name) && has_given_up(&service, state) => "it has failed, and runs again",
            () if !stack.was_emptied_after(&service) => continue,
            () if has_steps => "storage of the stack was emptied, so its pre-deploy steps run again",
            () if run_once.contains(name) && has_completed(&service, state) => {
                "storage of the stack was emptied, so it runs again"
            }
            () => continue,
        };
        if !is_written(plan, name) {
            let mut spec = seen.spec.clone();
            let mut difference = Box::new(Difference::none(&seen.spec));
            difference.force(&mut spec, service.spec.task.force_update);
            again.push(PlanStep::ChangeService {
                name: name.clone(),
                id: seen.id.clone(),
                version: seen.version,
                spec,
                difference,
                replaces_tasks: true,
            });
            plan.notes.push(format!("service {name}: {why}"));
        }
    }
    let is_later = |step: &PlanStep| !matches!(step, PlanStep::MakeNetwork { .. } | PlanStep::MakeFile { .. });
    let is_service = |step: &PlanStep| matches!(step, PlanStep::MakeService { .. } | PlanStep::ChangeService { .. });
    let at = plan.steps.iter().position(is_service).or_else(|| plan.steps.iter().position(is_later));
    let at = at.unwrap_or(plan.steps.len());
    plan.steps.splice(at..at, again);
}

fn awaited_one_offs<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    let all = specs.into_iter().flat_map(ServiceSpec::dependencies);
    all.filter(|found| found.condition == Condition::CompletedSuccessfully).map(|found| found.service.clone()).collect()
}

/// The services among `specs` that run once for each change.
fn one_offs(specs: &[ServiceSpec]) -> impl Iterator<Item = &ServiceSpec> {
    let awaited = awaited_one_offs(specs);
    specs.iter().filter(move |spec| {
        let labels = &spec.annotations.labels;
        let is_scheduled = labels.contains_key(skep_proto::labels::SCHEDULE_LABEL);
        let is_restarted = spec.task.restart.as_ref().is_none_or(|policy| policy.condition == RestartCondition::Any);
        !is_scheduled
            && (spec.mode.is_job() || awaited.contains(&spec.annotations.name) || !(is_restarted || spec.has_routes()))
    })
}

fn states(service: &Service, state: &View) -> Vec<TaskState> {
    let tasks = state.tasks_of(service.id).into_iter().filter(|task| task.desired <= TaskState::Running);
    tasks.filter(|task| task.spec_version == service.iteration()).map(|task| task.status.state).collect()
}

fn has_given_up(service: &Service, state: &View) -> bool {
    let states = states(service, state);
    states.iter().all(|state| state.is_terminal()) && states.iter().any(|state| *state != TaskState::Complete)
}

pub fn has_completed(service: &Service, state: &View) -> bool {
    let states = states(service, state);
    service.clearance.is_some_and(|own| own.has_completed)
        || (!states.is_empty() && states.iter().all(|state| *state == TaskState::Complete))
}

/// Returns the wanted specs with the restart policy that each gets in the cluster. In `wanted`, a service without a
/// `restart` key still has Swarm's default policy.
fn specs(wanted: &Wanted) -> Vec<ServiceSpec> {
    let mut specs: Vec<_> = wanted.services.values().cloned().collect();
    for spec in specs.iter_mut().filter(|spec| !spec.is_exposed()) {
        if wanted.directives.life_cycles.get(&spec.annotations.name) == Some(&LifeCycle::ComposeDefault) {
            spec.task.restart.get_or_insert_default().condition = RestartCondition::None;
        }
    }
    specs
}

/// For [`Revision::completed_before`]: the one-offs of the last revision that have completed.
pub fn completed(last: Option<&Revision>, state: &View) -> Option<BTreeSet<String>> {
    Some(completed_of(&last?.wanted, state))
}

/// The services of a stack that run once for each change, and have completed.
pub fn completed_of(wanted: &Wanted, state: &View) -> BTreeSet<String> {
    let specs = specs(wanted);
    let names = one_offs(&specs).map(|spec| spec.annotations.name.clone());
    names.filter(|name| state.service_named(name).is_some_and(|found| has_completed(&found, state))).collect()
}

/// The one-offs of a rollback that had completed in a revision with the same spec, or had failed there without holding
/// up any service.
pub fn restored_one_offs(wanted: &Wanted, revisions: &[Revision]) -> BTreeSet<String> {
    if !wanted.is_rollback {
        return BTreeSet::new();
    }
    let specs = specs(wanted);
    let awaited = awaited_one_offs(&specs);
    let had_completed = |spec: &&ServiceSpec| {
        let name = &spec.annotations.name;
        // A rollback has the digests that the revision ran, and may have today's secrets.
        let comparable = |wanted: &Wanted| wanted.services.get(name).map(without_resolved);
        let own = comparable(wanted);
        let mut same = revisions.iter().enumerate().filter(|(_, revision)| comparable(&revision.wanted) == own);
        let has_failed = |revision: &Revision| {
            let failure = revision.state.as_ref().and_then(State::failure);
            failure.is_some_and(|failure| failure.is_of_one_off && failure.service == *name)
        };
        same.any(|(at, revision)| match revisions.get(at + 1).and_then(|next| next.completed_before.as_ref()) {
            _ if has_failed(revision) => true,
            Some(completed) => completed.contains(name),
            // No later revision has recorded which one-offs had completed.
            None => !revision.failed && (spec.mode.is_job() || awaited.contains(name)),
        })
    };
    one_offs(&specs).filter(had_completed).map(|spec| spec.annotations.name.clone()).collect()
}

/// Whether a client can wait for tasks of the service. `completed` are the [`restored_one_offs`].
pub fn gets_tasks(name: &str, plan: &Plan, completed: &BTreeSet<String>, state: &View) -> bool {
    if completed.contains(name) {
        return false;
    }
    let Some(service) = state.service_named(name).filter(|found| found.clearance.is_some_and(|r| r.has_completed))
    else {
        return true;
    };
    let is_job = service.spec.mode.is_job();
    plan.steps.iter().any(|step| {
        matches!(step, PlanStep::ChangeService { name: own, difference, .. } if own == name && (is_job || difference.is_of_task()))
    })
}

fn without_resolved(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = ServiceSpec { storage: None, ..spec.clone() };
    for container in &mut spec.task.containers {
        container.image = skep_proto::reference::without_digest(&container.image).to_owned();
    }
    spec.rename_files(|kind, _| (kind == FileKind::Secret).then(|| "secret".to_owned()));
    spec.canonical()
}

fn older_secrets(step: &PlanStep, observed: &Observed) -> Option<String> {
    let PlanStep::ChangeService { name, spec, .. } = step else { return None };
    let all = newer_secrets(spec, &observed.services.get(name)?.spec);
    let pairs = all.iter().map(|(old, today)| format!("{old} in place of {today}")).collect::<Vec<_>>().join(", ");
    (!all.is_empty()).then(|| {
        format!("service {name} gets an older secret again ({pairs}); --keep-secrets keeps the current secrets")
    })
}
