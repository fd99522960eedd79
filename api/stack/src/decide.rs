//! Decides what an apply is to do: the plan for the user, and the changes for the store. Pure.

use std::collections::BTreeSet;

use skep_backend::state::ClusterState;
use skep_docker_json::as_json::AsJson;
use skep_docker_json::credentials::Credentials;
use skep_docker_json::spec::validate;
use skep_docker_json::time::rfc3339;
use skep_manifest::reader::is_stack_name;
use skep_plan::{Loss, Observed, Plan, Refusal, Step, Wanted, plan, remembered};
use skep_proto::labels::FILE_LABEL;
use skep_proto::model::feature::Feature;
use skep_proto::model::kube::namespace::dns_label;
use skep_proto::model::secret::EMPTY_LABEL;
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::StackChange;
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::{Config, FileKind, NetworkSpec, ServiceSpec, Timestamp};
use skep_wire::convert::{WireForm, encode};

use crate::change::{self, Change, Object, Spec, digest};
use crate::messages::{Accepted, Answer, Base64, Request};
use crate::release::begin::{self, NewRelease};
use crate::revisions::{self, History, Revision};
use crate::{StackError, observe, one_offs};

/// Services in one apply: their names must fit into its release.
const MAX_SERVICES: usize = 10_000;

pub struct Decision {
    pub answer: Answer,
    /// `None` if there is nothing to write.
    pub apply: Option<Apply>,
}

pub struct Apply {
    pub release: NewRelease,
    /// `None` if the files are those of the last revision.
    pub revision: Option<Revision>,
    /// In an order that works.
    pub changes: Vec<Change>,
    /// Removals of the secrets and configs that only the revisions needed which it displaces.
    pub unneeded: Vec<Change>,
}

/// What the steps before the plan have to say.
#[derive(Debug, Default)]
pub struct Remarks {
    pub notes: Vec<String>,
    pub refusals: Vec<Refusal>,
    /// See [`crate::release::ports::misdirected`].
    pub misdirected: Vec<Refusal>,
    pub losses: Vec<Loss>,
    pub warnings: Vec<String>,
    pub takeover: crate::takeover::Takeover,
    /// External networks that the apply creates.
    pub networks: Vec<NetworkSpec>,
    pub change: StackChange,
    /// For the revision.
    pub author: Option<String>,
}

/// Checks what the readers of files guarantee, since any program may send a request.
pub fn check(request: &Request) -> Result<(), StackError> {
    let Wanted { name, services, followers, .. } = &request.wanted;
    let invalid = |text| Err(StackError::Invalid(text));
    if !is_stack_name(name) {
        return invalid(format!("{name:?} is not a valid name of a stack"));
    }
    request.wanted.directives.protection.iter().try_for_each(Policy::check).map_err(StackError::Invalid)?;
    if services.len() > MAX_SERVICES {
        let count = services.len();
        return invalid(format!("the files have {count} services, the limit is {MAX_SERVICES}: apply them in parts"));
    }
    let namespaces = request.wanted.namespaces.iter().flatten();
    if let Some((other, _)) = { namespaces }.find(|(other, pods)| pods.stack != *name || dns_label(other) != **other) {
        return invalid(format!("{other:?} is not a namespace of the stack {name}"));
    }
    let followers = followers.iter().flat_map(|(name, (before, now))| [(name, before), (name, now)]);
    let services = services.iter().chain(followers).map(|(name, spec)| (name, &spec.annotations.name));
    let networks = request.wanted.networks.iter().map(|(name, spec)| (name, &spec.annotations.name));
    if let Some((name, _)) = services.chain(networks).find(|(name, own)| own != name) {
        return invalid(format!("the spec of {name} needs this Name"));
    }
    Ok(())
}

pub fn decide(
    request: &Request,
    mut remarks: Remarks,
    state: &dyn ClusterState,
    now: Timestamp,
) -> Result<Decision, StackError> {
    let wanted = &request.wanted;
    let mut history = History::of(state, &wanted.name)?;
    let observed = observe::observe(state, wanted, &request.contents, &history);
    let mut plan = plan(wanted, &observed, request.how);
    let networks = remarks.networks.into_iter();
    plan.steps.splice(..0, networks.map(|spec| Step::MakeNetwork { name: spec.annotations.name.clone(), spec }));
    plan.notes.extend(remarks.notes);
    plan.refusals.extend(remarks.refusals);
    remarks.misdirected.retain(|refusal| plan.steps.iter().any(|step| keeps_program(step, &refusal.about)));
    plan.refusals.extend(remarks.misdirected);
    plan.losses.extend(remarks.losses);
    let variables = skep_plan::variables::losses(wanted, &observed).into_iter();
    plan.losses.extend(variables.filter(|loss| !history.is_variable_undone(&loss.name)));
    crate::writers::check(&mut plan, request, state);
    if !request.how.force {
        plan.refusals.extend(crate::environments::refusals(wanted, &history, state)?);
    }
    remarks.change.storage = Some(crate::inventory::after(wanted, state)?);
    remarks.change.protection.clone_from(&wanted.directives.protection);
    plan.notes.extend(crate::protection::note(wanted, &remarks.change, state)?);
    plan.notes.extend(crate::protection::failed_restore(&wanted.name, state));
    one_offs::complete(&mut plan, wanted, &observed, state);
    let mut warnings = crate::admission::check(&mut plan, wanted, state);
    let (mut changes, mut invalid) = (Vec::new(), Vec::new());
    for step in &plan.steps {
        match change_for(step, request, state) {
            (name, Ok(object)) => changes.push(Change::new(name, object)),
            (name, Err(message)) => invalid.push(Refusal { about: name.clone(), message }),
        }
    }
    let completed =
        request.completed.clone().unwrap_or_else(|| one_offs::restored_one_offs(wanted, &history.revisions));
    crate::order::prepare(&mut changes, wanted.returns(), &completed);
    let missing = observe::missing(state, wanted, &plan);
    // A trial would only show the consequences of these refusals.
    if missing.is_empty() && invalid.is_empty() {
        warnings.extend(crate::admission::try_out(&mut changes, &mut plan, wanted, state));
    }
    let mut answer = Answer {
        plan: plan.report(),
        text: plan.to_string(),
        refusals: [missing, plan.refusals.clone(), invalid].concat(),
        allowances: plan.allowances.clone(),
        doubts: plan.doubts.clone(),
        warnings: [warnings, crate::first_start::warnings(&plan), crate::pods::hidden_services(state, wanted)].concat(),
        ..Answer::default()
    };
    answer.refusals.extend(crate::consent::missing(&plan.losses, request));
    let stack = state.stack(&wanted.name)?;
    if request.dry_run || !answer.refusals.is_empty() || (request.stop_at_doubts && !plan.doubts.is_empty()) {
        return Ok(Decision { answer, apply: None });
    }
    if history.last_number() != request.last_revision {
        return Err(StackError::Conflict(wanted.name.clone()));
    }
    if state.managers_support(Feature::Stacks) && stack.clone().with(remarks.change.clone()) != stack {
        changes.insert(0, Change::new(&wanted.name, Object::Stack(Box::new(remarks.change))));
    }
    changes.extend(history.attempt_configs().map(|config| removal(config)));
    let whole = remembered(wanted, &plan, &observed);
    // The same files again succeed only when their release does. Retries share a revision, or they would displace the
    // good ones.
    let last = history.last().filter(|last| revisions::are_same(&last.wanted, &whole));
    let mut accepted = awaited(wanted, &plan, last, state);
    accepted.awaited.retain(|name| one_offs::gets_tasks(name, &plan, &completed, state));
    let same = last.filter(|last| plan.is_empty() || last.failed).map(|last| last.number);
    let number = begin::Number::of(state, &wanted.name, &history, same);
    accepted.revision = number.revision;
    let revision = (Some(number.revision) != same).then(|| Revision {
        number: number.revision,
        at: rfc3339(now),
        source: request.source.clone(),
        author: remarks.author,
        summary: plan.summary(),
        changes: plan.outline(),
        is_for_run: wanted.checkout.as_ref().is_some_and(|checkout| checkout.is_for_run),
        is_amendment: wanted.is_amendment,
        wanted: whole,
        completed_before: one_offs::completed(history.last(), state),
        ..Revision::default()
    });
    let mut unneeded = Vec::new();
    if let Some(revision) = &revision {
        let displaced = history.push(revision.clone());
        changes.extend(displaced.iter().map(|config| removal(config)));
        unneeded = if displaced.is_empty() { unneeded } else { unneeded_files(request, &history, observed) };
    }
    let writes = !changes.is_empty() || revision.is_some();
    accepted.release = if writes { None } else { begin::running(state, &wanted.name, accepted.revision) };
    let apply = (writes || (accepted.release.is_none() && !accepted.awaited.is_empty())).then(|| {
        let release = NewRelease::of(request, &plan, (&accepted, number), remarks.takeover, state, now);
        Apply { release, revision, changes, unneeded }
    });
    answer.accepted = Some(accepted);
    Ok(Decision { answer, apply })
}

fn removal(config: &Config) -> Change {
    Change::new(&config.spec.annotations.name, Object::NoFile(FileKind::Config, config.id.to_string()))
}

/// The removals of secrets and configs that the plan would have if it had been made with `history`.
fn unneeded_files(request: &Request, history: &History, observed: Observed) -> Vec<Change> {
    let steps = plan(&request.wanted, &Observed { held: observe::held(history), ..observed }, request.how).steps;
    let removal = |step| match step {
        Step::RemoveFile { kind, name, id } => Some(Change::new(name, Object::NoFile(kind, id))),
        _ => None,
    };
    steps.into_iter().filter_map(removal).collect()
}

/// Whether the service will listen on the same ports as now. Its tasks may be replaced for a port of their node alone.
fn keeps_program(step: &Step, service: &str) -> bool {
    let Step::ChangeService { name, difference, replaces_tasks, .. } = step else { return false };
    name == service && !(*replaces_tasks && difference.is_of_task())
}

/// The services to wait for. `same` is the last revision, if the files are as they were then.
fn awaited(wanted: &Wanted, plan: &Plan, same: Option<&Revision>, state: &dyn ClusterState) -> Accepted {
    let is_retry = same.is_some_and(|same| same.failed);
    let is_unfinished = |name: &str| {
        let update = state.service_named(name).and_then(|service| Some(service.update_status.as_ref()?.state));
        same.is_some() && plan.drift.is_empty() && matches!(update, Some(UpdateState::Updating | UpdateState::Paused))
    };
    let written = plan.steps.iter().filter_map(|step| match step {
        Step::MakeService { name, .. } | Step::ChangeService { name, .. } => Some(name),
        _ => None,
    });
    let written = BTreeSet::from_iter(written);
    // A task in the network namespace of another one is replaced with it.
    let joins_written =
        |spec: &ServiceSpec| spec.task.shared_network().is_some_and(|owner| written.contains(&owner.to_owned()));
    let others = wanted.services.iter().filter(|(name, spec)| is_retry || is_unfinished(name) || joins_written(spec));
    let awaited = others.map(|(name, _)| name).chain(written.iter().copied()).cloned().collect();
    Accepted { is_retry, awaited, ..Accepted::default() }
}

/// The name of a step's object, and how it is to be.
fn change_for<'a>(step: &'a Step, request: &Request, state: &dyn ClusterState) -> (&'a String, Result<Object, String>) {
    match step {
        Step::MakeNetwork { name, spec } => {
            let checked = NetworkSpec::from_json(spec.to_json()).map_err(|why| format!("the network {name}: {why}"));
            (name, checked.map(Object::Network))
        }
        Step::MakeFile { kind, name, file } => (name, new_file(*kind, name, *file, request)),
        Step::MakeService { name, spec, .. } | Step::ChangeService { name, spec, .. } => {
            let present = state.service_named(name);
            let replaces = present.as_ref().map(|present| Base64(digest(&present.spec)));
            let successors = present.map(|present| change::successors(&present)).unwrap_or_default();
            let spec = service(spec, request).map_err(|why| format!("the service {name}: {why}"));
            (name, spec.map(|spec| Object::Service { spec: Box::new(Spec(spec)), replaces, successors }))
        }
        Step::SetNamespace { name, pods, .. } => {
            (name, Ok(pods.clone().map_or(Object::NoNamespace {}, Object::Namespace)))
        }
        Step::RemoveService { name, id } => (name, Ok(Object::NoService(id.clone()))),
        Step::RemoveNetwork { name, id } => (name, Ok(Object::NoNetwork(id.clone()))),
        Step::RemoveFile { kind, name, id } => (name, Ok(Object::NoFile(*kind, id.clone()))),
    }
}

fn new_file(kind: FileKind, name: &str, position: usize, request: &Request) -> Result<Object, String> {
    let (word, limit) = (kind.word(), kind.limit());
    let content = request.contents.get(position).cloned().flatten();
    let mut content = content.ok_or_else(|| format!("the request has no content for the {word} {name}"))?;
    if content.data.0.len() >= limit {
        return Err(format!("the {word} {name} has {} bytes, and must have less than {limit}", content.data.0.len()));
    }
    content.labels.insert(FILE_LABEL.to_owned(), request.wanted.files[position].key.clone());
    content.labels.extend(content.data.0.is_empty().then(|| (EMPTY_LABEL.to_owned(), "true".to_owned())));
    Ok(Object::File(kind, content))
}

/// Reads a spec as `POST /services/create` does. Each container gets the credentials for its own image only.
fn service(spec: &ServiceSpec, request: &Request) -> Result<ServiceSpec, String> {
    let mut spec = ServiceSpec::from_json(spec.to_json())?;
    validate::service(&spec).map_err(|error| error.to_string())?;
    let headers = request.credentials.get(&spec.annotations.name).into_iter().chain([&request.user_credentials]);
    let all: Vec<Credentials> = headers.filter_map(|header| Credentials::from_header(header)).collect();
    for container in &mut spec.task.containers {
        container.registry_auth = all.iter().find_map(|credentials| credentials.for_image(&container.image));
    }
    match encode(&spec).len() {
        bytes if bytes > ServiceSpec::MAX_BYTES => {
            Err(format!("its spec has {bytes} bytes: put large data into a config"))
        }
        _ => Ok(spec),
    }
}
