//! Digests for images that files name by a tag, so that a new image under the same tag is a change.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use skep_core::view::View;
use skep_operations::Backend;
use skep_operations::image_pins::{LocalImage, can_be_pinned, pin_of};
use skep_proto::model::Service;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::image_transfer::LocalImages;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::reference::{full_image, without_digest};

use crate::revisions::Unpacked;
use crate::{Request, ResolveImage, Revision, credentials, pulls};

/// Requests to registries at a time.
const MAX_PARALLEL: usize = 8;

/// The images whose digests count in the comparison. A service that runs an unpinned image stays as it is.
pub struct OpenImages {
    by_service: BTreeMap<String, BTreeMap<String, Option<RegistryAuth>>>,
    /// See [`earlier_pins`].
    earlier: BTreeMap<ServiceTag, String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ServiceTag {
    service: String,
    tag: String,
}

impl OpenImages {
    pub fn of(request: &Request, unpacked: &Unpacked, state: &View) -> Self {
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
        // A record that cannot be read is a finding.
        let earlier = earlier_pins(request, unpacked, state, &state.local_images().unwrap_or_default());
        Self { by_service: open.collect(), earlier }
    }

    /// Pins services to what their images stand for now. Returns warnings.
    pub async fn pin(
        &self,
        backend: &Backend,
        state: &View,
        wanted: &mut Wanted,
        resolve: ResolveImage,
    ) -> Vec<String> {
        let images: BTreeMap<_, _> = self.by_service.clone().into_values().flatten().collect();
        let mut local = BTreeMap::<String, LocalImage>::new();
        let mut warnings = Vec::new();
        let digests: BTreeMap<String, String> = match resolve {
            ResolveImage::Never => return warnings,
            ResolveImage::Changed => {
                local = backend.local_images(&images.into_keys().collect::<Vec<_>>()).await;
                local.iter().map(|(image, found)| (image.clone(), found.digest.clone())).collect()
            }
            ResolveImage::Always => {
                let search = |(image, auth): (String, Option<RegistryAuth>)| async move {
                    let digest = backend.digest_of(&image, auth).await.ok()?;
                    Some((image, digest))
                };
                let found: Vec<_> = stream::iter(images).map(search).buffered(MAX_PARALLEL).collect().await;
                found.into_iter().flatten().collect()
            }
        };
        for (name, spec) in &mut wanted.services {
            for image in spec.task.containers.iter_mut().map(|container| &mut container.image) {
                let is_open = self.by_service.get(name).is_some_and(|open| open.contains_key(image));
                if !is_open {
                    continue;
                }
                let Some(digest) = digests.get(image) else {
                    let key = ServiceTag { service: name.clone(), tag: full_image(image) };
                    if let Some(pinned) = self.earlier.get(&key)
                        && !backend.has_copy(image).await
                        && backend.has_copy(pinned).await
                    {
                        warnings.push(format!(
                            "{name} gets the image that it had before, since no node that answers has the tag \
                             {image}; to run another image, build, load or pull that tag"
                        ));
                        image.clone_from(pinned);
                    } else if resolve == ResolveImage::Always
                        && let Some(present) = state.service_named(name)
                        && present.spec.annotations.is_of(&wanted.name)
                        && pin_of(&present.spec, image).is_some()
                    {
                        warnings.push(format!("{name} keeps its image, since {image} cannot be looked up"));
                    }
                    continue;
                };
                if let Some(found) = local.get(image)
                    && let Some(present) = state.service_named(name)
                    && present.spec.annotations.is_of(&wanted.name)
                    && let Some(kept) = newer_pin(state, &present, image, found)
                {
                    warnings.push(format!(
                        "{name} keeps its image: a node does not answer, and {image} on the other nodes may be older; \
                         to run that image anyway, write {image}@{digest}"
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

/// By service and tag: the images without a registry that removed services had in their last good revision. Copies on
/// other nodes have no tag, so only the revision knows what it stood for once the first node is lost.
fn earlier_pins(
    request: &Request,
    unpacked: &Unpacked,
    state: &View,
    local: &LocalImages,
) -> BTreeMap<ServiceTag, String> {
    let wanted = &request.wanted;
    let mut pins = BTreeMap::new();
    let mut absent: Vec<_> = wanted.services.keys().collect();
    absent.retain(|name| state.service_named(name).is_none() && !wanted.directives.pulls.contains_key(*name));
    if absent.is_empty() || local.images.is_empty() {
        return pins;
    }
    // The plan refuses a history that cannot be read.
    let revisions = unpacked.history(state, &wanted.name).unwrap_or_default().revisions;
    let good: Vec<_> = revisions.iter().filter(|revision| !revision.failed).map(Revision::pinned).collect();
    for name in absent {
        let Some(spec) = good.iter().rev().find_map(|stack| stack.services.get(name)) else { continue };
        for image in spec.task.containers.iter().map(|container| &container.image) {
            let tag = full_image(without_digest(image));
            if local.images.contains_key(image) && !request.is_unbuilt(&tag) {
                pins.insert(ServiceTag { service: name.clone(), tag }, image.clone());
            }
        }
    }
    pins
}

/// The service's present image, if it got that after `found` was tagged, and a silent node may have it under the tag.
fn newer_pin(state: &View, service: &Service, tag: &str, found: &LocalImage) -> Option<String> {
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
    use skep_proto::model::image_transfer::ImageCopies;

    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn a_removed_service_finds_its_image_without_a_registry_in_the_revision() {
        let pinned = format!("x:1@sha256:{}", "a".repeat(64));
        let mut cluster = Cluster::new();
        cluster.apply(&format!("services: {{web: {{image: '{pinned}'}}}}"));
        let request = cluster.request("services: {web: {image: 'x:1'}, new: {image: 'x:1'}}");
        let local = |image: &str| LocalImages { images: [(image.to_owned(), ImageCopies::default())].into() };
        assert!(earlier_pins(&request, &Unpacked::default(), &cluster.state(), &local(&pinned)).is_empty());
        cluster.remove_services();
        assert!(earlier_pins(&request, &Unpacked::default(), &cluster.state(), &local("x:1@sha256:b")).is_empty());
        let found = earlier_pins(&request, &Unpacked::default(), &cluster.state(), &local(&pinned));
        let key = ServiceTag { service: "demo_web".to_owned(), tag: full_image("x:1") };
        assert_eq!(found, BTreeMap::from([(key, pinned)]));
    }

    #[test]
    fn an_older_image_does_not_replace_a_pin_while_a_node_is_silent() {
        let [own, other] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        let mut cluster = Cluster::new();
        cluster.apply(&format!("services: {{web: {{image: 'x:1@{own}'}}}}"));
        let service = cluster.state().service_named("demo_web").unwrap();
        for (digest, at, is_certain, is_kept) in [
            (&other, 0, false, true),
            (&other, 0, true, false),
            (&other, u64::MAX, false, false),
            (&own, 0, false, false),
        ] {
            let found = LocalImage { digest: digest.clone(), tagged_at: Timestamp(at), is_certain };
            assert_eq!(newer_pin(&cluster.state(), &service, "x:1", &found).is_some(), is_kept);
        }
    }
}
