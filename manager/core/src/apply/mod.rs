//! Decides an apply of a stack: the plan for the user, and the changes for the store.
//!
//! | module | decides |
//! |---|---|
//! | `storage` | what the mounts of a Compose file become, before the plan |
//! | `observe`, `plan` | which objects change, from the files, the cluster and the last revision |
//! | `writers` | the order of services that write to the same storage |
//! | `effects` | what the plan would lose, expose or break, and which of that needs consent |
//! | `one_offs` | which migrations and jobs run again |
//! | `specs` | whether the Docker API would accept each spec, and which credentials it gets |
//! | `order`, `trial` | an order of the changes that the admission accepts |
//! | `begin` | the release: what it waits for, takes over, and keeps for an undo |
//!
//! `proposal`, `facts`, `history`, `files` and `change` define what a caller passes in and gets back.

mod begin;
mod change;
pub(crate) mod effects;
mod environments;
mod facts;
mod files;
mod first_start;
mod history;
mod observe;
pub mod one_offs;
mod order;
pub mod plan;
mod proposal;
pub mod specs;
pub(crate) mod storage;
mod trial;
mod writers;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::FILE_LABEL;
use skep_proto::model::document::Unreadable;
use skep_proto::model::secret::EMPTY_LABEL;
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::StackChange;
use skep_proto::model::stack::plan::{Loss, Plan, PlanStep, Refusal};
use skep_proto::model::stack::revision::{Revision, are_same};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::validate::InvalidSpec;
use skep_proto::model::{Dialect, Document, FileKind, ServiceSpec};

pub use self::change::{ApplyChange, Object, Outdated, Restore, digest, successors};
use self::effects::{StackTransition, consent};
pub use self::environments::{production_data, production_of, relatives};
pub use self::facts::{Beside, EmptyStart, Facts, NodePath, Resolved, Takeover};
pub use self::files::{File, FileContent, files};
pub use self::history::History;
use self::plan::{Observed, plan, remembered};
pub use self::proposal::*;
use crate::release::{Member, ReplacedByRelease};
use crate::view::View;

/// Plans an apply, tries it on a copy, and returns what is to be written. `replaced` must have all open releases of
/// the stack.
///
/// # Errors
/// If the stack's document cannot be read.
pub fn decide(
    proposal: &Proposal<'_>,
    mut history: History,
    replaced: &ReplacedByRelease,
    remarks: Remarks,
    state: &View,
) -> Result<Decision, Unreadable> {
    let wanted = proposal.wanted;
    let observed = observe::observe(state, wanted, proposal.contents, &history);
    let mut plan = whole_plan(proposal, &observed, &remarks, state);
    let change = StackTransition::new(wanted, &plan, &observed, &history, &remarks, state);
    let verdict = consent::judge(effects::of(&change)?, &change, proposal.earlier_values.is_some());
    plan.losses = verdict.losses;
    let mut warnings = trial::check(&mut plan, wanted, state);
    let mut changes = Vec::new();
    let mut invalid = Vec::new();
    for step in &plan.steps {
        match change_for(step, proposal, state) {
            Ok(change) => changes.push(change),
            Err(refusal) => invalid.push(refusal),
        }
    }
    let completed =
        proposal.completed.cloned().unwrap_or_else(|| one_offs::restored_one_offs(wanted, &history.revisions));
    order::prepare(&mut changes, wanted.returns(), &completed);
    let missing = observe::missing(state, wanted, &plan);
    // A trial would only show the consequences of these refusals.
    if missing.is_empty() && invalid.is_empty() {
        warnings.extend(trial::try_out(&mut changes, &mut plan, wanted, state));
    }
    warnings.extend(first_start::warnings(&plan).into_iter().chain(hidden_services(state, wanted)));
    warnings.extend(verdict.warnings);
    let losses = Loss::unaccepted(&plan.losses, proposal.accepted_losses);
    let refusals = [missing, plan.refusals.clone(), invalid, losses].concat();
    let stack = state.stack(&wanted.name)?;
    let storage = storage::record_after(wanted, state)?;
    let has_question = proposal.stop_at_doubts && !plan.doubts.is_empty();
    if proposal.dry_run || !refusals.is_empty() || has_question {
        return Ok(Decision { plan, refusals, warnings, accepted: None, apply: None });
    }
    let variables = proposal.earlier_values.cloned().unwrap_or_default();
    let change = StackChange {
        storage: Some(storage),
        environment: environments::record_after(wanted),
        protection: wanted.directives.protection.clone(),
        variables,
    };
    if stack.clone().with(change.clone()) != stack {
        changes.insert(0, ApplyChange::new(&wanted.name, Object::Stack(Box::new(change))));
    }
    let whole = remembered(wanted, &plan, &observed);
    // An apply of unchanged files succeeds only when their release does. Retries share one revision, so that they do
    // not push the good revisions out of the history.
    let last = history.last().filter(|last| are_same(&last.wanted, &whole));
    let mut accepted = awaited(wanted, &plan, last, state);
    accepted.awaited.extend(still_failing(wanted, &history, state));
    accepted.awaited.retain(|name| one_offs::gets_tasks(name, &plan, &completed, state));
    let same = last.filter(|last| plan.is_empty() || last.failed).map(|last| last.number);
    let number = begin::Number::of(state, &wanted.name, &history, same);
    accepted.revision = number.revision;
    let revision = (Some(number.revision) != same).then(|| Revision {
        number: number.revision,
        source: proposal.source.to_owned(),
        author: remarks.author,
        is_for_run: wanted.checkout.as_ref().is_some_and(|checkout| checkout.is_for_run),
        is_amendment: wanted.is_amendment,
        wanted: whole,
        completed_before: one_offs::completed(history.last(), state),
        ..Revision::default()
    });
    let displaced = revision.clone().map(|revision| history.push(revision)).unwrap_or_default();
    let unneeded = if displaced.is_empty() { Vec::new() } else { unneeded_files(proposal, &history, observed) };
    let writes = !changes.is_empty() || revision.is_some();
    accepted.release = if writes { None } else { begin::running(state, &wanted.name, accepted.revision) };
    let apply = (writes || (accepted.release.is_none() && !accepted.awaited.is_empty())).then(|| {
        let release = begin::release(proposal, &plan, &accepted, number, remarks.takeover, replaced, state);
        Apply { release, revision, displaced, changes, unneeded }
    });
    Ok(Decision { plan, refusals, warnings, accepted: Some(accepted), apply })
}

/// Decides what the mounts of a Compose file become, and where its services run. Without the facts that the result
/// asks for, it is provisional.
pub fn resolve_storage(proposal: &Proposal<'_>, history: &History, facts: &Facts, state: &View) -> Resolved {
    storage::resolve(proposal.wanted, history.last_wanted(), state, facts, proposal.how)
}

/// The images of the services of Compose files whose tasks the proposal creates or replaces, by service.
pub fn new_images(proposal: &Proposal<'_>, history: &History, state: &View) -> BTreeMap<String, String> {
    let wanted = proposal.wanted;
    let observed = observe::observe(state, wanted, proposal.contents, history);
    let image = |step: PlanStep| match step {
        PlanStep::MakeService { name, spec, .. } => Some((name, spec)),
        // Sent files are added to the specs later.
        PlanStep::ChangeService { name, spec, mut difference, replaces_tasks: true, .. } => {
            difference.new.task.force_update = difference.old.task.force_update;
            observed.replaces_tasks(&difference.without_sent_files()).then_some((name, spec))
        }
        _ => None,
    };
    let specs = plan(wanted, &observed, proposal.how).steps.into_iter().filter_map(image);
    let specs = specs.filter(|(name, _)| wanted.dialect_of(name) == Dialect::Compose && !wanted.is_rollback);
    specs.filter_map(|(name, spec)| Some((name, spec.task.images().next()?.to_owned()))).collect()
}

/// Compares the specs, then adds the API's remarks, the order of writers and the one-offs that run again.
fn whole_plan(proposal: &Proposal<'_>, observed: &Observed, remarks: &Remarks, state: &View) -> Plan {
    let wanted = proposal.wanted;
    let mut plan = plan(wanted, observed, proposal.how);
    let networks = remarks.networks.iter().cloned();
    plan.steps.splice(..0, networks.map(|spec| PlanStep::MakeNetwork { name: spec.annotations.name.clone(), spec }));
    plan.notes.extend_from_slice(&remarks.notes);
    plan.refusals.extend_from_slice(&remarks.refusals);
    writers::check(&mut plan, proposal, state);
    one_offs::complete(&mut plan, wanted, observed, state);
    plan
}

/// The removals of secrets and configs that the plan would have if it had been made with `history`.
fn unneeded_files(proposal: &Proposal<'_>, history: &History, observed: Observed) -> Vec<ApplyChange> {
    let steps = plan(proposal.wanted, &Observed { held: observe::held(history), ..observed }, proposal.how).steps;
    let removal = |step| match step {
        PlanStep::RemoveFile { kind, name, id } => Some(ApplyChange::new(name, Object::NoFile(kind, id))),
        _ => None,
    };
    steps.into_iter().filter_map(removal).collect()
}

/// The services to wait for. `same` is the last revision, if the files are as they were then.
fn awaited(wanted: &Wanted, plan: &Plan, same: Option<&Revision>, state: &View) -> Accepted {
    let is_retry = same.is_some_and(|same| same.failed);
    let is_unfinished = |name: &str| {
        let update = state.service_named(name).and_then(|service| Some(service.update_status.as_ref()?.state));
        same.is_some() && plan.drift.is_empty() && matches!(update, Some(UpdateState::Updating | UpdateState::Paused))
    };
    let written: BTreeSet<_> = plan.written().map(|(name, _)| name).collect();
    // A task in the network namespace of another one is replaced with it.
    let joins_written =
        |spec: &ServiceSpec| spec.task.shared_network().is_some_and(|owner| written.contains(&owner.to_owned()));
    let others = wanted.services.iter().filter(|(name, spec)| is_retry || is_unfinished(name) || joins_written(spec));
    let awaited = others.map(|(name, _)| name).chain(written.iter().copied()).cloned().collect();
    Accepted { is_retry, awaited, ..Accepted::default() }
}

/// The service that has failed the last release, if it still fails. No apply of it succeeds before it runs.
fn still_failing(wanted: &Wanted, history: &History, state: &View) -> Option<String> {
    let failure = history.last()?.state.as_ref()?.failure()?;
    let member = Member::of(state, &failure.service, state.now())?;
    let is_asked_for = wanted.services.contains_key(&failure.service);
    (is_asked_for && !failure.is_of_one_off && member.keeps_ending()).then(|| failure.service.clone())
}

fn change_for(step: &PlanStep, proposal: &Proposal<'_>, state: &View) -> Result<ApplyChange, Refusal> {
    Ok(match step {
        PlanStep::MakeNetwork { name, spec } => {
            let spec = specs::network(spec).map_err(|why| invalid_spec("network", &spec.annotations.name, &why))?;
            ApplyChange::new(name, Object::Network(spec))
        }
        PlanStep::MakeFile { kind, name, file } => {
            let file = new_file(*kind, name, *file, proposal);
            ApplyChange::new(name, file.map_err(|message| Refusal { about: name.clone(), message })?)
        }
        PlanStep::MakeService { name, spec, .. } | PlanStep::ChangeService { name, spec, .. } => {
            let checked = specs::service(spec, proposal);
            let spec = Box::new(checked.map_err(|why| invalid_spec("service", &spec.annotations.name, &why))?);
            let present = state.service_named(name);
            let replaces = present.as_ref().map(|present| Base64(digest(&present.spec)));
            let successors = present.map(|present| successors(&present)).unwrap_or_default();
            ApplyChange::new(name, Object::Service { spec, replaces, successors })
        }
        PlanStep::SetNamespace { name, pods, .. } => {
            ApplyChange::new(name, pods.clone().map_or(Object::NoNamespace {}, Object::Namespace))
        }
        PlanStep::RemoveService { name, id } => ApplyChange::new(name, Object::NoService(id.clone())),
        PlanStep::RemoveNetwork { name, id } => ApplyChange::new(name, Object::NoNetwork(id.clone())),
        PlanStep::RemoveFile { kind, name, id } => ApplyChange::new(name, Object::NoFile(*kind, id.clone())),
    })
}

fn invalid_spec(kind: &str, name: &str, why: &InvalidSpec) -> Refusal {
    Refusal { about: name.to_owned(), message: format!("the {kind} {name}: {why}") }
}

fn new_file(kind: FileKind, name: &str, position: usize, proposal: &Proposal<'_>) -> Result<Object, String> {
    let word = kind.word();
    let limit = kind.limit();
    let content = proposal.contents.get(position).cloned().flatten();
    let mut content = content.ok_or_else(|| format!("the request has no content for the {word} {name}"))?;
    if content.data.0.len() >= limit {
        return Err(format!("the {word} {name} has {} bytes, and must have less than {limit}", content.data.0.len()));
    }
    content.labels.insert(FILE_LABEL.to_owned(), proposal.wanted.files[position].key.clone());
    if content.data.0.is_empty() {
        content.labels.insert(EMPTY_LABEL.to_owned(), "true".to_owned());
    }
    Ok(Object::File(kind, content))
}

/// Warns of each Service in the files that is hidden by a Service of the same name created with kubectl.
fn hidden_services(state: &View, wanted: &Wanted) -> Vec<String> {
    let all = wanted.namespaces.iter().flatten();
    let all = all.flat_map(|(namespace, pods)| pods.services.iter().map(move |own| (namespace, &own.service.name)));
    let hidden = all.filter(|(namespace, name)| state.document(&Document::path("services", namespace, name)).is_some());
    let warning = |(namespace, name)| {
        format!(
            "the Service {name} has no effect while kubectl has one of the same name: remove that one with `kubectl \
             delete service {name} -n {namespace}`"
        )
    };
    hidden.map(warning).collect()
}
