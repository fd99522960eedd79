//! The manifests and indexes of built images: compression, media types and annotations.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use skep_proto::model::image_transfer::{Annotation, AnnotationLevel, Compression, ImageFormat};

use super::Images;
use super::assemble::{Draft, Hold};
use super::catalog::{ImageRecord, StoredImage};
use super::compress::layer_type;
use super::content::ContentStore;
use super::document::{
    DOCKER_LIST, DOCKER_MANIFEST, Descriptor, Manifest, OCI_CONFIG, OCI_INDEX, OCI_LAYER, OCI_MANIFEST,
};
use super::error::{ImageError, blocking};
use super::platform::Platform;

/// Limit on the layers of an image that is built: overlayfs mounts 500 (kernel, `OVL_MAX_STACK`), and a container needs one.
const MAX_LAYERS: usize = 490;
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar";

impl Images {
    /// Writes the blobs and documents of an image, which `hold` keeps. The catalog does not change. Equal drafts in equal
    /// formats have equal digests.
    ///
    /// # Errors
    /// [`ImageError::Invalid`] for too many layers, [`ImageError::Storage`].
    pub(super) async fn encode(
        &self,
        hold: &Hold,
        draft: &Draft,
        format: &ImageFormat,
    ) -> Result<Arc<StoredImage>, ImageError> {
        let ImageFormat {
            compression,
            compression_level,
            forces_compression,
            has_docker_types,
            has_index: _,
            annotations,
        } = format;
        if draft.layers.len() > MAX_LAYERS {
            let text = format!("the image has {} layers, more than {MAX_LAYERS}: join steps", draft.layers.len());
            return Err(ImageError::Invalid(text));
        }
        let layers = draft.layers.iter().map(|layer| async move {
            let is_converted = |method: &Compression| {
                layer.media_type != layer_type(*method) && (*forces_compression || layer.blob == layer.diff_id)
            };
            let mut blob = match compression.filter(is_converted) {
                Some(method) => {
                    self.convert(layer.diff_id, layer.blob, method, *compression_level, hold.lease()).await?
                }
                None => Descriptor::new(&layer.media_type, layer.blob, layer.size),
            };
            if *has_docker_types {
                blob.media_type = blob.media_type.replace(OCI_LAYER, DOCKER_LAYER).replace('+', ".");
            }
            Ok::<_, ImageError>(blob)
        });
        let layers = futures_util::future::try_join_all(layers).await?;
        let (manifest_type, config_type) =
            if *has_docker_types { (DOCKER_MANIFEST, DOCKER_CONFIG) } else { (OCI_MANIFEST, OCI_CONFIG) };
        let annotations = annotations_at(annotations, AnnotationLevel::Manifest, Some(&draft.platform));
        let inner = self.0.clone();
        let hold = hold.clone();
        let document = draft.document();
        let ancestors = draft.ancestors.clone();
        blocking(move || {
            let id = inner.content.put(document.as_bytes(), hold.lease())?;
            let blobs = layers.iter().map(|layer| layer.digest).collect();
            let config = Descriptor::new(config_type, id, document.len() as u64);
            let manifest =
                Manifest { schema_version: 2, media_type: Some(manifest_type.to_owned()), config, layers, annotations };
            let manifest =
                inner.content.put(&serde_json::to_vec(&manifest).expect("a manifest is JSON"), hold.lease())?;
            let size = 0;
            let used_at = (inner.clock)().0;
            let removed = false;
            let record = ImageRecord {
                id,
                manifest,
                index: None,
                blobs,
                size,
                document,
                used_at,
                removed,
                ancestors,
                cluster_use: None,
            };
            Ok(Arc::new(StoredImage::new(record)?))
        })
        .await
    }
}

/// Whether so many images are joined by an index.
pub fn needs_index(format: &ImageFormat, images: usize) -> bool {
    let is_of_index = |one: &Annotation| matches!(one.level, AnnotationLevel::Index | AnnotationLevel::IndexDescriptor);
    images > 1 || format.has_index || format.annotations.iter().any(is_of_index)
}

/// The media type and the text of the index of images.
pub fn index_of(
    content: &ContentStore,
    images: &[Arc<StoredImage>],
    format: &ImageFormat,
) -> Result<(&'static str, String), ImageError> {
    let (index_type, manifest_type) =
        if format.has_docker_types { (DOCKER_LIST, DOCKER_MANIFEST) } else { (OCI_INDEX, OCI_MANIFEST) };
    let mut entries = Vec::new();
    for image in images {
        let digest = image.record.manifest;
        let platform = &image.document.platform;
        let size = content.size(&digest).ok_or_else(|| super::save::missing(image, &digest))?;
        let entry = json!({"mediaType": manifest_type, "digest": digest, "size": size, "platform": platform.to_json()});
        entries.push(annotated(
            entry,
            annotations_at(&format.annotations, AnnotationLevel::ManifestDescriptor, Some(platform)),
        ));
    }
    let index = json!({"schemaVersion": 2, "mediaType": index_type, "manifests": entries});
    Ok((index_type, annotated(index, annotations_at(&format.annotations, AnnotationLevel::Index, None)).to_string()))
}

/// The annotations of one document. Those for its platform replace those for all.
pub fn annotations_at(
    all: &[Annotation],
    level: AnnotationLevel,
    platform: Option<&Platform>,
) -> BTreeMap<String, String> {
    let normal = |text: &str| text.parse::<Platform>().ok();
    let own = platform.and_then(|platform| normal(&platform.to_string()));
    let general = all.iter().filter(|one| one.platform.is_none());
    let specific = all.iter().filter(|one| own.is_some() && one.platform.as_deref().and_then(normal) == own);
    general.chain(specific).filter(|one| one.level == level).map(|one| (one.key.clone(), one.value.clone())).collect()
}

fn annotated(mut document: Value, annotations: BTreeMap<String, String>) -> Value {
    if !annotations.is_empty() {
        document["annotations"] = json!(annotations);
    }
    document
}
