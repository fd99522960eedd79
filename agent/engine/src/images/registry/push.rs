//! Pushes images, and reports the progress in Docker's words (moby `distribution/push.go`, `push_v2.go`).

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered};
use skep_io::task::boxed;
use skep_proto::digest::Digest;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::image_transfer::{Compression, ImageFormat, PushProgress, PushTarget, PushedTag};
use skep_proto::reference::Reference;

use super::super::Images;
use super::super::assemble::{Draft, Hold};
use super::super::catalog::{ImageRecord, State, StoredImage};
use super::super::document::{Document, OCI_MANIFEST};
use super::super::error::{ImageError, blocking};
use super::super::format::{index_of, needs_index};
use super::super::lease::Lease;
use super::super::platform::Platform;
use super::super::save::{check_platform, missing};
use super::access::Access;
use super::auth::Caller;
use super::report::{Reporter, reported};
use super::upload::{LocalBlob, Outcome};

/// Progress of a push, which may end with an error. Dropping it cancels the push.
pub type PushStream = BoxStream<'static, Result<PushProgress, ImageError>>;

/// Repositories from which a blob may be mounted. The token server decides on each of them.
const MAX_SOURCES: usize = 4;

/// Repositories with the blobs that they have.
type Sources = Vec<(String, BTreeSet<Digest>)>;

/// What a client wants to push.
struct Push {
    /// Without a tag, all tags of the repository.
    reference: Reference,
    platform: Option<Platform>,
    caller: Caller,
}

/// A layer, and the blob in which it is pushed.
struct LayerBlob<'a> {
    diff_id: &'a Digest,
    digest: &'a Digest,
}

impl Images {
    /// Pushes a tag to its registry, or all tags of a repository.
    ///
    /// The image's manifest is sent as it is here, so that its digest stays the same. Only images that no registry had
    /// get a new one, with compressed layers.
    ///
    /// # Errors
    /// The call returns [`ImageError::InvalidReference`] and [`ImageError::Invalid`], the stream all others.
    #[boxed]
    pub async fn push(
        &self,
        name: &str,
        platform: Option<&str>,
        auth: Option<&RegistryAuth>,
    ) -> Result<PushStream, ImageError> {
        let reference = Reference::parse_untagged(name)?;
        if reference.digest().is_some() {
            return Err(ImageError::Invalid("cannot push a digest reference".into()));
        }
        if reference.is_builtin() {
            return Err(ImageError::Invalid(format!(
                "{} is built into skep: tag it for a repository of yours, and push that",
                reference.familiar()
            )));
        }
        let platform = platform.filter(|p| !p.is_empty()).map(str::parse).transpose()?;
        let push = Push { reference, platform, caller: Caller::parse(auth)? };
        let images = self.clone();
        Ok(reported(|report| async move { images.run_push(push, &report).await }))
    }

    /// Pushes images that need not be in the catalog, one for each platform. With an index they are sent by their digests,
    /// so that the tag is written once, when all of them are there.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub fn push_drafts(
        &self,
        drafts: Vec<(Hold, Draft)>,
        target: &PushTarget,
        format: &ImageFormat,
    ) -> Result<PushStream, ImageError> {
        let PushTarget { name, auth, is_insecure } = target;
        let tag = super::super::new_tag(name)?;
        let caller = Caller { is_insecure: *is_insecure, ..Caller::parse(auth.as_ref())? };
        let format = ImageFormat { compression: format.compression.or(Some(Compression::Gzip)), ..format.clone() };
        let images = self.clone();
        Ok(reported(|report| async move { images.run_push_drafts(&drafts, &tag, caller, &format, &report).await }))
    }

    async fn run_push_drafts(
        &self,
        drafts: &[(Hold, Draft)],
        tag: &Reference,
        caller: Caller,
        format: &ImageFormat,
        report: &Reporter<PushProgress>,
    ) -> Result<(), ImageError> {
        let mut images = Vec::new();
        for (hold, draft) in drafts {
            images.push(self.encode(hold, draft, format).await?);
        }
        let sources = sources(&self.0.catalog.state(), tag, images.iter().map(AsRef::as_ref));
        let (access, sources) = self.push_access(tag, caller, sources).await?;
        let name = tag.tag().unwrap_or("latest");
        let has_index = needs_index(format, images.len());
        let mut last = None;
        for image in &images {
            let under = if has_index { image.record.manifest.to_string() } else { name.to_owned() };
            last = Some((
                image.record.manifest,
                self.upload(&access, tag.repository(), image, &under, &sources, report).await?,
            ));
        }
        let (mut digest, mut size) = last.ok_or_else(|| ImageError::Invalid("no image to push".into()))?;
        if has_index {
            let (media_type, index) = index_of(&self.0.content, &images, format)?;
            access.push_manifest(tag.repository(), name, media_type, index.as_bytes()).await?;
            digest = Digest::of(index.as_bytes());
            size = index.len() as u64;
        }
        if let ([image], [(hold, _)]) = (&images[..], drafts) {
            self.remember_digest(tag.with_digest(digest), image.clone(), hold.lease()).await?;
        }
        report.send_item(PushProgress::Pushed(PushedTag { tag: name.into(), digest: digest.to_string(), size })).await;
        Ok(())
    }

    async fn run_push(&self, push: Push, report: &Reporter<PushProgress>) -> Result<(), ImageError> {
        let Push { reference, platform, caller } = push;
        report.send("", format!("The push refers to repository [{}]", reference.name())).await;
        let state = self.0.catalog.state();
        let tagged = tagged(&state, &reference)?;
        for (tag, image) in &tagged {
            check_platform(image, &tag.familiar(), platform.as_ref())?;
        }
        let sources = sources(&state, &reference, tagged.iter().map(|(_, image)| image.as_ref()));
        let (access, sources) = self.push_access(&reference, caller, sources).await?;
        for (tag, image) in tagged {
            self.push_tag(&access, &tag, image.record.id, &sources, report).await?;
        }
        // Plain blobs whose compressed ones are here, too.
        self.sweep().await?;
        Ok(())
    }

    /// Logs in for a push; returns the sources that the token may cover. A token server may refuse all for one of them.
    async fn push_access(
        &self,
        target: &Reference,
        caller: Caller,
        sources: Sources,
    ) -> Result<(Access, Sources), ImageError> {
        let own = format!("repository:{}:pull,push", target.repository());
        let others = sources.iter().map(|(source, _)| format!("repository:{source}:pull"));
        let registries = &self.0.registries;
        match registries
            .access(target.registry(), caller.clone(), std::iter::once(own.clone()).chain(others).collect())
            .await
        {
            Err(ImageError::Unauthorized(_)) if !sources.is_empty() => {
                Ok((registries.access(target.registry(), caller, vec![own]).await?, Vec::new()))
            }
            access => Ok((access?, sources)),
        }
    }

    async fn push_tag(
        &self,
        access: &Access,
        tag: &Reference,
        id: Digest,
        sources: &[(String, BTreeSet<Digest>)],
        report: &Reporter<PushProgress>,
    ) -> Result<(), ImageError> {
        let lease = Arc::new(self.0.pins.lease());
        // Read again, because the push of another tag may have compressed the layers.
        let state = self.0.catalog.state();
        let image = state.visible(id).ok_or_else(|| ImageError::NotFound(tag.familiar()))?;
        image.content().for_each(|digest| lease.hold(digest));
        // Highest first, as dockerd does.
        for layer in unique(image.document.layers.iter().rev()) {
            report.send(&layer.short(), "Preparing").await;
        }
        let image = self.compressed(image, &lease).await?;
        image.content().for_each(|digest| lease.hold(digest));
        let name = tag.tag().unwrap_or("latest");
        let digest = image.record.manifest;
        let size = self.upload(access, tag.repository(), &image, name, sources, report).await?;
        self.remember_digest(tag.with_digest(digest), image, &lease).await?;
        report.send("", format!("{name}: digest: {digest} size: {size}")).await;
        report.send_item(PushProgress::Pushed(PushedTag { tag: name.into(), digest: digest.to_string(), size })).await;
        Ok(())
    }

    /// Sends layers, configuration and manifest, the last under the tag or digest `name`; returns its size in bytes.
    #[boxed]
    async fn upload(
        &self,
        access: &Access,
        repository: &str,
        image: &StoredImage,
        name: &str,
        sources: &[(String, BTreeSet<Digest>)],
        report: &Reporter<PushProgress>,
    ) -> Result<u64, ImageError> {
        let layers: Vec<_> = image.document.layers.iter().zip(&image.record.blobs).rev().collect();
        let mut work: FuturesUnordered<_> = unique(layers.iter().map(|(_, blob)| *blob))
            .into_iter()
            .filter_map(|blob| layers.iter().find(|(_, other)| *other == blob))
            .map(|(diff_id, blob)| {
                self.push_layer(access, repository, image, LayerBlob { diff_id, digest: blob }, sources, report)
            })
            .collect();
        while let Some(result) = work.next().await {
            result?;
        }
        drop(work);
        let inner = self.0.clone();
        let digest = image.record.manifest;
        let (manifest, media_type) = blocking(move || {
            let bytes = inner.content.read(&digest)?;
            match Document::parse(&bytes)? {
                Document::Manifest(m) => Ok((bytes, m.media_type.unwrap_or_else(|| OCI_MANIFEST.to_owned()))),
                Document::Index(_) => Err(ImageError::Malformed(format!("{digest} is an index"))),
            }
        })
        .await?;
        access.push_small_blob(repository, &image.record.id, image.record.document.as_bytes()).await?;
        access.push_manifest(repository, name, &media_type, &manifest).await?;
        Ok(manifest.len() as u64)
    }

    async fn push_layer(
        &self,
        access: &Access,
        repository: &str,
        image: &StoredImage,
        LayerBlob { diff_id, digest }: LayerBlob<'_>,
        sources: &[(String, BTreeSet<Digest>)],
        report: &Reporter<PushProgress>,
    ) -> Result<(), ImageError> {
        let id = diff_id.short();
        let _slot = match self.0.upload_slots.try_acquire() {
            Ok(slot) => slot,
            Err(_) => {
                report.send(&id, "Waiting").await;
                self.0.upload_slots.acquire().await.expect("the semaphore is never closed")
            }
        };
        let size = self.0.content.size(digest).ok_or_else(|| missing(image, digest))?;
        let blob = LocalBlob { digest: *digest, path: self.0.content.path(digest), size };
        let known = sources.iter().filter(|(_, blobs)| blobs.contains(digest));
        let known: Vec<String> = known.map(|(repository, _)| repository.clone()).collect();
        let counter = Arc::new(report.counter(&id, "Pushing", size));
        let status = match access.push_blob(repository, &blob, &known, counter).await? {
            Outcome::Existed => "Layer already exists".to_owned(),
            Outcome::Mounted(source) => format!("Mounted from {source}"),
            Outcome::Uploaded => "Pushed".to_owned(),
        };
        report.send(&id, status).await;
        Ok(())
    }

    /// Names the image by its digest in the repository, which shows that the registry has it. The catalog's
    /// image gets the manifest that was pushed, so that the next push has the same digest.
    async fn remember_digest(
        &self,
        name: Reference,
        pushed: Arc<StoredImage>,
        lease: &Arc<Lease>,
    ) -> Result<(), ImageError> {
        let inner = self.0.clone();
        let lease = lease.clone();
        blocking(move || {
            let _lease = lease;
            inner.catalog.update(|state| {
                let id = pushed.record.id;
                if let Some(known) = state.visible(id) {
                    if known.record.manifest != pushed.record.manifest {
                        let manifest = pushed.record.manifest;
                        let blobs = pushed.record.blobs.clone();
                        let record = ImageRecord { manifest, blobs, index: None, ..known.record.clone() };
                        state.images.insert(id, Arc::new(StoredImage::new(record)?));
                    }
                    state.names.insert(name, id);
                }
                Ok(())
            })
        })
        .await
    }
}

/// The tags to push with their images, in dockerd's order and words.
fn tagged(state: &State, wanted: &Reference) -> Result<Vec<(Reference, Arc<StoredImage>)>, ImageError> {
    let of_repository: Vec<_> =
        state.names.iter().filter(|(name, _)| name.tag().is_some() && name.name() == wanted.name()).collect();
    if of_repository.is_empty() {
        return Err(ImageError::Invalid(format!(
            "An image does not exist locally with the tag: {}",
            wanted.familiar_name()
        )));
    }
    let is_wanted = |name: &Reference| wanted.tag().is_none_or(|tag| name.tag() == Some(tag));
    let found = of_repository.into_iter().filter(|(name, _)| is_wanted(name));
    let found: Vec<_> = found.filter_map(|(name, id)| Some((name.clone(), state.visible(*id)?.clone()))).collect();
    match found.is_empty() {
        true => Err(ImageError::Invalid(format!("tag does not exist: {}", wanted.familiar()))),
        false => Ok(found),
    }
}

/// Other repositories of the same registry with blobs of `images`. An image's digest in a repository shows that it came
/// from there or was pushed there.
fn sources<'a>(
    state: &State,
    target: &Reference,
    images: impl Iterator<Item = &'a StoredImage>,
) -> Vec<(String, BTreeSet<Digest>)> {
    let wanted: BTreeSet<Digest> = images.flat_map(|image| image.record.blobs.iter().copied()).collect();
    let mut sources: Vec<(String, BTreeSet<Digest>)> = Vec::new();
    let is_source = |name: &Reference| {
        name.digest().is_some() && name.registry() == target.registry() && name.repository() != target.repository()
    };
    for (name, id) in state.names.iter().filter(|(name, _)| is_source(name)) {
        let Some(image) = state.visible(*id) else { continue };
        let common: BTreeSet<Digest> =
            image.record.blobs.iter().filter(|blob| wanted.contains(blob)).copied().collect();
        match sources.iter().position(|(repository, _)| repository == name.repository()) {
            Some(known) => sources[known].1.extend(common),
            None if !common.is_empty() && sources.len() < MAX_SOURCES => {
                sources.push((name.repository().to_owned(), common));
            }
            None => {}
        }
    }
    sources
}

/// Each digest once, in order.
fn unique<'a>(digests: impl Iterator<Item = &'a Digest>) -> Vec<&'a Digest> {
    let mut seen = BTreeSet::new();
    digests.filter(|digest| seen.insert(**digest)).collect()
}
