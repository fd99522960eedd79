//! Images that are put together from layers: the results of builds.

use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_proto::digest::Digest;
use skep_proto::model::Timestamp;
use skep_proto::model::engine::ImageConfig;
use skep_proto::model::image_transfer::ImageFormat;

use super::commit::LayerWriter;
use super::document::{Document, ImageDocument, OCI_LAYER, RawConfig};
use super::error::ImageError;
use super::install::PendingImage;
use super::lease::Lease;
use super::platform::Platform;
use super::resolve::ImageRef;
use super::{Images, StorageError};

/// An unpacked layer with its blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageLayer {
    pub diff_id: Digest,
    /// Digest of the layer as a registry gets it, which may be compressed.
    pub blob: Digest,
    pub media_type: String,
    /// Bytes of the blob.
    pub size: u64,
}

/// Keeps content from being collected while it or a clone exists.
#[derive(Debug, Clone)]
pub struct Hold(Arc<Lease>);

impl Hold {
    pub(super) fn lease(&self) -> &Arc<Lease> {
        &self.0
    }
}

/// An image that is not in the catalog yet.
#[derive(Debug, Clone, PartialEq)]
pub struct Draft {
    pub config: ImageConfig,
    pub author: String,
    pub created: Timestamp,
    pub platform: Platform,
    /// Entries of the history (OCI image-spec, config.md).
    pub history: Vec<Value>,
    /// Lowest first.
    pub layers: Vec<ImageLayer>,
    /// A further entry of the configuration: its name, and what a build cache knows of the layers.
    pub cache: Option<(&'static str, Value)>,
    /// The images of this node that it is made from, the nearest first.
    pub ancestors: Vec<Digest>,
    /// `Cmd` is an empty list, not absent: the classic builder's `CMD []`.
    pub has_empty_command: bool,
}

impl Draft {
    /// An image without files.
    pub fn scratch(platform: Platform) -> Self {
        Self {
            config: ImageConfig::default(),
            author: String::new(),
            created: Timestamp(0),
            platform,
            history: Vec::new(),
            layers: Vec::new(),
            cache: None,
            ancestors: Vec::new(),
            has_empty_command: false,
        }
    }

    /// A draft that equals the image with this configuration and these layers.
    ///
    /// # Errors
    /// [`ImageError::Malformed`].
    pub fn of(document: &str, layers: Vec<ImageLayer>) -> Result<Self, ImageError> {
        let ImageDocument { created, author, platform, layers: _, config } = ImageDocument::parse(document.as_bytes())?;
        let raw: Value = skep_proto::image_json::read(document.as_bytes())
            .map_err(|e| ImageError::Malformed(format!("malformed image configuration: {e}")))?;
        let created: Option<jiff::Timestamp> = created.parse().ok();
        let created = Timestamp(created.and_then(|at| u64::try_from(at.as_millisecond()).ok()).unwrap_or_default());
        let history = raw["history"].as_array().cloned().unwrap_or_default();
        Ok(Self { config, author, created, history, layers, ..Self::scratch(platform) })
    }

    /// The image's configuration as JSON. The same draft has the same text.
    pub fn document(&self) -> String {
        let diff_ids: Vec<Digest> = self.layers.iter().map(|layer| layer.diff_id).collect();
        let mut document = json!({
            "architecture": self.platform.architecture,
            "os": self.platform.os,
            "created": show_time(self.created),
            "config": RawConfig::from(&self.config),
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
            "history": self.history,
        });
        for (key, value) in [("variant", &self.platform.variant), ("author", &self.author)] {
            if !value.is_empty() {
                document[key] = value.as_str().into();
            }
        }
        if self.has_empty_command && self.config.command.is_empty() {
            document["config"]["Cmd"] = json!([]);
        }
        if let Some((name, value)) = &self.cache {
            document[*name] = value.clone();
        }
        document.to_string()
    }

    /// The image's id.
    pub fn id(&self) -> Digest {
        Digest::of(self.document().as_bytes())
    }

    /// Adds an entry to the history, which has the time of the last layer.
    pub fn record(&mut self, created_by: &str, has_layer: bool) {
        let mut entry = json!({"created": show_time(self.created), "created_by": created_by});
        if !has_layer {
            entry["empty_layer"] = true.into();
        }
        self.history.push(entry);
    }
}

/// RFC 3339.
fn show_time(at: Timestamp) -> String {
    let time = jiff::Timestamp::from_millisecond(i64::try_from(at.0).unwrap_or(i64::MAX));
    time.unwrap_or(jiff::Timestamp::MAX).to_string()
}

impl Images {
    /// A hold on nothing yet.
    pub fn new_hold(&self) -> Hold {
        Hold(Arc::new(self.0.pins.lease()))
    }

    /// Holds the unpacked layers in these directories, which no known image may have.
    pub fn hold_folders(&self, folders: &[std::path::PathBuf]) -> Hold {
        let hold = self.new_hold();
        for diff_id in folders.iter().filter_map(|folder| super::layers::diff_id_of(folder)) {
            hold.0.hold(diff_id);
        }
        hold
    }

    /// Holds layers; false if one of them no longer exists.
    pub fn hold_layers(&self, hold: &Hold, layers: &[ImageLayer]) -> bool {
        // Held first: see `lease`.
        for layer in layers {
            hold.0.hold(layer.diff_id);
            hold.0.hold(layer.blob);
        }
        layers.iter().all(|layer| {
            self.0.layers.meta(&layer.diff_id).is_some() && self.0.content.size(&layer.blob) == Some(layer.size)
        })
    }

    /// A draft that equals an existing image, which `hold` keeps from now on. Blocks.
    ///
    /// # Errors
    /// [`ImageError::Storage`], [`ImageError::Malformed`].
    pub fn draft_of(&self, hold: &Hold, image: &ImageRef) -> Result<Draft, ImageError> {
        let id: Digest = image.id.parse().map_err(|_| ImageError::NotFound(image.id.clone()))?;
        let state = self.0.catalog.state();
        let stored = state.images.get(&id).ok_or_else(|| ImageError::NotFound(image.id.clone()))?;
        stored.content().for_each(|digest| hold.0.hold(digest));
        let Document::Manifest(manifest) = Document::parse(&self.0.content.read(&stored.record.manifest)?)? else {
            return Err(ImageError::Malformed(format!("{} is no manifest", stored.record.manifest)));
        };
        let layers = stored.document.layers.iter().copied().zip(manifest.layers).map(|(diff_id, blob)| ImageLayer {
            diff_id,
            blob: blob.digest,
            media_type: super::commit::oci_type(&blob.media_type),
            size: blob.size,
        });
        let ancestors = [&[id], &stored.record.ancestors[..]].concat();
        Ok(Draft { ancestors, ..Draft::of(&stored.record.document, layers.collect())? })
    }

    /// Stores and unpacks the layer that `writer` writes.
    ///
    /// # Errors
    /// [`ImageError::Archive`], [`ImageError::Storage`].
    pub async fn add_layer(&self, hold: &Hold, writer: LayerWriter) -> Result<ImageLayer, ImageError> {
        let layer = self.make_layer(&hold.0, writer).await?;
        let diff_id = layer.diff_id;
        let media_type = OCI_LAYER.to_owned();
        Ok(ImageLayer { diff_id, blob: diff_id, media_type, size: layer.size })
    }

    /// The lower directories of an overlay with these layers, lowest first.
    pub fn layer_folders(&self, layers: &[ImageLayer]) -> Vec<PathBuf> {
        self.0.layers.lower_directories(layers.iter().map(|layer| layer.diff_id))
    }

    /// Bytes of a layer's files, and whether an image has the layer.
    pub fn layer_use(&self, layer: &ImageLayer) -> (u64, bool) {
        let size = self.0.layers.meta(&layer.diff_id).map_or(0, |meta| meta.size);
        let state = self.0.catalog.state();
        (size, state.images.values().any(|image| image.document.layers.contains(&layer.diff_id)))
    }

    /// The draft as an image that containers can use, without a record in the catalog.
    pub fn as_image(&self, hold: &Hold, draft: &Draft) -> ImageRef {
        ImageRef::new(draft.id().to_string(), self.layer_folders(&draft.layers), draft.config.clone(), hold.0.clone())
    }

    /// Puts an image into the catalog, under names that other images may lose; returns its id.
    ///
    /// # Errors
    /// [`ImageError::InvalidReference`], [`ImageError::Invalid`] for a name with a digest and for too many layers.
    pub async fn add_image(
        &self,
        hold: &Hold,
        draft: &Draft,
        names: &[String],
        format: &ImageFormat,
    ) -> Result<String, ImageError> {
        let names = names.iter().map(|name| super::new_tag(name)).collect::<Result<Vec<_>, _>>()?;
        let mut image = self.encode(hold, draft, format).await?;
        // An image that is built again keeps its manifest, which a registry may have.
        if let Some(known) = self.0.catalog.state().visible(image.record.id)
            && *format == ImageFormat::default()
        {
            known.content().for_each(|digest| hold.0.hold(digest));
            // Again, because it may have been collected before it was held.
            if self.0.catalog.state().visible(image.record.id) == Some(known) {
                image = known.clone();
            }
        }
        let record = image.record.clone();
        let id = record.id;
        let manifest = record.manifest;
        let index = record.index;
        let blobs = record.blobs;
        let document = record.document;
        let pending = PendingImage { id, manifest, index, blobs, document };
        let now = (self.0.clock)().0;
        self.install_derived(&hold.0, pending, names, Some(now), draft.ancestors.clone()).await?;
        Ok(id.to_string())
    }

    /// Frees what no image and no hold needs; returns the number of bytes.
    ///
    /// # Errors
    /// [`ImageError::Storage`].
    pub async fn free_unused(&self) -> Result<u64, ImageError> {
        self.sweep().await
    }
}

impl ImageError {
    /// Whether the disk is full.
    pub fn is_disk_full(&self) -> bool {
        let is_full = |kind| matches!(kind, std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded);
        match self {
            Self::Storage { source: StorageError::Io(error), .. } => is_full(error.kind()),
            _ => false,
        }
    }
}
