//! Keeps a service from writing to storage while the service that it replaces still does.
//!
//! The plan removes the replaced service first. The scheduler then waits for its tasks to end, and the node checks once
//! more, also for the containers that the stack takes over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::labels::RUN_OF_LABEL;
use skep_proto::model::container::Mount;
use skep_proto::model::mount_source::{MountSource, allows_other_writers};
use skep_proto::model::stack::plan::{Loss, LossKind, Plan, PlanStep, Prune, Refusal};
use skep_proto::model::stack::storage::MountPoint;
use skep_proto::model::{Dialect, Service, ServiceMode, Task, TaskState};

use crate::apply::Proposal;
use crate::view::View;

/// Orders or refuses the plan, and names the writers that stay.
pub fn check(plan: &mut Plan, proposal: &Proposal<'_>, state: &View) {
    let wanted = proposal.wanted;
    let new = new_writers(plan, state);
    let removed = plan
        .steps
        .iter()
        .filter_map(|step| if let PlanStep::RemoveService { name, .. } = step { Some(name) } else { None });
    let removed: BTreeSet<_> = removed.into_iter().collect();
    let mut first = BTreeSet::new();
    for service in &state.services() {
        let other = &service.spec;
        let name = &service.spec.annotations.name;
        if wanted.services.contains_key(name) || other.annotations.labels.contains_key(RUN_OF_LABEL) {
            continue;
        }
        let tasks = if removed.contains(name) { live_tasks(state, service) } else { Vec::new() };
        let in_use = tasks.iter().flat_map(|task| &task.spec.containers).flat_map(|container| &container.mounts);
        let shared = other.mounts().chain(in_use).filter_map(|mount| Some((mount, mount.written()?))).flat_map(
            |(mount, its)| {
                let sharing = new.iter().filter(move |(_, source)| source.overlaps(&its));
                sharing
                    .map(move |(point, source)| (point.is_like(&MountPoint::of(other, mount)), &point.service, source))
            },
        );
        let Some((is_alike, successor, source)) = shared.max() else { continue };
        let is_doubted = plan.doubts.contains(name);
        let may_stay = proposal.how.prune == Prune::Nothing
            || wanted.directives.inactive.contains(name)
            || other.mode == ServiceMode::Replicated { replicas: 0 }
            // For pods, the access modes of Kubernetes decide who may share a volume.
            || other.task.containers.iter().any(|container| container.is_of_pod())
            // The user is about to be asked.
            || (is_doubted && proposal.stop_at_doubts);
        if removed.contains(name) {
            plan.notes.push(format!("{name} stops before {successor} starts: both write to {source}"));
            first.insert(name.clone());
        } else if !other.annotations.is_of(&wanted.name) {
            // The note omits the service's name, which a token limited to this stack must not learn.
            let note = format!("a service outside this stack writes to {source} too");
            if !plan.notes.contains(&note) {
                plan.notes.push(note);
            }
        } else if (is_doubted || is_alike) && !may_stay {
            let message = format!(
                "{successor} would write to {source} beside {name}, which is not in these files: if it was renamed, add \
                 --prune or run `skep service rm {name}`; --no-prune runs both"
            );
            plan.refusals.push(Refusal { about: successor.clone(), message });
        } else {
            plan.notes.push(format!("{name} writes to {source} too"));
        }
    }
    plan.steps.sort_by_key(|step| !matches!(step, PlanStep::RemoveService { name, .. } if first.contains(name)));
}

/// Storage that passes between two services that both stay, which needs consent. The new writer cannot wait for the old
/// writer's update, because that update often depends on the new writer.
pub fn handovers(plan: &Plan, state: &View) -> Vec<Loss> {
    let new = new_writers(plan, state);
    if new.is_empty() {
        return Vec::new();
    }
    let planned: BTreeMap<_, _> = plan
        .steps
        .iter()
        .filter_map(|step| match step {
            PlanStep::ChangeService { name, spec, .. } => Some((name, Some(&spec.task))),
            PlanStep::RemoveService { name, .. } => Some((name, None)),
            _ => None,
        })
        .collect();
    let loss = |old: &Arc<Service>| {
        let name = &old.spec.annotations.name;
        let next = planned.get(name).copied().unwrap_or(Some(&old.spec.task))?;
        let tasks = live_tasks(state, old);
        let dropped = tasks.iter().flat_map(|task| task.spec.written()).filter(|source| !next.writes_to(source));
        let taken = |its: MountSource| new.iter().find(|(_, source)| source.overlaps(&its));
        let (MountPoint { service: successor, .. }, source) =
            dropped.into_iter().collect::<BTreeSet<_>>().into_iter().find_map(taken)?;
        let text = format!(
            "{successor} would write to {source} while the present tasks of {name} still do: run `skep service rm \
             {name}` first, which keeps its data"
        );
        Some(Loss::new(LossKind::Data, successor, successor, text))
    };
    let is_of_compose =
        |old: &&Arc<Service>| old.spec.dialect() == Dialect::Compose && old.spec.annotations.is_of(&plan.stack);
    state.services().iter().filter(is_of_compose).filter_map(loss).collect()
}

/// The tasks that run or are starting. They may still have a mount that an earlier apply has dropped from the spec.
fn live_tasks(state: &View, service: &Service) -> Vec<Task> {
    let mut tasks = state.tasks_of(service.id);
    tasks.retain(|task| task.desired <= TaskState::Running && !task.status.state.is_terminal());
    tasks
}

/// The mounts with which the plan lets a service write to storage for the first time.
fn new_writers(plan: &Plan, state: &View) -> Vec<(MountPoint, MountSource)> {
    let mut all = Vec::new();
    for step in &plan.steps {
        if let PlanStep::MakeService { name, spec, .. } | PlanStep::ChangeService { name, spec, .. } = step
            && !allows_other_writers(&spec.annotations.labels)
        {
            let present = state.service_named(name);
            let is_new = |source: &MountSource| !present.iter().any(|present| present.spec.task.writes_to(source));
            let new =
                |mount: &Mount| mount.written().filter(is_new).map(|source| (MountPoint::of(spec, mount), source));
            all.extend(spec.mounts().filter_map(new));
        }
    }
    all
}
