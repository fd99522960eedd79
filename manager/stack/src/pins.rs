//! Digests for images that files name by a tag, so that a new image under the same tag is a change.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use skep_backend::state::ClusterState;
use skep_operations::Backend;
use skep_operations::image_pins::{LocalImage, can_be_pinned};
use skep_plan::Wanted;
use skep_proto::model::Service;
use skep_proto::model::container::RegistryAuth;
use skep_proto::reference::full_image;

use crate::observe::is_of;
use crate::{Request, ResolveImage, credentials, pulls};

/// Requests to registries at a time.
const MAX_PARALLEL: usize = 8;

/// The images whose digests count in the comparison. Services that an earlier release did not pin stay as they are.
pub struct OpenImages(BTreeMap<String, BTreeMap<String, Option<RegistryAuth>>>);

impl OpenImages {
    pub fn of(request: &Request, state: &dyn ClusterState) -> Self {
        let is_unpinned = |name: &str| {
            let found = state.service_named(name);
            found
                .is_some_and(|found| found.spec.task.containers.first().is_some_and(|first| !first.image.contains('@')))
        };
        let open = request.wanted.services.iter().filter(|(name, _)| !is_unpinned(name)).map(|(name, spec)| {
            let open = spec.task.containers.iter().filter(|container| can_be_pinned(container));
            let with_auth = |image: &String| (image.clone(), credentials::for_image(request, name, image, state));
            (name.clone(), open.map(|container| with_auth(&container.image)).collect())
        });
        Self(open.collect())
    }

    /// Pins services to what their images stand for now. Returns warnings.
    pub async fn pin(
        self,
        backend: &Backend,
        state: &dyn ClusterState,
        wanted: &mut Wanted,
        resolve: ResolveImage,
    ) -> Vec<String> {
        let images = BTreeMap::from_iter(self.0.clone().into_values().flatten());
        let (mut local, mut warnings) = (BTreeMap::<String, LocalImage>::new(), Vec::new());
        let digests: BTreeMap<String, String> = match resolve {
            ResolveImage::Never => return warnings,
            ResolveImage::Changed => {
                local = backend.local_images(&Vec::from_iter(images.into_keys())).await;
                local.iter().map(|(image, found)| (image.clone(), found.digest.clone())).collect()
            }
            ResolveImage::Always => {
                let search = |(image, auth): (String, Option<RegistryAuth>)| async move {
                    let found = backend.distribution(&image, auth).await.ok()?;
                    Some((image, found.digest))
                };
                let found: Vec<_> = stream::iter(images).map(search).buffered(MAX_PARALLEL).collect().await;
                found.into_iter().flatten().collect()
            }
        };
        for (name, spec) in &mut wanted.services {
            for image in spec.task.containers.iter_mut().map(|container| &mut container.image) {
                let is_open = self.0.get(name).is_some_and(|open| open.contains_key(image));
                let (true, Some(digest)) = (is_open, digests.get(image)) else { continue };
                if let Some(found) = local.get(image)
                    && let Some(present) = state.service_named(name)
                    && is_of(&present.spec.annotations, &wanted.name)
                    && let Some(kept) = newer_pin(state, &present, image, found)
                {
                    warnings.push(format!(
                        "{name} keeps its image: a node does not answer, and the {image} of the others may be older; \
                         to take that one, write {image}@{digest}"
                    ));
                    *image = kept;
                } else {
                    *image = format!("{}@{digest}", full_image(image));
                }
            }
        }
        warnings
    }
}

/// The service's present image, if it got that after `found` was tagged, and a silent node may have it under the tag.
fn newer_pin(state: &dyn ClusterState, service: &Service, tag: &str, found: &LocalImage) -> Option<String> {
    let pinned = service.spec.task.images().find(|image| {
        image
            .split_once('@')
            .is_some_and(|(name, digest)| full_image(name) == full_image(tag) && digest != found.digest)
    })?;
    (!found.is_certain && found.tagged_at <= pulls::first_use(state, service, pinned)).then(|| pinned.to_owned())
}

#[cfg(test)]
mod tests {
    use skep_proto::model::Timestamp;

    use super::*;
    use crate::fake::Fake;

    #[test]
    fn an_older_image_does_not_replace_a_pin_while_a_node_is_silent() {
        let [own, other] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        let mut fake = Fake::default();
        fake.apply(&format!("services: {{web: {{image: 'x:1@{own}'}}}}"));
        let service = fake.service_named("demo_web").unwrap();
        for (digest, at, is_certain, is_kept) in [
            (&other, 0, false, true),
            (&other, 0, true, false),
            (&other, u64::MAX, false, false),
            (&own, 0, false, false),
        ] {
            let found = LocalImage { digest: digest.clone(), tagged_at: Timestamp(at), is_certain };
            assert_eq!(newer_pin(&fake, &service, "x:1", &found).is_some(), is_kept);
        }
    }
}
