//! An apply that nobody watches. What a person would read in a warning stops it before anything changes.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::model::follow::Cause;
use skep_proto::model::sent_files;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::rights::Rights;
use skep_proto::model::stack::wanted::directives::Pull;
use skep_proto::reference::{full_image, without_digest};

use crate::{Answer, Request, StackError, credentials};

/// What the manager must know of builds, since the first plan is made before them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Unattended {
    /// The names of the images that are still to be built.
    pub unbuilt: BTreeSet<String>,
    /// What their builds need besides these names.
    pub rights: Rights,
}

/// What an apply cannot do as its files say.
pub(crate) struct Shortfall {
    is_unattended: bool,
    pulled: Vec<String>,
    /// Images that are not available.
    pub images: Vec<Refusal>,
}

impl Request {
    /// Whether the image was built from a commit.
    pub(crate) fn is_built(&self, image: &str) -> bool {
        self.wanted.directives.builds.values().any(|built| image.ends_with(&built.digest))
    }

    pub(crate) fn is_unbuilt(&self, image: &str) -> bool {
        self.unattended.iter().flat_map(|own| &own.unbuilt).any(|name| full_image(name) == full_image(image))
    }
}

impl Answer {
    /// Missing rights are an answer, so that the client learns which ones they are.
    ///
    /// # Errors
    /// Any other error.
    pub fn of_error(error: StackError) -> Result<Self, StackError> {
        let StackError::NeedsRights(rights) = error else { return Err(error) };
        let refusal = |right| Refusal { about: String::new(), message: format!("the right {right} is not approved") };
        let refusals = rights.iter().map(refusal).collect();
        Ok(Self { refusals, cause: Some(Cause::Rights { rights }), ..Self::default() })
    }
}

impl Shortfall {
    pub fn new(request: &Request) -> Self {
        Self { is_unattended: request.unattended.is_some(), pulled: Vec::new(), images: Vec::new() }
    }

    /// Looks for the images that services do not run yet, and for those of earlier builds.
    pub async fn find_images(&mut self, backend: Option<&Backend>, request: &Request, state: &View) {
        let (Some(backend), true) = (backend, self.is_unattended) else { return };
        let mut searches = Vec::new();
        for (name, spec) in &request.wanted.services {
            if let Some(Pull::After(0)) = request.wanted.directives.pulls.get(name) {
                self.pulled.extend(spec.task.containers.iter().map(|container| container.image.clone()));
            }
            let present = state.service_named(name);
            let running: Vec<_> = present.iter().flat_map(|service| service.spec.task.images()).collect();
            for image in spec.task.images() {
                let is_built = request.is_built(image);
                let is_it =
                    |own: &&str| [full_image(own), full_image(without_digest(own))].contains(&full_image(image));
                if sent_files::is_image(image) || request.is_unbuilt(image) || (!is_built && running.iter().any(is_it))
                {
                    continue;
                }
                let auth = credentials::for_image(request, name, image, state);
                searches.push(async move {
                    let why = match is_built {
                        true if backend.has_copy(image).await => return None,
                        true => "it is on no node that is up".to_owned(),
                        false => backend.lacks_image(image, auth).await?,
                    };
                    Some(Refusal { about: name.clone(), message: format!("{name} needs the image {image}: {why}") })
                });
            }
        }
        self.images.extend(join_all(searches).await.into_iter().flatten());
    }

    /// Adds a warning for each missing image. An unattended apply is refused instead.
    pub fn add_to(&self, answer: &mut Answer) {
        answer.pulled.clone_from(&self.pulled);
        if !self.is_unattended {
            answer.warnings.extend(self.images.iter().map(|missing| missing.message.clone()));
            return;
        }
        if answer.refusals.is_empty() && self.images.is_empty() {
            return;
        }
        let names: BTreeSet<_> = answer.open_losses().into_iter().map(|loss| loss.name.clone()).collect();
        let services: BTreeSet<_> = self.images.iter().map(|missing| missing.about.clone()).collect();
        answer.cause = Some(if !names.is_empty() {
            Cause::Losses { names: names.into_iter().collect() }
        } else if !answer.refusals.is_empty() {
            Cause::Refused
        } else {
            Cause::Images { services: services.into_iter().collect() }
        });
        answer.refusals.extend_from_slice(&self.images);
        answer.accepted = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::decide::{Decision, plan};
    use crate::testing::Cluster;

    #[test]
    fn a_missing_image_warns_a_person_and_stops_a_deployment() {
        let cluster = Cluster::new();
        let outcome = |unattended| {
            let request = Request { unattended, ..cluster.request("services: {a: {image: x}}") };
            let Decision { mut answer, .. } =
                plan(&request, Default::default(), &Default::default(), &cluster.state()).unwrap();
            let images = vec![Refusal { about: "a".into(), message: "a needs the image x".into() }];
            Shortfall { images, ..Shortfall::new(&request) }.add_to(&mut answer);
            (answer.warnings.len(), answer.refusals.len(), answer.cause, answer.accepted.is_none())
        };
        assert_eq!(outcome(None), (1, 0, None, false));
        let cause = Cause::Images { services: vec!["a".into()] };
        assert_eq!(outcome(Some(Unattended::default())), (0, 1, Some(cause), true));
    }
}
