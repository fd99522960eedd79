//! The last steps of a pull, load or import: unpacks the layers, then writes the record that makes the image exist.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use skep_io::task::boxed;
use skep_proto::digest::Digest;
use skep_proto::reference::Reference;

use super::catalog::{ImageRecord, StoredImage};
use super::document::{Descriptor, ImageDocument, Manifest, OCI_CONFIG, OCI_MANIFEST};
use super::error::{ImageError, blocking};
use super::lease::Lease;
use super::{Images, layers::LayerMeta};

/// Ancestors that an image remembers, the nearest first.
const MAX_ANCESTORS: usize = 128;

/// An image whose blobs are all in the content store, and whose layers may not be unpacked yet.
#[derive(Debug)]
pub struct PendingImage {
    /// Digest of the configuration.
    pub id: Digest,
    pub manifest: Digest,
    /// The index from which the manifest was chosen.
    pub index: Option<Digest>,
    /// Compressed layers, lowest first.
    pub blobs: Vec<Digest>,
    /// The configuration as JSON.
    pub document: String,
}

/// Called with the number of bytes of each read, from a blocking thread.
pub type Meter = Arc<dyn Fn(u64) + Send + Sync>;

impl Images {
    /// Unpacks the layer in `blob`, unless it is unpacked already. `meter` counts compressed bytes.
    pub(super) async fn unpack(
        &self,
        lease: &Arc<Lease>,
        diff_id: Digest,
        blob: Digest,
        meter: Option<Meter>,
    ) -> Result<LayerMeta, ImageError> {
        lease.hold(diff_id);
        if let Some(meta) = self.0.layers.meta(&diff_id) {
            return Ok(meta);
        }
        let lock = self.0.unpacking.lock(diff_id).await;
        let slot = self.0.unpack_slots.clone().acquire_owned().await.expect("the semaphore is never closed");
        let inner = self.0.clone();
        let lease = lease.clone();
        blocking(move || {
            let file = inner.content.open_blob(&blob)?;
            let meta = inner.layers.unpack(diff_id, blob, Metered { inner: file, meter })?;
            // Held until here, because the work continues if its caller is cancelled.
            drop((lock, slot, lease));
            Ok(meta)
        })
        .await
    }

    /// Unpacks all layers in parallel and writes the record. `names` may move here from other images.
    pub(super) async fn install(
        &self,
        lease: &Arc<Lease>,
        pending: PendingImage,
        names: Vec<Reference>,
    ) -> Result<Arc<StoredImage>, ImageError> {
        let now = (self.0.clock)().0;
        self.install_named(lease, pending, names, Some(now)).await
    }

    /// The same with the time of the names; `None` for those of another node.
    #[boxed]
    pub(super) async fn install_named(
        &self,
        lease: &Arc<Lease>,
        pending: PendingImage,
        names: Vec<Reference>,
        named_at: Option<u64>,
    ) -> Result<Arc<StoredImage>, ImageError> {
        self.install_derived(lease, pending, names, named_at, Vec::new()).await
    }

    /// The same with the images that it was made from here. Without any, it keeps those that are known.
    pub(super) async fn install_derived(
        &self,
        lease: &Arc<Lease>,
        pending: PendingImage,
        names: Vec<Reference>,
        named_at: Option<u64>,
        mut ancestors: Vec<Digest>,
    ) -> Result<Arc<StoredImage>, ImageError> {
        ancestors.retain(|ancestor| *ancestor != pending.id);
        ancestors.truncate(MAX_ANCESTORS);
        if let Some(known) = self.0.catalog.state().images.get(&pending.id)
            && ancestors.is_empty()
        {
            ancestors.clone_from(&known.record.ancestors);
        }
        let document = ImageDocument::parse(pending.document.as_bytes())?;
        if document.layers.len() != pending.blobs.len() {
            return Err(ImageError::Malformed(format!(
                "invalid manifest, layers length mismatch: expected {}, got {}",
                document.layers.len(),
                pending.blobs.len()
            )));
        }
        let unpacks =
            document.layers.iter().zip(&pending.blobs).map(|(diff_id, blob)| self.unpack(lease, *diff_id, *blob, None));
        let layers = futures_util::future::try_join_all(unpacks).await?;
        let record = ImageRecord {
            cluster_use: None,
            id: pending.id,
            manifest: pending.manifest,
            index: pending.index,
            blobs: pending.blobs,
            size: layers.iter().map(|layer| layer.size).sum(),
            document: pending.document,
            used_at: (self.0.clock)().0,
            removed: false,
            ancestors,
        };
        let stored = Arc::new(StoredImage::new(record)?);
        let inner = self.0.clone();
        blocking(move || {
            // Here a failure is the caller's, and the first container need not wait.
            inner.layers.prepare_chain(stored.document.layers.iter().copied())?;
            inner.catalog.update(|state| {
                for name in names {
                    state.set_name(name, stored.record.id, named_at);
                }
                state.images.insert(stored.record.id, stored.clone());
                Ok(())
            })?;
            Ok(stored)
        })
        .await
    }

    /// Writes a manifest for layers that have none. Blocks.
    pub(super) fn write_manifest(
        &self,
        lease: &Lease,
        document: &[u8],
        layers: Vec<Descriptor>,
    ) -> Result<WrittenManifest, ImageError> {
        self.write_annotated(lease, document, layers, BTreeMap::new())
    }

    pub(super) fn write_annotated(
        &self,
        lease: &Lease,
        document: &[u8],
        layers: Vec<Descriptor>,
        annotations: BTreeMap<String, String>,
    ) -> Result<WrittenManifest, ImageError> {
        let id = self.0.content.put(document, lease)?;
        let manifest = Manifest {
            schema_version: 2,
            media_type: Some(OCI_MANIFEST.to_owned()),
            config: Descriptor::new(OCI_CONFIG, id, document.len() as u64),
            layers,
            annotations,
        };
        let text = serde_json::to_vec(&manifest).expect("a manifest is JSON");
        Ok(WrittenManifest { id, manifest: self.0.content.put(&text, lease)? })
    }
}

/// The digests of an image's configuration, which is its id, and of its manifest.
pub(super) struct WrittenManifest {
    pub id: Digest,
    pub manifest: Digest,
}

/// Reports the number of bytes of each read.
struct Metered<R> {
    inner: R,
    meter: Option<Meter>,
}

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        if let Some(meter) = &self.meter {
            meter(n as u64);
        }
        Ok(n)
    }
}
