//! Pulls an image, and reports the progress in Docker's words.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered};
use skep_io::task::boxed;
use skep_proto::digest::Digest;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::PullProgress;
use skep_proto::reference::Reference;

use super::super::builtin::local_name;
use super::super::document::{Descriptor, ImageDocument, Manifest};
use super::super::error::{ImageError, blocking};
use super::super::install::PendingImage;
use super::super::lease::Lease;
use super::super::peers::{BlobBeginning, PulledDocuments};
use super::super::platform::Platform;
use super::super::{Images, Limits};
use super::Session;
use super::look_up::{Fallback, FoundImage};
use super::mirror::Mirror;
use super::report::{Reporter, reported};

/// Progress of a pull, which may end with an error. Dropping it cancels the pull; finished downloads are kept for the
/// next one.
pub type PullStream = BoxStream<'static, Result<PullProgress, ImageError>>;

/// The documents of an image, fetched before the first progress message.
pub(super) struct Plan {
    pub session: Session,
    reference: Reference,
    lease: Arc<Lease>,
    /// Digest of the reference's document: the index if there is one.
    digest: Digest,
    index: Option<Digest>,
    pub manifest: Manifest,
    manifest_digest: Digest,
    pub document: String,
    pub diff_ids: Vec<Digest>,
}

impl Images {
    /// Pulls an image for `platform` (`OS/ARCH[/VARIANT]`), by default the node's.
    ///
    /// # Errors
    /// The call returns errors that occur before the first progress message: [`ImageError::NoManifest`],
    /// [`ImageError::AccessDenied`], [`ImageError::Unauthorized`], [`ImageError::Registry`]. The stream returns a later
    /// error as its last item.
    #[boxed]
    pub async fn pull(
        &self,
        reference: &str,
        platform: Option<&str>,
        auth: Option<&RegistryAuth>,
    ) -> Result<PullStream, ImageError> {
        let reference: Reference = reference.parse()?;
        if reference.is_builtin() {
            self.restore_builtin(&reference).await?;
            return self.pull_builtin(&reference);
        }
        let platform = platform.filter(|p| !p.is_empty()).map_or_else(|| Ok(Platform::host()), str::parse)?;
        let mut sources = self.0.registries.sources(&reference);
        let images = self.clone();
        let auth = auth.cloned();
        // Other nodes that need the image wait for it, and read what has arrived.
        let pull = self.0.sharing.begin_pull(&reference);
        let mut plan = self.next_plan(&mut sources, &reference, &platform, auth.as_ref()).await?;
        Ok(reported(|report| async move {
            loop {
                pull.set(PulledDocuments { manifest: plan.manifest_digest, index: plan.index });
                let mirror = plan.session.mirror.clone();
                match (images.run_pull(plan, &report).await, mirror) {
                    (Err(error), Some(mirror)) => log_mirror(&mirror, &reference, &error),
                    (result, _) => return result,
                }
                plan = images.next_plan(&mut sources, &reference, &platform, auth.as_ref()).await?;
            }
        }))
    }

    /// Fetches the documents from the first of `sources` that has them. Errors of mirrors are only logged.
    pub(super) async fn next_plan(
        &self,
        sources: &mut impl Iterator<Item = Option<Mirror>>,
        reference: &Reference,
        platform: &Platform,
        auth: Option<&RegistryAuth>,
    ) -> Result<Plan, ImageError> {
        loop {
            let mirror = sources.next().expect("the last source is the registry, whose result is returned");
            let plan = |session| self.plan_pull(session, reference.clone(), platform);
            match (self.0.registries.ask_source(reference, mirror.clone(), auth, plan).await, mirror) {
                (Err(error), Some(mirror)) => log_mirror(&mirror, reference, &error),
                (result, _) => return result,
            }
        }
    }

    /// All tags of a repository, from a mirror or its registry.
    ///
    /// # Errors
    /// As [`Self::pull`].
    pub async fn tags(&self, repository: &str, auth: Option<&RegistryAuth>) -> Result<BTreeSet<String>, ImageError> {
        let reference: Reference = repository.parse()?;
        if reference.is_builtin() {
            return Ok(BTreeSet::from(["latest".to_owned()]));
        }
        self.0.registries.ask(&reference, auth, |session| async move { session.tags().await }).await
    }

    /// Reports a built-in image as up to date, because no registry has it.
    fn pull_builtin(&self, reference: &Reference) -> Result<PullStream, ImageError> {
        let name: Reference = local_name(reference).parse()?;
        if !self.0.catalog.state().names.contains_key(&name) {
            return Err(ImageError::NoManifest(format!(
                "manifest for {} not found: no such image is built into skep",
                name.familiar()
            )));
        }
        let line = PullProgress {
            id: String::new(),
            status: format!("Status: Image is up to date for {}", name.familiar()),
            bytes: None,
        };
        Ok(futures_util::stream::iter([Ok(line)]).boxed())
    }

    /// Fetches the documents: index, manifest, configuration.
    #[boxed]
    pub(super) async fn plan_pull(
        &self,
        session: Session,
        reference: Reference,
        platform: &Platform,
    ) -> Result<Plan, ImageError> {
        let FoundImage { indexes, found, manifest, config } =
            self.find_image(&session, platform, Fallback::Nothing).await?;
        let diff_ids = ImageDocument::parse(&config)?.layers;
        if diff_ids.len() != manifest.layers.len() {
            return Err(ImageError::Malformed(format!(
                "invalid manifest, layers length mismatch: expected {}, got {}",
                diff_ids.len(),
                manifest.layers.len()
            )));
        }
        check_sizes(&manifest, &self.0.limits)?;
        let document = String::from_utf8(config.to_vec())
            .map_err(|_| ImageError::Malformed("malformed image configuration: not UTF-8".into()))?;
        let index = indexes.first().map(|index| index.digest);
        let manifest_digest = found.digest;
        let lease = Arc::new(self.0.pins.lease());
        let inner = self.0.clone();
        let held = lease.clone();
        let mut documents = indexes.into_iter().map(|index| index.bytes).chain([found.bytes, config]);
        blocking(move || documents.try_for_each(|bytes| inner.content.put(&bytes, &held).map(drop))).await?;
        let digest = index.unwrap_or(manifest_digest);
        Ok(Plan { session, reference, lease, digest, index, manifest, manifest_digest, document, diff_ids })
    }

    async fn run_pull(&self, plan: Plan, report: &Reporter<PullProgress>) -> Result<(), ImageError> {
        let Plan { session, reference, lease, digest, index, manifest, manifest_digest, document, diff_ids } = plan;
        let id = manifest.config.digest;
        let shown = match reference.digest() {
            Some(digest) => digest.to_string(),
            None => reference.tag().unwrap_or("latest").to_owned(),
        };
        report.send(&shown, format!("Pulling from {}", reference.repository())).await;

        let names = names_of(&reference, digest);
        let state = self.0.catalog.state();
        let is_new = state.visible(id).is_none() || names.iter().any(|name| state.names.get(name) != Some(&id));
        let layers: Vec<(&Descriptor, Digest)> = manifest.layers.iter().zip(diff_ids).collect();
        let mut missing = Vec::new();
        // Each blob once: empty layers may share one.
        for (layer, diff_id) in &layers {
            let known = self.has_layer(&lease, layer, diff_id);
            report.send(&layer.digest.short(), if known { "Already exists" } else { "Pulling fs layer" }).await;
            if !known && !missing.iter().any(|(other, _): &(&Descriptor, Digest)| other.digest == layer.digest) {
                missing.push((*layer, *diff_id));
            }
        }
        let mut work: FuturesUnordered<_> = missing
            .iter()
            .map(|(layer, diff_id)| self.fetch_layer(&session, &lease, layer, *diff_id, report))
            .collect();
        while let Some(result) = work.next().await {
            result?;
        }
        let blobs = manifest.layers.iter().map(|layer| layer.digest).collect();
        let pending = PendingImage { id, manifest: manifest_digest, index, blobs, document };
        self.install(&lease, pending, names).await?;
        report.send("", format!("Digest: {digest}")).await;
        let outcome = if is_new { "Downloaded newer image" } else { "Image is up to date" };
        report.send("", format!("Status: {outcome} for {}", reference.familiar())).await;
        Ok(())
    }

    /// Whether both the layer and its blob are here. The blob is needed for exports and other nodes.
    fn has_layer(&self, lease: &Lease, layer: &Descriptor, diff_id: &Digest) -> bool {
        lease.hold(layer.digest);
        lease.hold(*diff_id);
        self.0.content.size(&layer.digest).is_some() && self.0.layers.meta(diff_id).is_some()
    }

    pub(super) async fn fetch_layer(
        &self,
        session: &Session,
        lease: &Arc<Lease>,
        layer: &Descriptor,
        diff_id: Digest,
        report: &Reporter<PullProgress>,
    ) -> Result<(), ImageError> {
        let id = layer.digest.short();
        self.download(session, layer, report).await?;
        let counter = report.counter(&id, "Extracting", layer.size);
        let read = AtomicU64::new(0);
        let meter = Arc::new(move |bytes| counter(read.fetch_add(bytes, Ordering::Relaxed) + bytes));
        self.unpack(lease, diff_id, layer.digest, Some(meter)).await?;
        report.send(&id, "Pull complete").await;
        Ok(())
    }

    /// Downloads the layer's blob, unless it is here or another pull is downloading it.
    #[boxed]
    async fn download(
        &self,
        session: &Session,
        layer: &Descriptor,
        report: &Reporter<PullProgress>,
    ) -> Result<(), ImageError> {
        let id = layer.digest.short();
        let _lock = self.0.downloading.lock(layer.digest).await;
        if self.0.content.size(&layer.digest) == Some(layer.size) {
            report.send(&id, "Download complete").await;
            return Ok(());
        }
        let _slot = match self.0.download_slots.try_acquire() {
            Ok(slot) => slot,
            Err(_) => {
                report.send(&id, "Waiting").await;
                self.0.download_slots.acquire().await.expect("the semaphore is never closed")
            }
        };
        let digest = layer.digest;
        for may_retry in [true, false] {
            let inner = self.0.clone();
            let size = layer.size;
            let (partial, beginning) = blocking(move || {
                let partial = inner.content.resume(digest)?;
                let beginning = BlobBeginning::open(&inner.content, digest, size, partial.len())?;
                Ok::<_, ImageError>((partial, Arc::new(beginning)))
            })
            .await?;
            self.0.sharing.show(digest, &beginning);
            let resumed = partial.len() > 0;
            let counter = report.counter(&id, "Downloading", layer.size);
            let arrived = beginning.clone();
            let progress = move |written| {
                arrived.set_written(written);
                counter(written);
            };
            let partial = session.blob(layer, partial, Arc::new(progress)).await?;
            report.send(&id, "Verifying Checksum").await;
            match blocking(move || partial.commit()).await {
                // The existing bytes were damaged; `commit` has deleted them.
                Err(ImageError::WrongDigest { .. }) if resumed && may_retry => {}
                result => {
                    result?;
                    break;
                }
            }
        }
        report.send(&id, "Download complete").await;
        Ok(())
    }
}

pub(super) fn log_mirror(mirror: &Mirror, reference: &Reference, error: &ImageError) {
    tracing::warn!(%mirror, image = reference.familiar(), %error, "the mirror does not provide the image; trying the next source");
}

/// The image's new names: the requested tag, and the digest in its repository, which proves its origin.
pub fn names_of(reference: &Reference, digest: Digest) -> Vec<Reference> {
    let mut names = vec![reference.with_digest(digest)];
    // With a digest in the reference, the registry's tag was not read, so it does not move.
    if let (Some(tag), None) = (reference.tag(), reference.digest()) {
        names.push(reference.with_tag(tag));
    }
    names
}

/// Refuses a manifest with layers above the limit before anything is downloaded.
pub fn check_sizes(manifest: &Manifest, limits: &Limits) -> Result<(), ImageError> {
    match manifest.layers.iter().find(|layer| layer.size > limits.bytes) {
        Some(layer) => Err(ImageError::Malformed(format!(
            "layer {} of {} bytes is larger than the limit of {} bytes",
            layer.digest, layer.size, limits.bytes
        ))),
        None => Ok(()),
    }
}
