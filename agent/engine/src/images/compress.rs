//! Compressed layers for registries, for images whose layers are only here as plain tar archives: those that were made
//! on this node, and those from archives of older Docker.
//!
//! The image's record then names the compressed blobs in place of the plain ones. So each layer is compressed once, the
//! plain blob is collected, and the image keeps its id, because the configuration has the diffIDs only.

use std::collections::BTreeSet;
use std::io::{self, BufReader};
use std::sync::Arc;

use flate2::GzBuilder;
use skep_archive::unpack::Decompressed;
use skep_proto::digest::Digest;
use skep_proto::model::image_transfer::Compression;

use super::Images;
use super::archive::archive_error;
use super::catalog::{ImageRecord, StoredImage};
use super::document::{Descriptor, Document, OCI_GZIP_LAYER, OCI_LAYER, OCI_ZSTD_LAYER};
use super::error::{ImageError, blocking};
use super::install::WrittenManifest;
use super::lease::Lease;

/// Bytes read at once.
const BUFFER: usize = 128 * 1024;

impl Images {
    /// The image with compressed layers. One that a registry has keeps its manifest and digest, even with plain layers.
    pub(super) async fn compressed(
        &self,
        image: &Arc<StoredImage>,
        lease: &Arc<Lease>,
    ) -> Result<Arc<StoredImage>, ImageError> {
        let documents = [Some(image.record.manifest), image.record.index];
        let is_published = |name: &super::Reference| name.digest().is_some() && documents.contains(&name.digest());
        if self.0.catalog.state().names_of(image.record.id).any(is_published) {
            return Ok(image.clone());
        }
        // The digest of a plain blob is the diffID.
        let layers = image.document.layers.iter().zip(&image.record.blobs);
        let plain: BTreeSet<Digest> = layers.filter(|(diff_id, blob)| diff_id == blob).map(|(d, _)| *d).collect();
        let compress = plain.iter().map(|layer| async move {
            Ok::<_, ImageError>((*layer, self.convert(*layer, *layer, Compression::Gzip, None, lease).await?))
        });
        let made = futures_util::future::try_join_all(compress).await?;
        let images = self.clone();
        let image = image.clone();
        let lease = lease.clone();
        blocking(move || images.replace_layers(&image, &made, &lease)).await
    }

    /// Writes a manifest with the compressed layers `made`, and the image's record with it.
    fn replace_layers(
        &self,
        image: &Arc<StoredImage>,
        made: &[(Digest, Descriptor)],
        lease: &Lease,
    ) -> Result<Arc<StoredImage>, ImageError> {
        let content = &self.0.content;
        let Document::Manifest(before) = Document::parse(&content.read(&image.record.manifest)?)? else {
            return Err(ImageError::Malformed(format!("{} is an index", image.record.manifest)));
        };
        let layers =
            before.layers.iter().map(|layer| match made.iter().find(|(diff_id, _)| *diff_id == layer.digest) {
                Some((_, compressed)) => Ok(compressed.clone()),
                // Earlier releases wrote this type for all layers of an archive.
                None if layer.media_type == OCI_LAYER => {
                    Ok(Descriptor::new(content.layer_type(&layer.digest)?, layer.digest, layer.size))
                }
                None => Ok(layer.clone()),
            });
        let layers = layers.collect::<Result<Vec<Descriptor>, ImageError>>()?;
        if layers == before.layers {
            return Ok(image.clone());
        }
        let blobs = layers.iter().map(|layer| layer.digest).collect();
        let WrittenManifest { id, manifest } =
            self.write_annotated(lease, image.record.document.as_bytes(), layers, before.annotations)?;
        let record = ImageRecord { manifest, blobs, index: None, ..image.record.clone() };
        let stored = Arc::new(StoredImage::new(record)?);
        self.0.catalog.update(|state| {
            if state.visible(id).is_some() {
                state.images.insert(id, stored.clone());
            }
            Ok(())
        })?;
        Ok(stored)
    }

    /// Writes a layer's blob `from` with another compression. The result is the same on every node.
    pub(super) async fn convert(
        &self,
        diff_id: Digest,
        from: Digest,
        method: Compression,
        level: Option<u8>,
        lease: &Arc<Lease>,
    ) -> Result<Descriptor, ImageError> {
        let slot = self.0.unpack_slots.clone().acquire_owned().await.expect("the semaphore is never closed");
        let images = self.clone();
        let lease = lease.clone();
        blocking(move || {
            let _slot = slot;
            let content = &images.0.content;
            if level.is_none()
                && let Some(known) = images.known_blob(&diff_id, method, &lease)
            {
                return Ok(known);
            }
            let fail = |e| ImageError::io("compress", &content.path(&from), e);
            let plain = Decompressed::new(BufReader::with_capacity(BUFFER, content.open_blob(&from)?));
            let mut plain =
                BufReader::with_capacity(BUFFER, plain.map_err(|e| archive_error("cannot read a layer", e))?);
            let mut spool = content.spool()?;
            let written = match method {
                Compression::Uncompressed => io::copy(&mut plain, &mut spool).map(drop),
                Compression::Gzip => {
                    let level =
                        level.map_or_else(Default::default, |level| flate2::Compression::new(level.min(9).into()));
                    // Without a time and a name, equal layers give equal blobs.
                    let mut encoder = GzBuilder::new().write(&mut spool, level);
                    io::copy(&mut plain, &mut encoder).and_then(|_| encoder.finish()).map(drop)
                }
                Compression::Zstd => zstd::stream::copy_encode(&mut plain, &mut spool, level.map_or(0, i32::from)),
            };
            written.map_err(fail)?;
            let (digest, size) = spool.commit(&lease)?;
            Ok(Descriptor::new(layer_type(method), digest, size))
        })
        .await
    }

    /// The layer's blob from another image that has it in this form.
    fn known_blob(&self, diff_id: &Digest, method: Compression, lease: &Lease) -> Option<Descriptor> {
        let state = self.0.catalog.state();
        let content = &self.0.content;
        let mut layers = state.images.values().flat_map(|image| image.document.layers.iter().zip(&image.record.blobs));
        let has_form = |blob| content.layer_type(blob).is_ok_and(|found| found == layer_type(method));
        let (_, blob) = layers.find(|(layer, blob)| *layer == diff_id && has_form(*blob))?;
        lease.hold(*blob);
        Some(Descriptor::new(layer_type(method), *blob, content.size(blob)?))
    }
}

pub(super) fn layer_type(method: Compression) -> &'static str {
    match method {
        Compression::Uncompressed => OCI_LAYER,
        Compression::Gzip => OCI_GZIP_LAYER,
        Compression::Zstd => OCI_ZSTD_LAYER,
    }
}
