//! Which image a name stands for in the cluster, and services that are pinned to it: all tasks run the same bytes.
//!
//! Only a registry's answer moves the pin of a registry's image. What a node has once pulled under the tag may be older
//! than what the service runs, so such a copy serves only a service that has no pin yet.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use skep_backend::engine::{Distribution, EngineError};
use skep_backend::image_transfer::SharedManifest;
use skep_core::stacks::Resolve;
use skep_io::task::boxed;
use skep_proto::ControlError;
use skep_proto::digest::Digest;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::Labels;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::pod::Pull;
use skep_proto::model::task::Platform;
use skep_proto::model::view::FULL_MESH;
use skep_proto::model::{ContainerSpec, NodeId, NodeState, Service, ServiceSpec, Timestamp};
use skep_proto::platform::ImagePlatform;
use skep_proto::reference::{self, full_image, is_builtin};

use crate::Backend;

/// Nodes that are asked at the same time.
const PARALLEL: usize = 64;
/// For all nodes together. One that takes longer has no say in what a name stands for.
const NODES: Duration = Duration::from_secs(3);
/// For the registry while a request that creates or changes a service waits.
pub(crate) const REGISTRY: Duration = Duration::from_secs(15);
/// Media types of the OCI image-spec, for documents that do not name theirs.
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// What a node has under a name.
pub(crate) struct Copy {
    pub shared: SharedManifest,
    /// `None` for the node that received the request.
    pub node: Option<NodeId>,
}

/// An image that no registry has.
pub struct LocalImage {
    pub digest: String,
    pub tagged_at: Timestamp,
    /// False if a node that may have a newer one is down, or has not answered.
    pub is_certain: bool,
}

impl Backend {
    /// What a service can be pinned to: the image that was last built, loaded or tagged with this name on any node, or else
    /// the one in the registry.
    ///
    /// # Errors
    /// The registry's.
    pub async fn distribution(&self, reference: &str, auth: Option<RegistryAuth>) -> Result<Distribution, EngineError> {
        match self.local_under_tag(reference).await {
            Some(local) => Ok(local),
            None => self.in_registry(reference, auth).await,
        }
    }

    /// The digest of [`Self::distribution`]. A tag that has not moved costs no request that a registry counts.
    ///
    /// # Errors
    /// The registry's.
    pub async fn digest_of(&self, tag: &str, auth: Option<RegistryAuth>) -> Result<String, EngineError> {
        match self.local_under_tag(tag).await {
            Some(local) => Ok(local.digest),
            None => self.registry_digest(tag, auth).await,
        }
    }

    async fn local_under_tag(&self, reference: &str) -> Option<Distribution> {
        // A digest is the same everywhere, and the registry knows all platforms.
        if reference.contains('@') {
            return None;
        }
        newest_local(&self.copies(reference).await).map(|local| describe(reference, local))
    }

    async fn in_registry(&self, reference: &str, auth: Option<RegistryAuth>) -> Result<Distribution, EngineError> {
        self.engine.distribution(&self.as_resolved(reference, auth.clone()).await?, auth).await
    }

    /// During an apply, the reference with the digest that its tag stands for in that apply.
    pub(crate) async fn as_resolved(&self, reference: &str, auth: Option<RegistryAuth>) -> Result<String, EngineError> {
        if self.tags.is_none() || reference.contains('@') {
            return Ok(reference.to_owned());
        }
        Ok(with_digest(reference, &self.registry_digest(reference, auth).await?))
    }

    async fn registry_digest(&self, tag: &str, auth: Option<RegistryAuth>) -> Result<String, EngineError> {
        let resolve = async {
            let services = self.newest_services();
            let pins = services.iter().filter_map(|service| pin_of(&service.spec, tag)?.split_once('@'));
            let in_use: Vec<String> = pins.map(|(_, digest)| digest.to_owned()).collect();
            self.engine.tag_digest(tag, auth, &in_use).await
        };
        match &self.tags {
            Some(tags) => tags.digest(tag, resolve).await,
            None => resolve.await,
        }
    }

    /// Like [`Self::distribution`], for a client that pins a service itself and does not say which. When the registry
    /// fails, a node's copy answers for a digest, and for a tag to which no service is pinned.
    ///
    /// # Errors
    /// The registry's, when no copy may answer.
    pub async fn distribution_for_client(
        &self,
        reference: &str,
        auth: Option<RegistryAuth>,
    ) -> Result<Distribution, EngineError> {
        let error = match self.distribution(reference, auth).await {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        if self.newest_services().iter().any(|service| pin_of(&service.spec, reference).is_some()) {
            return Err(error);
        }
        self.newest_copy(reference).await.ok_or(error)
    }

    /// The digests of those `references` that stand for images which no registry has.
    pub async fn local_digests(&self, references: &[String]) -> BTreeMap<String, String> {
        self.local_images(references).await.into_iter().map(|(reference, image)| (reference, image.digest)).collect()
    }

    pub async fn local_images(&self, references: &[String]) -> BTreeMap<String, LocalImage> {
        let searches = references.iter().map(|reference| async move {
            let (copies, is_certain) = self.ask_for_copies(reference).await;
            let local = newest_local(&copies)?;
            let digest = describe(reference, local).digest;
            let tagged_at = Timestamp(local.tagged_at);
            Some((reference.clone(), LocalImage { digest, tagged_at, is_certain }))
        });
        join_all(searches).await.into_iter().flatten().collect()
    }

    /// Warns of the images whose tags were built, loaded or tagged again since the service was pinned to them.
    pub async fn outdated_pins(&self, spec: &ServiceSpec) -> Vec<String> {
        let pinned = spec.task.containers.iter().filter_map(|container| container.image.split_once('@'));
        let pinned: BTreeMap<_, _> = pinned.map(|(tag, digest)| (tag.to_owned(), digest)).collect();
        let present = self.local_digests(&pinned.keys().cloned().collect::<Vec<_>>()).await;
        let name = &spec.annotations.name;
        let warn = |(tag, _): (&String, _)| {
            format!(
                "service {name} stays with the image that it is pinned to, although {tag} names a newer one: to run \
                 the newer image, use `docker service update --image {tag} {name}`"
            )
        };
        present.iter().filter(|(tag, digest)| pinned[*tag] != *digest).map(warn).collect()
    }

    /// Whether a node has the image. No registry is asked.
    pub async fn has_copy(&self, reference: &str) -> bool {
        !self.copies(reference).await.is_empty()
    }

    /// Why the registry does not provide an image that no node has; `None` if tasks may find it.
    pub async fn lacks_image(&self, reference: &str, auth: Option<RegistryAuth>) -> Option<String> {
        // In a large cluster only the managers are asked.
        let is_small = self.control().ok()?.state().nodes().len() <= FULL_MESH;
        if is_builtin(reference) || !is_small || self.has_copy(reference).await {
            return None;
        }
        match tokio::time::timeout(REGISTRY, self.in_registry(reference, auth)).await {
            Ok(found) => found.err().map(|error| error.to_string()),
            Err(_) => Some("its registry does not answer".into()),
        }
    }

    /// Adds digests to the images of a service, so that all its tasks run the same ones, and the platforms that the first
    /// one has. `service` is the service to be changed. Returns a warning for each image that cannot be found.
    ///
    /// Images with a digest, and those that nodes must have themselves (`imagePullPolicy: Never`), stay as they are.
    #[boxed]
    pub async fn pin_images(&self, spec: &mut ServiceSpec, service: Option<&str>, resolve: Resolve) -> Vec<String> {
        let lacks_platforms = spec.task.placement.platforms.is_empty()
            && spec.task.containers.first().is_some_and(|first| first.image.contains('@'));
        if resolve == Resolve::Never || !(lacks_platforms || spec.task.containers.iter().any(can_be_pinned)) {
            return Vec::new();
        }
        let before = match service {
            Some(service) => self.service_spec(service).await,
            None => None,
        };
        let earlier = |at: usize| before.as_ref().and_then(|before| before.task.containers.get(at));
        let is_wanted = |at: usize, container: &ContainerSpec| {
            let is_changed = earlier(at).is_none_or(|earlier| earlier.image != container.image);
            can_be_pinned(container) && (is_changed || resolve == Resolve::Always)
        };
        let containers = spec.task.containers.iter().enumerate().filter(|(at, container)| is_wanted(*at, container));
        let searches = containers.map(|(at, container)| {
            // A client that sends no credentials with an update keeps the present ones.
            let kept = || earlier(at).and_then(|earlier| earlier.auth_for(&container.image));
            let auth = self.registry_auth(
                &spec.annotations.labels,
                &container.image,
                container.auth_for(&container.image).or_else(kept),
            );
            async move { (at, tokio::time::timeout(REGISTRY, self.distribution(&container.image, auth)).await) }
        });
        let all_found = join_all(searches).await;
        let mut warnings = Vec::new();
        if lacks_platforms && earlier(0).is_none_or(|earlier| earlier.image != spec.task.containers[0].image) {
            spec.task.placement.platforms =
                self.platforms_of_digest(&spec.annotations.labels, &spec.task.containers[0]).await;
        }
        for (at, found) in all_found {
            let found = match found {
                Ok(Ok(found)) => Some(found),
                Ok(Err(_)) | Err(_) => self.without_registry(spec, at, before.as_ref(), &mut warnings).await,
            };
            let Some(found) = found else { continue };
            let image = &mut spec.task.containers[at].image;
            *image = with_digest(image, &found.digest);
            let placement = &mut spec.task.placement;
            let is_given = !placement.platforms.is_empty()
                && before.as_ref().is_none_or(|before| before.task.placement.platforms != placement.platforms);
            // As with Docker's client. The containers of a task run on one platform.
            if at == 0 && !is_given {
                placement.platforms = platforms(found);
            }
        }
        warnings
    }

    /// For an update from Docker's client, which sends a tag alone both for `--no-resolve-image` and when its look-up has
    /// failed. Each node would then run its own copy of the tag, so the service keeps its pin while the registry fails.
    /// Returns warnings.
    pub async fn keep_pins_without_registry(&self, spec: &mut ServiceSpec, service: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        if !spec.task.containers.iter().any(can_be_pinned) {
            return warnings;
        }
        let Some(before) = self.service_spec(service).await else { return warnings };
        for (container, earlier) in spec.task.containers.iter_mut().zip(&before.task.containers) {
            let tag = &container.image;
            if !can_be_pinned(container) || !is_pin_of(&earlier.image, tag) {
                continue;
            }
            let own_auth = container.auth_for(tag).or_else(|| earlier.auth_for(tag));
            let auth = self.registry_auth(&spec.annotations.labels, tag, own_auth);
            let found = tokio::time::timeout(REGISTRY, self.digest_of(tag, auth)).await;
            if !matches!(found, Ok(Ok(_))) {
                warnings.push(kept_warning(&spec.annotations.name, tag));
                container.image.clone_from(&earlier.image);
            }
        }
        warnings
    }

    /// Decides on the container `at`, whose registry has failed. It gets a pin that is in use, if there is one.
    /// Otherwise this returns a node's copy, to which the caller pins it.
    async fn without_registry(
        &self,
        spec: &mut ServiceSpec,
        at: usize,
        before: Option<&ServiceSpec>,
        warnings: &mut Vec<String>,
    ) -> Option<Distribution> {
        let tag = spec.task.containers[at].image.clone();
        let services = self.newest_services();
        let others = services.iter().map(|service| &service.spec);
        if let Some(user) = user_of(&tag, spec, before, others) {
            warnings.push(kept_warning(&spec.annotations.name, &tag));
            spec.task.containers[at].image = pin_of(user, &tag)?.to_owned();
            if at == 0 && spec.task.placement.platforms.is_empty() {
                spec.task.placement.platforms.clone_from(&user.task.placement.platforms);
            }
            return None;
        }
        if let Some(pinned) = self.running_local_image(&tag) {
            spec.task.containers[at].image = pinned;
            return None;
        }
        let copy = self.newest_copy(&tag).await;
        warnings.push(match copy {
            Some(_) => {
                format!("{tag} cannot be looked up in its registry, so a node's copy is used, which may be older")
            }
            None => warning(&tag),
        });
        copy
    }

    async fn newest_copy(&self, reference: &str) -> Option<Distribution> {
        let copies = self.copies(reference).await;
        let newest = copies.iter().map(|copy| &copy.shared).max_by(|a, b| by_age(a, b))?;
        Some(describe(reference, newest))
    }

    /// All services, the one that was changed last first. A worker knows none.
    fn newest_services(&self) -> Vec<Arc<Service>> {
        let Ok(control) = self.control() else { return Vec::new() };
        let mut services = control.state().services();
        services.sort_by_key(|service| std::cmp::Reverse(service.meta.version));
        services
    }

    /// The image of no registry that a service runs under this tag. A second copy and a restored one have only a digest,
    /// so the tag is lost with the node that has built it.
    fn running_local_image(&self, tag: &str) -> Option<String> {
        let local = self.control().ok()?.state().local_images().ok()?.images;
        let services = self.newest_services();
        let mut images = services.iter().flat_map(|service| service.spec.task.images());
        images.find(|image| is_pin_of(image, tag) && local.contains_key(*image)).map(str::to_owned)
    }

    /// See [`Logins::for_image`](skep_proto::model::registry_auth::Logins::for_image).
    pub fn registry_auth(&self, labels: &Labels, image: &str, own: Option<RegistryAuth>) -> Option<RegistryAuth> {
        let logins = self.control().map(|control| crate::logins::stored(&control.state())).unwrap_or_default();
        logins.for_image(labels, image, own)
    }

    /// The platforms of an image that is named by its digest; none if they are unknown.
    async fn platforms_of_digest(&self, labels: &Labels, container: &ContainerSpec) -> Vec<Platform> {
        let image = &container.image;
        if let Some(local) = newest_local(&self.copies(image).await) {
            return platforms(describe(image, local));
        }
        if is_builtin(image) || container.pod.as_ref().and_then(|pod| pod.pull) == Some(Pull::Never) {
            return Vec::new();
        }
        let auth = self.registry_auth(labels, image, container.auth_for(image));
        let found = tokio::time::timeout(REGISTRY, self.engine.distribution(image, auth));
        found.await.ok().and_then(Result::ok).map(platforms).unwrap_or_default()
    }

    async fn service_spec(&self, service: &str) -> Option<ServiceSpec> {
        Some(self.control().ok()?.service(service).await.ok()?.service.spec.clone())
    }

    /// The images that nodes have under this name. A manager asks all nodes, or in a large cluster all managers.
    pub(crate) async fn copies(&self, reference: &str) -> Vec<Copy> {
        self.ask_for_copies(reference).await.0
    }

    /// Also returns whether all those nodes have answered.
    async fn ask_for_copies(&self, reference: &str) -> (Vec<Copy>, bool) {
        let own = self.engine.image_manifest(reference, None).await;
        let mut copies: Vec<Copy> = own.into_iter().map(|shared| Copy { shared, node: None }).collect();
        let Ok((others, down)) = self.other_nodes().await else { return (copies, false) };
        let mut silent = others.len() + down;
        let asking =
            others.into_iter().map(|node| async move { (node, self.remote.image(node, reference, None).await) });
        let answers = futures_util::stream::iter(asking).buffer_unordered(PARALLEL);
        let mut answers = std::pin::pin!(answers.take_until(tokio::time::sleep(NODES)));
        while let Some((node, answer)) = answers.next().await {
            silent -= usize::from(answer.is_ok());
            copies.extend(answer.ok().and_then(|image| image.manifest).map(|shared| Copy { shared, node: Some(node) }));
        }
        (copies, silent == 0)
    }

    /// Those that are ready, and the number of the rest.
    async fn other_nodes(&self) -> Result<(Vec<NodeId>, usize), ControlError> {
        let nodes = self.control()?.nodes().await?;
        let is_small = nodes.len() <= FULL_MESH;
        let nodes = nodes.into_iter().filter(|status| is_small || status.manager.is_some()).map(|status| status.node);
        let others = nodes.filter(|node| self.node() != Some(node.id));
        let (ready, down): (Vec<_>, Vec<_>) = others.partition(|node| node.state == NodeState::Ready);
        Ok((ready.iter().map(|node| node.id).collect(), down.len()))
    }
}

/// Whether the image is named by a tag that the cluster may replace by a digest.
pub fn can_be_pinned(container: &ContainerSpec) -> bool {
    let image = &container.image;
    let is_fixed = image.is_empty() || image.contains('@') || image.starts_with("sha256:") || is_builtin(image);
    !is_fixed && container.pod.as_ref().and_then(|pod| pod.pull) != Some(Pull::Never)
}

/// Whether `image` is `tag` with a digest.
fn is_pin_of(image: &str, tag: &str) -> bool {
    !tag.contains('@') && image.split_once('@').is_some_and(|(own, _)| full_image(own) == full_image(tag))
}

/// The image of a service that is `tag` with a digest.
pub fn pin_of<'a>(spec: &'a ServiceSpec, tag: &str) -> Option<&'a str> {
    spec.task.images().find(|image| is_pin_of(image, tag))
}

/// The spec whose pin of `tag` a service gets while the registry fails: its own present one, or else the first of `others`
/// in its stack. So a renamed service and a new worker run what the rest of the application runs.
fn user_of<'a>(
    tag: &str,
    spec: &ServiceSpec,
    before: Option<&'a ServiceSpec>,
    others: impl Iterator<Item = &'a ServiceSpec>,
) -> Option<&'a ServiceSpec> {
    let stack = spec.annotations.labels.get(STACK_LABEL);
    let of_stack = others.filter(|other| stack.is_some_and(|stack| other.annotations.is_of(stack)));
    before.into_iter().chain(of_stack).find(|user| pin_of(user, tag).is_some())
}

/// The image that no registry has, if it got the name after what this node has from a registry. Other nodes get images of
/// registries for their tasks, which says nothing of what the user wants.
pub(crate) fn newest_local(copies: &[Copy]) -> Option<&SharedManifest> {
    let candidates = copies.iter().filter(|copy| copy.node.is_none() || copy.shared.is_local).map(|copy| &copy.shared);
    candidates.max_by(|a, b| by_age(a, b)).filter(|shared| shared.is_local)
}

/// Later names are greater. The manifest decides between equal times, so that all managers choose the same one.
pub(crate) fn by_age(a: &SharedManifest, b: &SharedManifest) -> Ordering {
    (a.tagged_at, &a.manifest).cmp(&(b.tagged_at, &b.manifest))
}

fn describe(reference: &str, shared: &SharedManifest) -> Distribution {
    let SharedManifest { manifest, index, is_local, platform, .. } = shared;
    let given = reference.split_once('@').map(|(_, digest)| digest);
    let index = if *is_local { None } else { index.as_ref() };
    let digest = given.or(index.map(String::as_str)).map_or_else(|| Digest::of(manifest).to_string(), str::to_owned);
    let document: serde_json::Value = skep_proto::image_json::read(manifest).unwrap_or_default();
    let media_type = match index {
        Some(_) => INDEX,
        None => document["mediaType"].as_str().unwrap_or(MANIFEST),
    };
    let mut parts = platform.split('/').map(str::to_owned);
    let os = parts.next().unwrap_or_default();
    let architecture = parts.next().unwrap_or_default();
    // An index may have others as well.
    let is_known = index.is_none() && !os.is_empty() && !architecture.is_empty();
    let variant = parts.next().unwrap_or_default();
    let platforms = if is_known { vec![ImagePlatform { architecture, os, variant }] } else { Vec::new() };
    Distribution { digest, media_type: media_type.to_owned(), size: manifest.len() as u64, platforms }
}

/// The platforms of the nodes that can run an image. Nodes of arm64 run 32-bit ARM images, which Docker's client lets go
/// to any node (moby `client/service_create.go`).
fn platforms(found: Distribution) -> Vec<Platform> {
    let mut all: Vec<_> = found
        .platforms
        .into_iter()
        .map(|ImagePlatform { architecture, os, .. }| Platform { architecture, os })
        .collect();
    let linux = |architecture: &str| Platform { architecture: architecture.into(), os: "linux".into() };
    if all.contains(&linux("arm")) && !all.contains(&linux("arm64")) {
        all.push(linux("arm64"));
    }
    all
}

/// `NAME:TAG@DIGEST`, as Docker's client writes it.
fn with_digest(image: &str, digest: &str) -> String {
    format!("{}@{digest}", reference::with_default_tag(image))
}

fn kept_warning(service: &str, tag: &str) -> String {
    format!("{tag} cannot be looked up in its registry, so {service} gets the image that already runs under that tag")
}

/// Docker's text (moby `client/service_create.go`).
fn warning(image: &str) -> String {
    format!(
        "image {image} could not be accessed on a registry to record\nits digest. Each node will access {image} \
         independently,\npossibly leading to different nodes running different\nversions of the image.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(name: &'static str, tagged_at: u64, is_local: bool, is_here: bool) -> Copy {
        Copy {
            shared: SharedManifest { manifest: name.into(), tagged_at, is_local, ..Default::default() },
            node: (!is_here).then_some(NodeId(1)),
        }
    }

    fn chosen(copies: &[Copy]) -> Option<&[u8]> {
        newest_local(copies).map(|shared| &*shared.manifest)
    }

    #[test]
    fn a_name_stands_for_what_was_built_last_on_any_node() {
        let old = copy("old", 1, true, true);
        let new = copy("new", 2, true, false);
        assert_eq!(chosen(&[old, new]), Some(&b"new"[..]));
        // Nodes pull images of registries for their tasks.
        let copies = [copy("built", 2, true, false), copy("pulled for a task", 3, false, false)];
        assert_eq!(chosen(&copies), Some(&b"built"[..]));
        // The user pulled it after the build.
        assert_eq!(chosen(&[copy("built", 2, true, false), copy("pulled", 3, false, true)]), None);
        assert_eq!(chosen(&[]), None);
        let a = || copy("a", 1, true, true);
        let b = || copy("b", 1, true, false);
        assert_eq!(chosen(&[a(), b()]), chosen(&[b(), a()]), "the order of answers makes no difference");
    }

    fn service(stack: Option<&str>, image: &str) -> ServiceSpec {
        let mut spec = ServiceSpec {
            annotations: Default::default(),
            task: Default::default(),
            mode: skep_proto::model::ServiceMode::Global,
            update: None,
            rollback: None,
            endpoint: None,
            order: None,
            storage: None,
        };
        if let Some(stack) = stack {
            spec.annotations.labels.insert(STACK_LABEL.into(), stack.into());
        }
        spec.task.containers.push(ContainerSpec { image: image.into(), ..ContainerSpec::default() });
        spec
    }

    #[test]
    fn without_its_registry_a_service_keeps_its_pin_or_gets_that_of_its_stack() {
        let others = [
            service(None, "app:latest@sha256:alone"),
            service(Some("blog"), "app:latest@sha256:blog"),
            service(Some("shop"), "app:1@sha256:other-tag"),
            service(Some("shop"), "app:latest@sha256:shop"),
        ];
        let pin = |stack: Option<&str>, present: Option<&str>| {
            let before = present.map(|image| service(stack, image));
            let user = user_of("app", &service(stack, "app"), before.as_ref(), others.iter())?;
            pin_of(user, "app").map(str::to_owned)
        };
        let own = "docker.io/library/app:latest@sha256:own";
        assert_eq!(pin(Some("shop"), Some(own)).as_deref(), Some(own));
        assert_eq!(pin(None, Some(own)).as_deref(), Some(own));
        assert_eq!(pin(Some("shop"), None).as_deref(), Some("app:latest@sha256:shop"));
        assert_eq!(pin(Some("shop"), Some("app:1@sha256:own")).as_deref(), Some("app:latest@sha256:shop"));
        assert_eq!(pin(Some("wiki"), None), None);
        assert_eq!(pin(None, Some("app")), None);
    }

    #[test]
    fn an_image_of_a_registry_is_named_by_its_index() {
        let shared = SharedManifest {
            manifest: r#"{"mediaType":"m"}"#.into(),
            index: Some("sha256:1".into()),
            platform: "linux/arm64/v8".into(),
            ..SharedManifest::default()
        };
        let found = describe("a:1", &shared);
        assert_eq!((found.digest.as_str(), found.media_type.as_str(), found.platforms.len()), ("sha256:1", INDEX, 0));
        let found = describe("a:1", &SharedManifest { is_local: true, ..shared.clone() });
        let platform = ImagePlatform { architecture: "arm64".into(), os: "linux".into(), variant: "v8".into() };
        assert_eq!(found.platforms, [platform]);
        assert!(found.digest.starts_with("sha256:") && found.media_type == "m");
        assert_eq!(describe("a@sha256:2", &shared).digest, "sha256:2");
    }

    #[test]
    fn an_image_for_32_bit_arm_may_go_to_nodes_of_arm64() {
        let nodes = |platform: &str| {
            let found = describe("a:1", &SharedManifest { platform: platform.into(), ..SharedManifest::default() });
            platforms(found).into_iter().map(|platform| platform.architecture).collect::<Vec<_>>()
        };
        assert_eq!(nodes("linux/arm/v7"), ["arm", "arm64"]);
        assert_eq!(nodes("linux/arm64/v8"), ["arm64"]);
        assert_eq!(nodes("linux/amd64"), ["amd64"]);
    }

    #[test]
    fn a_digest_follows_the_tag() {
        assert_eq!(with_digest("localhost:5000/a", "sha256:1"), "localhost:5000/a:latest@sha256:1");
        assert_eq!(with_digest("a:1", "sha256:1"), "a:1@sha256:1");
    }
}
