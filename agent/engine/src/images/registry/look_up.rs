//! What a reference stands for in its registry. Every manifest comes through [`Images::find_manifest`].
//!
//! Registries count each GET of a manifest against their limits, and no HEAD (Docker Hub, "Usage and limits"). So a tag
//! is resolved by HEAD, and a document is only requested if this node does not have it.

use bytes::Bytes;
use skep_io::task::boxed;
use skep_proto::digest::Digest;
use skep_proto::model::container::RegistryAuth;
use skep_proto::platform::ImagePlatform;
use skep_proto::reference::Reference;

use super::super::Images;
use super::super::document::{Descriptor, Document, ImageDocument, Index, Manifest, OCI_INDEX, OCI_MANIFEST};
use super::super::error::{ImageError, blocking};
use super::super::platform::{Platform, choose};
use super::Session;
use super::fetch::FoundManifest;

/// Limit on nested indexes.
const MAX_NESTING: usize = 4;

/// An image in a registry (Engine API, "Get image information from the registry").
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Distribution {
    /// Digest of the manifest or index, `sha256:…`.
    pub digest: String,
    pub media_type: String,
    /// Bytes of the manifest or index.
    pub size: u64,
    pub platforms: Vec<ImagePlatform>,
}

/// The documents of an image for one platform.
pub(super) struct FoundImage {
    /// The indexes that lead to the manifest, the outermost first.
    pub indexes: Vec<FoundManifest>,
    pub found: FoundManifest,
    pub manifest: Manifest,
    pub config: Bytes,
}

impl Images {
    /// The digest that a tag stands for now. One that is neither `known` nor stored is checked against its document,
    /// because some registries name a digest that they cannot serve.
    ///
    /// # Errors
    /// As [`Self::distribution`].
    pub async fn tag_digest(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
        known: &[String],
    ) -> Result<String, ImageError> {
        let ask = |session: Session| async move {
            let named = session.digest(&session.reference).await;
            let digest = match named {
                Some(digest) if known.contains(&digest.to_string()) => digest,
                _ => self.stored_or_fetched(&session, &session.reference, named).await?.digest,
            };
            Ok(digest.to_string())
        };
        self.0.registries.ask(&of_registry(reference)?, auth, ask).await
    }

    /// Digest, media type, size and platforms of an image in a registry.
    ///
    /// # Errors
    /// As [`Images::pull`], and [`ImageError::NoManifest`] for built-in images, which no registry has.
    pub async fn distribution(&self, reference: &str, auth: Option<&RegistryAuth>) -> Result<Distribution, ImageError> {
        self.0.registries.ask(&of_registry(reference)?, auth, |session| self.distribution_in(session)).await
    }

    /// The `VOLUME`s of an image in its registry, for this node's platform or else for the first one.
    ///
    /// # Errors
    /// As [`Self::distribution`].
    pub async fn declared_volumes(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
    ) -> Result<Vec<String>, ImageError> {
        let ask = |session: Session| async move {
            let image = self.find_image(&session, &Platform::host(), Fallback::FirstEntry).await?;
            Ok(ImageDocument::parse(&image.config)?.config.volumes)
        };
        self.0.registries.ask(&of_registry(reference)?, auth, ask).await
    }

    async fn distribution_in(&self, session: Session) -> Result<Distribution, ImageError> {
        let found = self.find_manifest(&session, &session.reference).await?;
        let (media_type, platforms) = match Document::parse(&found.bytes)? {
            Document::Index(index) => {
                let platforms = index.manifests.into_iter().filter_map(|entry| entry.platform);
                (index.media_type.unwrap_or_else(|| OCI_INDEX.into()), platforms.map(ImagePlatform::from).collect())
            }
            Document::Manifest(manifest) => {
                let platform = ImageDocument::parse(&self.find_config(&session, &manifest.config).await?)?.platform;
                (manifest.media_type.unwrap_or_else(|| OCI_MANIFEST.into()), vec![platform.into()])
            }
        };
        Ok(Distribution { digest: found.digest.to_string(), media_type, size: found.bytes.len() as u64, platforms })
    }

    /// Follows the session's reference through its indexes to a manifest and a configuration.
    #[boxed]
    pub(super) async fn find_image(
        &self,
        session: &Session,
        platform: &Platform,
        fallback: Fallback,
    ) -> Result<FoundImage, ImageError> {
        let reference = &session.reference;
        let mut found = self.find_manifest(session, reference).await?;
        let mut indexes = Vec::new();
        while indexes.len() < MAX_NESTING {
            let index = match Document::parse(&found.bytes)? {
                Document::Index(index) => index,
                Document::Manifest(manifest) => {
                    let config = self.find_config(session, &manifest.config).await?;
                    return Ok(FoundImage { indexes, found, manifest, config });
                }
            };
            let chosen = entry_for(&index, platform, fallback).ok_or_else(|| {
                ImageError::NoManifest(format!(
                    "no matching manifest for {platform} in the manifest list entries of {}",
                    reference.familiar()
                ))
            })?;
            indexes.push(found);
            // The index proves that the repository has it.
            found = self.stored_or_fetched(session, &reference.with_digest(chosen), Some(chosen)).await?;
        }
        Err(ImageError::Malformed(format!("indexes are nested more than {MAX_NESTING} deep")))
    }

    /// The manifest or index that `wanted` stands for in the session's repository.
    async fn find_manifest(&self, session: &Session, wanted: &Reference) -> Result<FoundManifest, ImageError> {
        let confirmed = match wanted.digest() {
            None => session.digest(wanted).await,
            Some(digest) if self.0.catalog.state().names.contains_key(&wanted.with_digest(digest)) => Some(digest),
            // It may be here from another repository, or for a client with other rights.
            Some(digest) if self.stored_document(digest).await.is_some() => {
                session.digest(wanted).await.filter(|found| *found == digest)
            }
            Some(_) => None,
        };
        self.stored_or_fetched(session, wanted, confirmed).await
    }

    /// `confirmed` is the digest that `wanted` is known to have in the repository.
    async fn stored_or_fetched(
        &self,
        session: &Session,
        wanted: &Reference,
        confirmed: Option<Digest>,
    ) -> Result<FoundManifest, ImageError> {
        if let Some(digest) = confirmed
            && let Some(bytes) = self.stored_document(digest).await
        {
            return Ok(FoundManifest { bytes, digest });
        }
        let found = session.manifest(wanted).await?;
        self.0.registries.recent.add(found.digest, found.bytes.clone());
        Ok(found)
    }

    async fn find_config(&self, session: &Session, config: &Descriptor) -> Result<Bytes, ImageError> {
        if let Some(bytes) = self.stored_document(config.digest).await {
            return Ok(bytes);
        }
        let bytes = Bytes::from(session.small_blob(config).await?);
        self.0.registries.recent.add(config.digest, bytes.clone());
        Ok(bytes)
    }

    async fn stored_document(&self, digest: Digest) -> Option<Bytes> {
        if let Some(bytes) = self.0.registries.recent.get(digest) {
            return Some(bytes);
        }
        self.0.content.size(&digest)?;
        let inner = self.0.clone();
        blocking(move || inner.content.read(&digest)).await.ok().map(Bytes::from)
    }
}

/// What is taken from an index that lacks the wanted platform.
#[derive(Clone, Copy)]
pub(super) enum Fallback {
    Nothing,
    FirstEntry,
}

fn entry_for(index: &Index, platform: &Platform, fallback: Fallback) -> Option<Digest> {
    let chosen = choose(index.manifests.iter().map(|entry| (&entry.digest, entry.platform.as_ref())), platform);
    match fallback {
        Fallback::Nothing => chosen,
        Fallback::FirstEntry => chosen.or_else(|| index.manifests.first().map(|entry| entry.digest)),
    }
}

fn of_registry(reference: &str) -> Result<Reference, ImageError> {
    let reference: Reference = reference.parse()?;
    if reference.is_builtin() {
        return Err(ImageError::NoManifest(format!("{} is built into skep, no registry has it", reference.familiar())));
    }
    Ok(reference)
}
