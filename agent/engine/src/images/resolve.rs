//! Resolves a reference to an image that a container can use, pulling it if necessary.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::StreamExt;
use skep_io::task::boxed;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::ImageConfig;
use skep_proto::reference::Reference;

use super::builtin::local_name;
use super::catalog::{StoredImage, with_use_at};
use super::error::{ImageError, blocking};
use super::lease::Lease;
use super::{Digest, Images};

/// When to ask a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PullPolicy {
    Never,
    #[default]
    IfNotPresent,
    /// Each time. If the registry fails, the local image is used, as with Swarm.
    Always,
}

/// An image in use by a container. While it or a clone exists, nothing of the image is collected.
#[derive(Debug, Clone)]
pub struct ImageRef {
    /// Digest of the configuration, `sha256:…`.
    pub id: String,
    /// Unpacked layers in overlay form, lowest first.
    pub layers: Vec<PathBuf>,
    pub config: ImageConfig,
    #[expect(dead_code, reason = "held for its drop")]
    lease: Arc<Lease>,
}

impl ImageRef {
    pub(super) fn new(id: String, layers: Vec<PathBuf>, config: ImageConfig, lease: Arc<Lease>) -> Self {
        Self { id, layers, config, lease }
    }
}

impl Images {
    /// The image for `reference`, pulled according to `policy`. References to `skep/…` are always local, and their
    /// digest is ignored, because the built-in image differs between releases.
    ///
    /// # Errors
    /// [`ImageError::NotFound`] if it is not local and may not be pulled, else as [`Images::pull`].
    ///
    /// # Cancel safety
    /// A dropped call keeps finished downloads for the next one.
    #[boxed]
    pub async fn resolve(
        &self,
        reference: &str,
        policy: PullPolicy,
        auth: Option<&RegistryAuth>,
    ) -> Result<ImageRef, ImageError> {
        let parsed = reference.parse::<Reference>();
        if let Ok(parsed) = &parsed
            && parsed.is_builtin()
        {
            self.restore_builtin(parsed).await?;
            return self.local(&local_name(parsed)).await;
        }
        let local = self.local(reference).await;
        match (policy, local) {
            (PullPolicy::Never, local) | (PullPolicy::IfNotPresent, local @ Ok(_)) => local,
            // A digest or an id always stands for the same content.
            (PullPolicy::Always, Ok(image)) if parsed.as_ref().map_or(true, |p| p.digest().is_some()) => Ok(image),
            (PullPolicy::IfNotPresent, Err(ImageError::NotFound(_))) => {
                self.fetch(reference, auth).await?;
                self.local(reference).await
            }
            (PullPolicy::IfNotPresent, Err(error)) => Err(error),
            (PullPolicy::Always, local) => match (self.fetch(reference, auth).await, local) {
                (Ok(()), _) => self.local(reference).await,
                (Err(error), Ok(image)) => {
                    tracing::warn!(
                        image = reference, %error, "the registry does not provide the image; using the local one"
                    );
                    Ok(image)
                }
                (Err(error), Err(_)) => Err(error),
            },
        }
    }

    /// Holds the image of an existing container, by id, even if it was removed by force. Call it for each container at
    /// the daemon's start, before the first collection.
    ///
    /// # Errors
    /// [`ImageError::NotFound`] if it does not exist.
    pub fn hold(&self, id: &str) -> Result<ImageRef, ImageError> {
        let digest: Digest = id.parse().map_err(|_| ImageError::NotFound(id.to_owned()))?;
        let state = self.0.catalog.state();
        let stored = state.images.get(&digest).ok_or_else(|| ImageError::NotFound(id.to_owned()))?;
        self.lease_of(stored).ok_or_else(|| ImageError::NotFound(id.to_owned()))
    }

    #[boxed]
    async fn fetch(&self, reference: &str, auth: Option<&RegistryAuth>) -> Result<(), ImageError> {
        let mut progress = self.pull(reference, None, auth).await?;
        while let Some(step) = progress.next().await {
            step?;
        }
        Ok(())
    }

    #[boxed]
    async fn local(&self, reference: &str) -> Result<ImageRef, ImageError> {
        let state = self.0.catalog.state();
        let stored = state.find(reference)?;
        if super::sent::is_sent(stored) {
            return Err(ImageError::Invalid(format!("{reference} holds the files of a stack, and is no image to run")));
        }
        let image = self.lease_of(stored).ok_or_else(|| ImageError::NotFound(reference.to_owned()))?;
        if let Some(record) = with_use_at(stored, (self.0.clock)()) {
            let inner = self.0.clone();
            blocking(move || {
                inner.catalog.update(|state| {
                    if state.visible(record.id).is_some() {
                        state.images.insert(record.id, Arc::new(StoredImage::new(record)?));
                    }
                    Ok(())
                })
            })
            .await?;
        }
        Ok(image)
    }

    /// Takes the lease first, then checks that the image still exists: see `lease`.
    pub(super) fn lease_of(&self, stored: &StoredImage) -> Option<ImageRef> {
        let lease = self.0.pins.lease();
        stored.content().for_each(|digest| lease.hold(digest));
        if !self.0.catalog.state().images.contains_key(&stored.record.id) {
            return None;
        }
        Some(ImageRef {
            id: stored.record.id.to_string(),
            layers: self.0.layers.lower_directories(stored.document.layers.iter().copied()),
            config: stored.document.config.clone(),
            lease: Arc::new(lease),
        })
    }
}
