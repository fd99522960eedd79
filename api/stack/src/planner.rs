//! The leader's part of an apply: the next steps towards its targets, and then towards the verdict on its release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_backend::ControlError;
use skep_backend::control::Resolve;
use skep_backend::stacks::{Action, Draft, Failure, StackPlan, StackPlanner, Step};
use skep_backend::state::ClusterState;
use skep_proto::model::container::Driver;
use skep_proto::model::document::Stored;
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::Stack;
use skep_proto::model::{
    Annotations, ConfigId, ConfigSpec, Document, DocumentId, FileKind, SecretId, SecretSpec, ServiceSpec, Timestamp,
};

use crate::pods::{self, Inclusion};
use crate::record::{self, Apply, Object, Restore, Stage, Target};
use crate::{kept_images, observe, release};

/// Targets in one plan.
const BATCH: usize = 64;
/// After this time, the manager that was storing an apply is taken for lost.
const STORING_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after the start of an apply a refused removal is repeated: containers may still be leaving a network.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(60);
/// How many records of a stack are kept for clients to read, and for how long after their end.
const KEPT_RECORDS: usize = 5;
const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// Time between two looks at a target that waits for another planner.
const POLL: Duration = Duration::from_millis(25);

/// Plans the stacks that have a stored apply.
pub struct Applies;

impl StackPlanner for Applies {
    fn fingerprints(&self, state: &Arc<dyn ClusterState>) -> BTreeMap<String, u64> {
        record::versions(&**state)
    }

    fn plan(&self, state: &Arc<dyn ClusterState>, stack: &str, now: Timestamp) -> StackPlan {
        let (open, ended): (Vec<_>, Vec<_>) = Apply::all(&**state, stack).into_iter().partition(Apply::is_open);
        let expires = |apply: &Apply| apply.document.meta.updated_at.after(KEPT_FOR);
        let old =
            ended.iter().rev().enumerate().filter(|(newer, apply)| *newer >= KEPT_RECORDS || expires(apply) <= now);
        let mut obsolete = record::all_targets(&**state, stack);
        obsolete.retain(|target| !open.iter().any(|apply| apply.owns(target)));
        obsolete.extend(old.map(|(_, apply)| Arc::clone(&apply.document)));
        // Images were pinned when the apply was stored.
        let mut plan = StackPlan { resolve: Resolve::Never, ..StackPlan::default() };
        match open.into_iter().next() {
            _ if !obsolete.is_empty() => plan.actions = obsolete.iter().map(|document| remove(document)).collect(),
            None => {
                let (steps, recheck_at) = release::plan(&**state, stack, now);
                plan.actions = steps.into_iter().map(Action::from).collect();
                plan.recheck_at = ended.iter().map(expires).chain(recheck_at).min();
            }
            Some(apply) if apply.record.stage == Stage::Running => {
                plan.author = apply.record.author.as_deref().map(Arc::from);
                plan.actions = advance(&**state, apply, now);
                plan.recheck_at = Some(now.after(POLL));
            }
            Some(apply) => match apply.document.meta.updated_at.after(STORING_TIMEOUT) {
                deadline if deadline > now => plan.recheck_at = Some(deadline),
                _ => plan.actions = vec![Step::Put(apply.abandon()).into()],
            },
        }
        plan
    }

    fn kept_images(&self, state: &dyn ClusterState) -> BTreeSet<String> {
        kept_images::of_revisions(state)
    }

    fn report(&self, state: &Arc<dyn ClusterState>, stack: &str, failures: &[Failure], now: Timestamp) -> Vec<Action> {
        let Some(apply) = Apply::all(&**state, stack).into_iter().find(Apply::is_open) else { return Vec::new() };
        if let Some(defect) = failures.iter().find(|failure| failure.concerns.is_none()) {
            return end(apply, Some(&defect.error.to_string()));
        }
        let may_wait = now < apply.document.meta.created_at.after(IN_USE_TIMEOUT);
        if let (Some(_), Some(failure), false) = (apply.record.undoes, failures.first(), may_wait) {
            return end(apply, Some(&failure.error.to_string()));
        }
        let failed = apply.targets(&**state).into_iter().filter_map(|document| {
            let failure = failures.iter().find(|failure| failure.concerns(document.id))?;
            // `advance` ends the apply of one that cannot be read.
            let target: Target = document.read().ok()?;
            let is_removal = matches!(target.wanted, Object::NoService(_) | Object::NoNetwork(_) | Object::NoFile(..));
            let is_gone = matches!(failure.error, ControlError::NotFound { .. });
            (!(is_removal && (may_wait || is_gone))).then(|| (document.id, target, failure.error.to_string()))
        });
        let failed = failed.collect();
        give_up(apply, failed)
    }
}

/// The steps for the first targets of the current phase; none while they wait.
fn advance(state: &dyn ClusterState, apply: Apply, now: Timestamp) -> Vec<Action> {
    if apply.record.undoes.is_some() {
        let steps = release::undo::steps(state, &apply);
        if !steps.is_empty() {
            return steps;
        }
        return match release::undo::awaits_containers(state, &apply, now) {
            Ok(true) => Vec::new(),
            Ok(false) => end(apply, None),
            Err(why) => end(apply, Some(&why)),
        };
    }
    let documents = apply.targets(state);
    if documents.is_empty() {
        return end(apply, None);
    }
    let to_come: BTreeSet<&str> = documents.iter().filter_map(|document| record::created_service(document)).collect();
    let is_removed = |name: &&String| !to_come.contains(name.as_str()) && state.service_named(name).is_none();
    if let Some(name) = apply.record.services.iter().find(is_removed) {
        let text = format!("the service {name} was removed during the apply, which stopped there");
        return end(apply, Some(&text));
    }
    let files = file_ids(state);
    let (mut actions, mut failed, mut phase) = (Vec::new(), Vec::new(), apply.record.failed_phase);
    let (mut earlier, mut is_waiting) = (BTreeSet::new(), false);
    for document in documents.iter().take(BATCH) {
        let target = match document.read::<Target>() {
            Ok(target) if target.phase == *phase.get_or_insert(target.phase) => target,
            Ok(_) => break,
            Err(error) => return end(apply, Some(&record::cannot_be_read(&error))),
        };
        // The steps of one plan run at the same time.
        let waits = crate::order::dependencies(&target).iter().any(|name| earlier.contains(name));
        earlier.insert(target.name.clone());
        if waits {
            continue;
        }
        if let Object::Namespace(pods) = &target.wanted {
            match pods::inclusion(state, &target.name, pods, now) {
                Ok(Inclusion::Write(step)) => actions.push(Action { concerns: vec![document.id], ..(*step).into() }),
                Ok(Inclusion::Pending) => is_waiting = true,
                Ok(Inclusion::Done) => actions.push(remove(document)),
                Err(why) => failed.push((document.id, target, why)),
            }
            continue;
        }
        match step(state, &target, &files).map(|step| step.map(|step| restoring(step, target.restore))) {
            Ok(Some(step)) => actions.push(Action { step, concerns: vec![document.id], consumes: vec![document.id] }),
            Ok(None) => actions.push(remove(document)),
            Err(why) => failed.push((document.id, target, why)),
        }
    }
    if actions.is_empty() && failed.is_empty() && !is_waiting {
        // The phase in which something failed is over.
        return end(apply, None);
    }
    actions.extend(give_up(apply, failed));
    actions
}

fn restoring(step: Step, restore: Option<Restore>) -> Step {
    let Some(Restore { has_completed }) = restore else { return step };
    match step {
        Step::CreateService(spec) => Step::RestoreService { present: None, spec, has_completed },
        Step::UpdateService(id, at, spec) => Step::RestoreService { present: Some((id, at)), spec, has_completed },
        other => other,
    }
}

/// Ids of secrets and configs by name.
type Files = BTreeMap<(FileKind, String), u128>;

pub fn file_ids(state: &dyn ClusterState) -> Files {
    observe::files(state).into_iter().map(|file| ((file.kind, file.annotations.name), file.id.0)).collect()
}

/// The step that reaches a target; `None` if it is reached.
fn step(state: &dyn ClusterState, target: &Target, files: &Files) -> Result<Option<Step>, String> {
    let name = &target.name;
    Ok(match target.wanted.clone() {
        Object::Stack(change) => {
            let stack = state.stack(name).map_err(|error| error.to_string())?.with(*change);
            let path = Stack::path(name);
            Some(Step::Put(Draft::new(state.document(&path).as_deref(), path, stack.content())))
        }
        Object::Network(spec) => Some(Step::CreateNetwork(spec)),
        Object::File(kind, content) => {
            let (annotations, data) =
                (Annotations { name: name.clone(), labels: content.labels }, content.data.0.into());
            let templating = content.template_driver.map(|name| Driver { name, ..Driver::default() });
            Some(match kind {
                FileKind::Secret => {
                    Step::CreateSecret(SecretSpec { annotations, data: SecretData(data), driver: None, templating })
                }
                FileKind::Config => Step::CreateConfig(ConfigSpec { annotations, data, templating }),
            })
        }
        Object::Service { spec, replaces: None, .. } => Some(Step::CreateService(with_ids(spec.0, files))),
        Object::Service { spec, replaces: Some(seen), successors } => {
            let present = state.service_named(name).filter(|present| {
                record::digest(&present.spec) == seen.0 || successors.contains(&record::unscaled_digest(&present.spec))
            });
            let present = present.ok_or("another client has changed it since the plan was made")?;
            Some(Step::UpdateService(present.id, present.meta.version, with_ids(spec.0, files)))
        }
        // [`advance`] writes it in two steps.
        Object::Namespace(_) => None,
        Object::NoNamespace {} => {
            state.document(&AppliedPods::path(name)).map(|one| Step::RemoveDocument(one.id, one.meta.version))
        }
        Object::NoService(id) => id.parse().ok().filter(|id| state.service(*id).is_some()).map(Step::RemoveService),
        Object::NoNetwork(id) => id.parse().ok().filter(|id| state.network(*id).is_some()).map(Step::RemoveNetwork),
        Object::NoFile(kind, id) => {
            let id = files
                .get(&(kind, name.clone()))
                .map(|found| SecretId(*found))
                .filter(|found| id.is_empty() || id.parse::<SecretId>().is_ok_and(|id| id == *found));
            id.map(
                |id| if kind == FileKind::Secret { Step::RemoveSecret(id) } else { Step::RemoveConfig(ConfigId(id.0)) },
            )
        }
    })
}

/// The cluster refuses a reference that finds no id here, and names it.
pub fn with_ids(mut spec: ServiceSpec, files: &Files) -> ServiceSpec {
    let id = |kind, name: &String| files.get(&(kind, name.clone())).copied().unwrap_or_default();
    for container in &mut spec.task.containers {
        container.secrets.iter_mut().for_each(|used| used.id = SecretId(id(FileKind::Secret, &used.name)));
        container.configs.iter_mut().for_each(|used| used.id = ConfigId(id(FileKind::Config, &used.name)));
    }
    spec
}

/// Replaces targets by the reasons why they cannot be reached. The others of their phase continue.
fn give_up(mut apply: Apply, failed: Vec<(DocumentId, Target, String)>) -> Vec<Action> {
    let mut consumes = Vec::new();
    for (document, target, why) in failed {
        apply.record.fail(&format!("{}: {why}", target.describe()));
        apply.record.failed_phase = Some(target.phase);
        apply.record.services.remove(&target.name);
        consumes.push(document);
    }
    if consumes.is_empty() { Vec::new() } else { vec![Action { consumes, ..Step::Put(apply.draft()).into() }] }
}

fn end(apply: Apply, failure: Option<&str>) -> Vec<Action> {
    vec![Step::Put(apply.end(failure)).into()]
}

fn remove(document: &Document) -> Action {
    Step::RemoveDocument(document.id, document.meta.version).into()
}
