//! Digests for images that files name by a tag, so that a new image under the same tag is a change.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use skep_backend::state::ClusterState;
use skep_operations::Backend;
use skep_operations::image_pins::can_be_pinned;
use skep_plan::Wanted;
use skep_proto::model::container::RegistryAuth;
use skep_proto::reference::full_image;

use crate::{Request, ResolveImage, credentials};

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

    /// Pins services to what their images stand for now.
    pub async fn pin(self, backend: &Backend, wanted: &mut Wanted, resolve: ResolveImage) {
        let images = BTreeMap::from_iter(self.0.clone().into_values().flatten());
        let digests = match resolve {
            ResolveImage::Never => return,
            ResolveImage::Changed => backend.local_digests(&Vec::from_iter(images.into_keys())).await,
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
                if is_open && let Some(digest) = digests.get(image) {
                    *image = format!("{}@{digest}", full_image(image));
                }
            }
        }
    }
}
