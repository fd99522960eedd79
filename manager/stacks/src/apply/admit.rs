//! The first stage of an apply: what needs neither a node nor a plan. Pure.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use skep_core::view::View;
use skep_manifest::reader::is_stack_name;
use skep_proto::model::kube::namespace::dns_label;
use skep_proto::model::stack::wanted::Wanted;

use crate::pins::OpenImages;
use crate::pulls::{self, Due};
use crate::revisions::Unpacked;
use crate::{Answer, Request, StackError, StackLimit, Stacks, previews, sealed};

/// Services in one apply: their names must fit into its release.
const MAX_SERVICES: usize = 10_000;

pub(super) struct Admitted {
    /// Well formed, with the shape of a preview if it is for one, and with its secrets opened.
    pub request: Request,
    pub revisions: Arc<Unpacked>,
    /// The images that may be pinned to a digest.
    pub open_images: OpenImages,
    /// The images whose tags a registry is asked about.
    pub due_pulls: Vec<Due>,
    /// Warnings about secrets that stay encrypted.
    pub omissions: Vec<String>,
}

impl Stacks {
    /// Breaks with the refusals of secrets that cannot be opened.
    pub(super) async fn admit(&self, request: Request) -> Result<ControlFlow<Answer, Admitted>, StackError> {
        let limit = self.limit.clone();
        self.compute(move |state| admit(request, limit.as_ref(), state)).await
    }
}

fn admit(
    mut request: Request,
    limit: Option<&StackLimit>,
    state: &View,
) -> Result<ControlFlow<Answer, Admitted>, StackError> {
    check(&request)?;
    if let Some(limit) = limit {
        limit.check_stack(&request.wanted.name)?;
    }
    previews::shape(&mut request, state)?;
    if let Some(sources) = &mut request.wanted.sources {
        sources.is_limited |= limit.is_some();
    }
    let sealed::Opened { refusals, omissions } = sealed::open(&mut request, state);
    if !refusals.is_empty() {
        return Ok(Break(Answer { refusals, ..Answer::default() }));
    }
    let revisions = Arc::new(Unpacked::of(state, &request.wanted.name));
    let open_images = OpenImages::of(&request, &revisions, state);
    let due_pulls = pulls::due(&request, state);
    Ok(Continue(Admitted { request, revisions, open_images, due_pulls, omissions }))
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
