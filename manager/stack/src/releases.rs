//! What an apply knows about releases: one-offs that have completed or failed, the order of dependencies, and the
//! secrets of a rollback. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_backend::state::ClusterState;
use skep_plan::{Field, Fields, Observed, Plan, Step, Wanted, version_of};
use skep_proto::model::dependency::{self, Condition};
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{FileKind, Service, ServiceSpec, TaskState, route};

use crate::Revision;
use crate::record::{Object, Target};

#[cfg(test)]
mod tests;

/// Marks the target of a rollback. A leader of an earlier release ignores it, and updates the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// It is a one-off that had completed with this spec.
    pub has_completed: bool,
}

/// Adds what the plan lacks because it compares specs alone.
pub fn complete(plan: &mut Plan, wanted: &Wanted, observed: &Observed, state: &dyn ClusterState) {
    if wanted.is_return {
        let notes = Vec::from_iter(plan.steps.iter().filter_map(|step| older_secrets(step, observed)));
        plan.notes.extend(notes);
        return;
    }
    let is_written = |plan: &Plan, name: &String| written(plan).any(|(other, _)| other == name);
    // What keeps a release from starting is tried again, as `docker compose up` does.
    let waiting = wanted.services.keys().filter_map(|name| state.service_named(name));
    let waiting = waiting.filter(|service| service.release.is_some_and(|release| !release.is_cleared));
    let changed = written(plan).map(|(_, spec)| spec.clone());
    let needed = awaited_one_offs(&Vec::from_iter(changed.chain(waiting.map(|service| service.spec.clone()))));
    let mut again = Vec::new();
    for (name, seen) in observed.services.iter().filter(|(name, _)| wanted.services.contains_key(*name)) {
        let Some(service) = state.service_named(name) else { continue };
        let step_has_failed = service.release.and_then(|release| release.pre_deploy).is_some_and(|run| run.has_failed);
        if (step_has_failed || (needed.contains(name) && has_given_up(&service, state))) && !is_written(plan, name) {
            let (mut spec, count) = (seen.spec.clone(), service.spec.task.force_update);
            spec.task.force_update = count + 1;
            let fields = vec![Field::forced_update(count, count + 1)];
            again.push(Step::ChangeService {
                name: name.clone(),
                id: seen.id.clone(),
                version: seen.version,
                spec,
                fields,
            });
            let what = if step_has_failed { "its pre-deploy step" } else { "it" };
            plan.notes.push(format!("service {name}: {what} has failed, and runs again"));
        }
    }
    let is_later = |step: &Step| !matches!(step, Step::MakeNetwork { .. } | Step::MakeFile { .. });
    let is_service = |step: &Step| matches!(step, Step::MakeService { .. } | Step::ChangeService { .. });
    let at = plan.steps.iter().position(is_service).or_else(|| plan.steps.iter().position(is_later));
    let at = at.unwrap_or(plan.steps.len());
    plan.steps.splice(at..at, again);
}

fn written(plan: &Plan) -> impl Iterator<Item = (&String, &ServiceSpec)> {
    plan.steps.iter().filter_map(|step| match step {
        Step::MakeService { name, spec, .. } | Step::ChangeService { name, spec, .. } => Some((name, spec)),
        _ => None,
    })
}

fn awaited_one_offs<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    let all = specs.into_iter().flat_map(|spec| dependency::read(&spec.annotations.labels).unwrap_or_default());
    all.filter(|found| found.condition == Condition::CompletedSuccessfully).map(|found| found.service).collect()
}

/// The services among `specs` that run once for each change.
fn one_offs(specs: &[ServiceSpec]) -> impl Iterator<Item = &ServiceSpec> {
    let awaited = awaited_one_offs(specs);
    specs.iter().filter(move |spec| {
        let labels = &spec.annotations.labels;
        let is_scheduled = labels.contains_key(skep_proto::labels::SCHEDULE_LABEL);
        let is_restarted = spec.task.restart.as_ref().is_none_or(|policy| policy.condition == RestartCondition::Any);
        !is_scheduled
            && (spec.mode.is_job()
                || awaited.contains(&spec.annotations.name)
                || !(is_restarted || route::has_any(labels)))
    })
}

fn states(service: &Service, state: &dyn ClusterState) -> Vec<TaskState> {
    let tasks = state.tasks_of(service.id).into_iter().filter(|task| task.desired <= TaskState::Running);
    tasks.filter(|task| task.spec_version == service.iteration()).map(|task| task.status.state).collect()
}

fn has_given_up(service: &Service, state: &dyn ClusterState) -> bool {
    let states = states(service, state);
    states.iter().all(|state| state.is_terminal()) && states.iter().any(|state| *state != TaskState::Complete)
}

pub fn has_completed(service: &Service, state: &dyn ClusterState) -> bool {
    let states = states(service, state);
    service.release.is_some_and(|release| release.has_completed)
        || (!states.is_empty() && states.iter().all(|state| *state == TaskState::Complete))
}

fn specs(wanted: &Wanted) -> Vec<ServiceSpec> {
    wanted.services.values().cloned().collect()
}

/// For [`Revision::completed_before`]: the one-offs of the last revision that have completed.
pub fn completed(last: Option<&Revision>, state: &dyn ClusterState) -> Option<BTreeSet<String>> {
    let specs = specs(&last?.wanted);
    let names = one_offs(&specs).map(|spec| spec.annotations.name.clone());
    Some(names.filter(|name| state.service_named(name).is_some_and(|found| has_completed(&found, state))).collect())
}

/// The one-offs of a rollback that had completed in a revision with the same spec.
pub fn restored_one_offs(wanted: &Wanted, revisions: &[Revision]) -> BTreeSet<String> {
    if !wanted.is_return {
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
        same.any(|(at, revision)| match revisions.get(at + 1).and_then(|next| next.completed_before.as_ref()) {
            Some(completed) => completed.contains(name),
            // Earlier releases did not record it.
            None => !revision.failed && (spec.mode.is_job() || awaited.contains(name)),
        })
    };
    one_offs(&specs).filter(had_completed).map(|spec| spec.annotations.name.clone()).collect()
}

/// Whether a client can wait for tasks of the service. `completed` are the [`restored_one_offs`].
pub fn gets_tasks(name: &str, plan: &Plan, completed: &BTreeSet<String>, state: &dyn ClusterState) -> bool {
    if completed.contains(name) {
        return false;
    }
    let Some(service) = state.service_named(name).filter(|found| found.release.is_some_and(|r| r.has_completed)) else {
        return true;
    };
    let keeps_task = |fields: &[Field]| fields.iter().all(|field| !field.is_of_task());
    let is_job = service.spec.mode.is_job();
    plan.steps.iter().any(|step| {
        matches!(step, Step::ChangeService { name: own, fields, .. } if own == name && (is_job || !keeps_task(fields)))
    })
}

fn without_resolved(spec: &ServiceSpec) -> Fields {
    let mut spec = ServiceSpec { storage: None, ..spec.clone() };
    for container in &mut spec.task.containers {
        container.image = skep_proto::reference::without_digest(&container.image).to_owned();
    }
    spec.rename_files(|kind, _| (kind == FileKind::Secret).then(|| "secret".to_owned()));
    Fields::of(&spec)
}

/// Marks the services of a rollback, and puts each service after those that it depends on. Otherwise its new spec might
/// find a condition met by the other's old one.
pub fn prepare(targets: &mut [Target], is_return: bool, completed: &BTreeSet<String>) {
    for phase in targets.chunk_by_mut(|a, b| a.phase == b.phase) {
        if !matches!(phase[0].wanted, Object::Service { .. }) {
            continue;
        }
        let depths =
            depths(BTreeMap::from_iter(phase.iter().map(|target| (target.name.clone(), dependencies(target)))));
        phase.sort_by_key(|target| depths.get(&target.name).copied().unwrap_or(usize::MAX));
        for target in phase.iter_mut().filter(|_| is_return) {
            target.restore = Some(Restore { has_completed: completed.contains(&target.name) });
        }
    }
}

/// The names of the services that a target's service depends on.
pub fn dependencies(target: &Target) -> Vec<String> {
    let Object::Service { spec, .. } = &target.wanted else { return Vec::new() };
    let all = dependency::read(&spec.0.annotations.labels).unwrap_or_default();
    all.into_iter().map(|found| found.service).collect()
}

/// The length of the longest chain of dependencies below each service. Those in a cycle have none.
fn depths(waits: BTreeMap<String, Vec<String>>) -> BTreeMap<String, usize> {
    let (mut left, mut waited) = (BTreeMap::new(), BTreeMap::<&String, Vec<&String>>::new());
    for (name, others) in &waits {
        let others = Vec::from_iter(others.iter().filter(|other| waits.contains_key(*other)));
        left.insert(name, others.len());
        others.into_iter().for_each(|other| waited.entry(other).or_default().push(name));
    }
    let mut level = Vec::from_iter(left.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name));
    let (mut depths, mut depth) = (BTreeMap::new(), 0);
    while !level.is_empty() {
        for name in std::mem::take(&mut level) {
            depths.insert(name.clone(), depth);
            for other in waited.remove(name).unwrap_or_default() {
                let count = left.entry(other).or_insert(1);
                *count -= 1;
                level.extend((*count == 0).then_some(other));
            }
        }
        depth += 1;
    }
    depths
}

fn secrets(spec: &ServiceSpec) -> BTreeSet<String> {
    spec.files().filter(|(kind, _)| *kind == FileKind::Secret).map(|(_, name)| name.to_owned()).collect()
}

/// `NAME` of `NAME-2`.
fn first_version(name: &str) -> &str {
    name.rsplit_once('-').map(|(first, _)| first).filter(|first| version_of(name, first).is_some()).unwrap_or(name)
}

/// Today's secret for each one of `old` that `present` has replaced: by its file in the container, or else by its name.
fn successors(old: &ServiceSpec, present: &ServiceSpec) -> BTreeMap<String, String> {
    let by_file = |spec: &ServiceSpec| -> BTreeMap<String, String> {
        let all = spec.task.containers.iter().take(1).flat_map(|container| &container.secrets);
        all.filter_map(|one| Some((one.file.as_ref()?.name.clone(), one.name.clone()))).collect()
    };
    let (files, names) = (by_file(present), secrets(present));
    let same_name =
        |old: String| Some((old.clone(), names.iter().find(|n| first_version(n) == first_version(&old))?.clone()));
    let gone = secrets(old).into_iter().filter(|name| !names.contains(name));
    let mut all = BTreeMap::from_iter(gone.filter_map(same_name));
    all.extend(by_file(old).into_iter().filter_map(|(file, name)| Some((name, files.get(&file)?.clone()))));
    all.retain(|old, today| old != today);
    all
}

fn older_secrets(step: &Step, observed: &Observed) -> Option<String> {
    let Step::ChangeService { name, spec, .. } = step else { return None };
    let all = successors(spec, &observed.services.get(name)?.spec);
    let pairs = Vec::from_iter(all.iter().map(|(old, today)| format!("{old} in place of {today}"))).join(", ");
    (!all.is_empty())
        .then(|| format!("service {name} gets an older secret again ({pairs}); --keep-secrets keeps today's"))
}

impl Revision {
    /// The revision with the secrets that the stack's services have now. `present` are their specs.
    #[must_use]
    pub fn with_secrets_of(&self, present: &[ServiceSpec]) -> Self {
        let mut revision = self.clone();
        let of_service = |spec: &ServiceSpec| Some(successors(self.wanted.services.get(&spec.annotations.name)?, spec));
        // Also for services that the rollback creates again.
        let all = BTreeMap::from_iter(present.iter().filter_map(of_service).flatten());
        for (name, spec) in &mut revision.wanted.services {
            let own = present.iter().find(|spec| spec.annotations.name == *name).and_then(of_service);
            spec.rename_files(|kind, old| match kind {
                FileKind::Secret => own.as_ref().unwrap_or(&all).get(old).cloned(),
                FileKind::Config => None,
            });
        }
        revision
    }
}
