//! Hands a request to the core, which decides the apply (`manager/core/src/apply`), and words its answer. Pure.

use std::fmt::Display;

use skep_backend::apply::{Apply, Proposal, Remarks, SpecRules};
use skep_backend::state::ClusterState;
use skep_docker_json::RequestError;
use skep_docker_json::as_json::AsJson;
use skep_docker_json::credentials::Credentials;
use skep_docker_json::plan::Shown;
use skep_docker_json::spec::validate;
use skep_docker_json::time::rfc3339;
use skep_manifest::reader::is_stack_name;
use skep_proto::model::kube::namespace::dns_label;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::{NetworkSpec, ServiceSpec};
use skep_wire::convert::{WireForm, encode};

use crate::{Answer, Request, StackError, protection, revisions};

/// Services in one apply: their names must fit into its release.
const MAX_SERVICES: usize = 10_000;

pub struct Decision {
    pub answer: Answer,
    /// `None` if there is nothing to write.
    pub apply: Option<Apply>,
}

/// Checks what the readers of files guarantee, since any program may send a request.
pub fn check(request: &Request) -> Result<(), StackError> {
    let Wanted { name, services, followers, .. } = &request.wanted;
    let invalid = |text| Err(StackError::Invalid(text));
    if !is_stack_name(name) {
        return invalid(format!("{name:?} is not a valid name of a stack"));
    }
    if let Some(policy) = &request.wanted.directives.protection {
        policy.check().map_err(|error| StackError::Invalid(error.to_string()))?;
    }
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
        return invalid(format!("the spec of {name} must have {name} as its Name"));
    }
    Ok(())
}

pub fn decide(request: &Request, mut remarks: Remarks, state: &dyn ClusterState) -> Result<Decision, StackError> {
    let stack = &request.wanted.name;
    let history = revisions::history(state, stack)?;
    let is_outdated = history.last_number() != request.last_revision;
    remarks.notes.extend(protection::note(&request.wanted, state)?);
    remarks.notes.extend(protection::failed_restore(stack, state));
    let skep_backend::apply::Decision { plan, refusals, warnings, accepted, mut apply } =
        state.decide_apply(&request.proposal(), history, remarks)?;
    if is_outdated && accepted.is_some() {
        return Err(StackError::Conflict(stack.clone()));
    }
    let shown = Shown(&plan);
    if let Some(revision) = apply.as_mut().and_then(|apply| apply.revision.as_mut()) {
        revision.at = rfc3339(state.now());
        revision.summary = shown.summary();
        revision.changes = shown.outline();
    }
    let answer =
        Answer { plan: shown.report(), text: shown.to_string(), refusals, warnings, accepted, ..Answer::default() };
    Ok(Decision { answer: Answer { allowances: plan.allowances, doubts: plan.doubts, ..answer }, apply })
}

impl Request {
    pub(crate) fn proposal(&self) -> Proposal<'_> {
        Proposal {
            wanted: &self.wanted,
            contents: &self.contents,
            source: &self.source,
            how: self.how,
            dry_run: self.dry_run,
            stop_at_doubts: self.stop_at_doubts,
            accepted_losses: &self.accepted_losses,
            completed: self.completed.as_ref(),
            rules: self,
            read_replaced: crate::release::replaced::read,
        }
    }
}

impl SpecRules for Request {
    fn service(&self, spec: &ServiceSpec) -> Result<ServiceSpec, Refusal> {
        service(spec, self).map_err(|why| invalid("service", &spec.annotations.name, &why))
    }

    fn network(&self, spec: &NetworkSpec) -> Result<NetworkSpec, Refusal> {
        NetworkSpec::from_json(spec.to_json()).map_err(|why| invalid("network", &spec.annotations.name, &why))
    }
}

fn invalid(kind: &str, name: &str, why: &dyn Display) -> Refusal {
    Refusal { about: name.to_owned(), message: format!("the {kind} {name}: {why}") }
}

/// Reads a spec as `POST /services/create` does. Each container gets the credentials for its own image only.
fn service(spec: &ServiceSpec, request: &Request) -> Result<ServiceSpec, RequestError> {
    let mut spec = ServiceSpec::from_json(spec.to_json())?;
    validate::service(&spec)?;
    let headers = request.credentials.get(&spec.annotations.name).into_iter().chain([&request.user_credentials]);
    let all: Vec<Credentials> = headers.filter_map(|header| Credentials::from_header(header)).collect();
    for container in &mut spec.task.containers {
        container.registry_auth = all.iter().find_map(|credentials| credentials.for_image(&container.image));
    }
    match encode(&spec).len() {
        bytes if bytes > ServiceSpec::MAX_BYTES => {
            Err(RequestError::bad_request(format_args!("its spec has {bytes} bytes: put large data into a config")))
        }
        _ => Ok(spec),
    }
}
