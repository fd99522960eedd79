//! The images of revisions: which ones each ran, and whether a rollback still finds them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use skep_core::apply::Apply;
use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::{ServiceSpec, sent_files};
use skep_proto::reference::full_image;

use crate::Request;

/// The images of all revisions of all stacks. One that cannot be read cannot be returned to either.
pub fn of_revisions(state: &View) -> BTreeSet<String> {
    with_stacks(state).into_keys().collect()
}

/// The same, each with one of its stacks.
pub fn with_stacks(state: &View) -> BTreeMap<String, String> {
    let stacks = state.documents(&Kind::Release.prefix()).into_iter().map(|one| one.namespace().to_owned());
    stacks
        .into_iter()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .flat_map(|stack| crate::revisions::readable(state, &stack))
        .flat_map(|revision| of_stack(&revision.pinned()).into_iter().zip(std::iter::repeat(revision.wanted.name)))
        .collect()
}

pub fn of_stack(wanted: &Wanted) -> BTreeSet<String> {
    wanted.services.values().flat_map(|spec| spec.task.images()).map(str::to_owned).collect()
}

/// Adds to the revision of an apply the digests that its services have afterwards.
pub fn record(apply: &mut Apply, state: &View) {
    let Some(revision) = &mut apply.revision else { return };
    let pinned = |spec: &ServiceSpec| spec.task.containers.iter().map(|own| own.image.clone()).collect::<Vec<_>>();
    let written: BTreeMap<_, _> = apply.changes.iter().filter_map(|one| Some((&one.name, one.service()?))).collect();
    let named = revision.wanted.images();
    for name in revision.wanted.services.keys() {
        let present = || state.service_named(name).map(|service| pinned(&service.spec));
        let mut images = written.get(name).map(|spec| pinned(spec)).or_else(present).unwrap_or_default();
        images.retain(|image| image.contains('@') && !named.contains(image));
        if !images.is_empty() {
            revision.images.insert(name.clone(), images);
        }
    }
}

/// Refusals for the services of a rollback whose images neither a node nor a registry has.
pub async fn missing(backend: &Backend, request: &Request, state: &View) -> Vec<Refusal> {
    let mut searches = Vec::new();
    for spec in request.wanted.services.values() {
        let name = &spec.annotations.name;
        let present = state.service_named(&spec.annotations.name);
        let task = present.as_ref().map(|service| &service.spec.task);
        let is_in_use =
            |image: &str| task.is_some_and(|task| task.images().any(|own| full_image(own) == full_image(image)));
        // Steps do not run in a rollback.
        let needed = skep_proto::model::TaskSpec { pre_deploy: Vec::new(), ..spec.task.clone() };
        // No registry is asked for sent files: their own stage looks for them.
        for image in
            needed.images().filter(|image| !is_in_use(image) && !sent_files::is_image(image)).map(str::to_owned)
        {
            let auth = crate::credentials::for_image(request, name, &image, state);
            let name = name.clone();
            searches.push(async move {
                let why = backend.lacks_image(&image, auth).await?;
                let message = format!(
                    "the service {name} needs the image {image}, which is on no node that is up ({why}): build or \
                     load it again, or choose another revision"
                );
                Some(Refusal { about: name, message })
            });
        }
    }
    join_all(searches).await.into_iter().flatten().collect()
}
