//! Single layers of an image: for builds that use results of steps (`--cache-from`).

use std::sync::Arc;

use futures_util::StreamExt;
use skep_proto::digest::Digest;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::PullProgress;
use skep_proto::reference::Reference;
use tokio::sync::mpsc;

use super::super::Images;
use super::super::assemble::{Hold, ImageLayer};
use super::super::commit::oci_type;
use super::super::document::{Descriptor, Document, ImageDocument, Manifest};
use super::super::error::{ImageError, blocking};
use super::super::peers::is_local;
use super::super::platform::Platform;
use super::super::save::Download;
use super::Session;
use super::auth::Caller;
use super::fetch::write_chunks;
use super::pull::Plan;
use super::report::{Reporter, reported};

/// Parts of a layer between its source and the disk.
const QUEUE: usize = 16;

/// An image in a registry, of this node or in a folder, of which single layers can be fetched.
pub struct LayerSource {
    /// `None` for an image that is not in a registry.
    session: Option<Session>,
    /// The image's configuration as JSON.
    pub document: String,
    /// Lowest first.
    pub layers: Vec<ImageLayer>,
}

impl LayerSource {
    /// The digest of the configuration that a manifest names.
    ///
    /// # Errors
    /// [`ImageError::Malformed`].
    pub fn config_of(manifest: &[u8]) -> Result<Digest, ImageError> {
        Ok(parse_manifest(manifest)?.config.digest)
    }

    /// An image whose layers the caller reads itself.
    ///
    /// # Errors
    /// [`ImageError::Malformed`].
    pub fn without_registry(manifest: &[u8], config: Vec<u8>) -> Result<Self, ImageError> {
        let layers = layers_of(parse_manifest(manifest)?, ImageDocument::parse(&config)?.layers);
        let document = String::from_utf8(config);
        let document = document.map_err(|_| ImageError::Malformed("an image configuration is not UTF-8".into()))?;
        Ok(Self { session: None, document, layers })
    }
}

fn parse_manifest(bytes: &[u8]) -> Result<Manifest, ImageError> {
    match Document::parse(bytes)? {
        Document::Manifest(manifest) => Ok(manifest),
        Document::Index(_) => Err(ImageError::Malformed("an index stands in place of a manifest".into())),
    }
}

impl Images {
    /// Stores and unpacks a layer that the caller reads; `hold` keeps it.
    ///
    /// # Errors
    /// [`ImageError::WrongDigest`], [`ImageError::Archive`], [`ImageError::Storage`].
    pub async fn receive_layer(
        &self,
        hold: &Hold,
        layer: &ImageLayer,
        mut content: Download,
    ) -> Result<(), ImageError> {
        let lock = self.0.downloading.lock(layer.blob).await;
        hold.lease().hold(layer.blob);
        let inner = self.0.clone();
        let digest = layer.blob;
        let partial = blocking(move || {
            let mut partial = inner.content.resume(digest)?;
            partial.restart()?;
            Ok::<_, ImageError>(partial)
        });
        let (parts, queue) = mpsc::channel(QUEUE);
        let reading = async move {
            while let Some(part) = content.next().await {
                let part = part.map_err(|error| ImageError::Registry(format!("reading {digest}: {error}")))?;
                if parts.send(part).await.is_err() {
                    // The disk failed, which the writer returns.
                    break;
                }
            }
            Ok::<_, ImageError>(())
        };
        let (written, read) = tokio::join!(write_chunks(partial.await?, queue, Arc::new(|_| ())), reading);
        let partial = written?;
        read?;
        blocking(move || partial.commit()).await?;
        drop(lock);
        self.unpack(hold.lease(), layer.diff_id, layer.blob, None).await.map(drop)
    }

    /// Fetches the documents of an image.
    ///
    /// # Errors
    /// As [`Self::pull`].
    pub async fn layer_source(
        &self,
        reference: &str,
        platform: &Platform,
        auth: Option<&RegistryAuth>,
        is_insecure: bool,
    ) -> Result<LayerSource, ImageError> {
        let reference: Reference = reference.parse()?;
        let session =
            self.0.registries.session_with(&reference, None, Caller { is_insecure, ..Caller::parse(auth)? }).await?;
        let Plan { session, manifest, document, diff_ids, .. } = self.plan_pull(session, reference, platform).await?;
        Ok(LayerSource { session: Some(session), document, layers: layers_of(manifest, diff_ids) })
    }

    /// The same from where a pull would get them, mirrors included. The node's images and names do not change.
    ///
    /// # Errors
    /// As [`Self::pull`].
    pub async fn base_source(
        &self,
        reference: &str,
        platform: &Platform,
        auth: Option<&RegistryAuth>,
    ) -> Result<LayerSource, ImageError> {
        let reference: Reference = reference.parse()?;
        let mut sources = self.0.registries.sources(&reference);
        let Plan { session, manifest, document, diff_ids, .. } =
            self.next_plan(&mut sources, &reference, platform, auth).await?;
        Ok(LayerSource { session: Some(session), document, layers: layers_of(manifest, diff_ids) })
    }

    /// The same for an image of this node, and whether no registry is known to have it; `None` if it is not here.
    ///
    /// # Errors
    /// [`ImageError::InvalidReference`], [`ImageError::Storage`].
    pub async fn layer_source_here(&self, reference: &str) -> Result<Option<(LayerSource, bool)>, ImageError> {
        let reference: Reference = reference.parse()?;
        let images = self.clone();
        blocking(move || {
            let state = images.0.catalog.state();
            let Some(stored) = state.lookup(&reference).and_then(|id| state.visible(id)) else { return Ok(None) };
            let Document::Manifest(manifest) = Document::parse(&images.0.content.read(&stored.record.manifest)?)?
            else {
                return Ok(None);
            };
            let layers = layers_of(manifest, stored.document.layers.clone());
            let source = LayerSource { session: None, document: stored.record.document.clone(), layers };
            Ok(Some((source, is_local(&state, &stored.record.id))))
        })
        .await
    }

    /// Fetches and unpacks a layer unless it is here; `hold` keeps it.
    ///
    /// # Errors
    /// As [`Self::pull`].
    pub async fn fetch_single(
        &self,
        hold: &Hold,
        source: &Arc<LayerSource>,
        layer: &ImageLayer,
    ) -> Result<(), ImageError> {
        if self.hold_layers(hold, std::slice::from_ref(layer)) {
            return Ok(());
        }
        // Removed in the meantime.
        let gone = || ImageError::NotFound(layer.diff_id.to_string());
        let session = source.session.clone().ok_or_else(gone)?;
        let images = self.clone();
        let layer = layer.clone();
        let hold = hold.clone();
        let mut steps = reported(|report: Reporter<PullProgress>| async move {
            let blob = Descriptor::new(&layer.media_type, layer.blob, layer.size);
            images.fetch_layer(&session, hold.lease(), &blob, layer.diff_id, &report).await
        });
        while let Some(step) = steps.next().await {
            step?;
        }
        Ok(())
    }
}

fn layers_of(manifest: Manifest, diff_ids: Vec<Digest>) -> Vec<ImageLayer> {
    let layers = manifest.layers.into_iter().zip(diff_ids);
    let layers = layers.map(|(blob, diff_id)| ImageLayer {
        diff_id,
        blob: blob.digest,
        media_type: oci_type(&blob.media_type),
        size: blob.size,
    });
    layers.collect()
}
