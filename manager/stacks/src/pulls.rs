//! `pull_policy` and `apply --pull`: asks registries what tags stand for, so that a moved tag is a change.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_core::view::View;
use skep_operations::Backend;
use skep_operations::image_pins::can_be_pinned;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::directives::Pull;
use skep_proto::model::{ContainerSpec, Service, Timestamp};
use skep_proto::reference::{full_image, without_digest};

use crate::{Request, StackError};

/// Requests to registries at a time.
const MAX_PARALLEL: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(30);

/// An image of a service whose tag is looked up.
#[derive(Clone)]
pub struct Due {
    service: String,
    image: String,
    auth: Option<RegistryAuth>,
    is_required: bool,
}

pub fn due(request: &Request, state: &View) -> Vec<Due> {
    let mut all = Vec::new();
    for (name, pull) in &request.wanted.directives.pulls {
        let Some(spec) = request.wanted.services.get(name).cloned() else { continue };
        let present = state.service_named(name).filter(|found| found.spec.annotations.is_of(&request.wanted.name));
        for ContainerSpec { image, .. } in spec.task.containers.into_iter().filter(can_be_pinned) {
            let has_tag = |old: &&ContainerSpec| full_image(without_digest(&old.image)) == full_image(&image);
            let running = present
                .as_ref()
                .and_then(|service| Some((service, service.spec.task.containers.iter().find(has_tag)?)));
            let is_due = match (pull, running) {
                (Pull::Now, _) => true,
                // A new image is looked up anyway.
                (Pull::After(_), None) => false,
                // Pinning an image that has no digest would replace tasks that may run the same one.
                (Pull::After(seconds), Some((service, old))) => {
                    old.image.contains('@')
                        && state.now().since(first_use(state, service, &old.image)).as_secs() >= *seconds
                }
            };
            if is_due {
                let auth = crate::credentials::for_image(request, name, &image, state);
                all.push(Due { service: name.clone(), image, auth, is_required: *pull == Pull::Now });
            }
        }
    }
    all
}

/// Since when the service has had the image, as far as its tasks show.
pub fn first_use(state: &View, service: &Service, image: &str) -> Timestamp {
    let tasks = state.tasks_of(service.id);
    let with_image = tasks.iter().filter(|task| task.spec.containers.iter().any(|container| container.image == image));
    with_image.map(|task| task.meta.created_at).min().unwrap_or(service.meta.updated_at)
}

/// Pins the services to what their tags stand for now. Returns those that keep their images instead.
///
/// # Errors
/// When an image of `--pull` cannot be found.
pub async fn pin(due: Vec<Due>, backend: &Backend, wanted: &mut Wanted) -> Result<Vec<Refusal>, StackError> {
    let search = |due: Due| async move {
        let found = tokio::time::timeout(TIMEOUT, backend.digest_of(&due.image, due.auth.clone())).await;
        let found = found.map_err(|_| "the registry does not answer".to_owned());
        (due, found.and_then(|found| found.map_err(|error| skep_proto::chain(&error))))
    };
    let mut kept = Vec::new();
    for (due, found) in stream::iter(due).map(search).buffered(MAX_PARALLEL).collect::<Vec<_>>().await {
        let Due { service, image, .. } = &due;
        match (found, wanted.services.get_mut(service)) {
            (Ok(digest), Some(spec)) => {
                for container in spec.task.containers.iter_mut().filter(|container| container.image == *image) {
                    container.image = format!("{}@{digest}", full_image(image));
                }
            }
            (Ok(_), None) => {}
            (Err(why), _) if due.is_required => {
                return Err(StackError::Invalid(format!(
                    "{image} of {service} cannot be pulled; nothing was changed: {why}"
                )));
            }
            (Err(why), _) => {
                let message = format!("{service} keeps its image, since {image} cannot be pulled: {why}");
                kept.push(Refusal { about: service.clone(), message });
            }
        }
    }
    Ok(kept)
}
