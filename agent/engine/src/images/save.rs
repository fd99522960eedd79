//! `docker save`: writes images to an archive while the client reads it.
//!
//! The archive has the form of Docker 25 and later: an OCI image layout (`oci-layout`, `index.json`, `blobs/`), and for
//! older readers `manifest.json` and `repositories`, which lead to the same blobs.
//!
//! Manifests and layers are the ones in the content store, so layers are compressed if their registry sent them so. Thus
//! an image has the same digest wherever the archive is loaded and pushed. dockerd before version 25 reads it, too: it
//! detects the compression of each layer, and checks the uncompressed content against the diffIDs (moby
//! `image/tarexport/load.go`).

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;

use futures_util::stream::BoxStream;
use serde::Serialize;
use serde_json::json;
use skep_proto::digest::Digest;
use skep_proto::model::image_transfer::{AnnotationLevel, ImageFormat};
use skep_proto::reference::Reference;

use super::Images;
use super::assemble::{Draft, Hold};
use super::catalog::{State, StoredImage};
use super::content::ContentStore;
use super::document::{Document, OCI_INDEX, OCI_MANIFEST};
use super::error::{ImageError, blocking};
use super::format::{annotations_at, index_of, needs_index};
use super::load::layout_path;
use super::platform::Platform;

/// The content of an archive.
pub type Download = BoxStream<'static, io::Result<bytes::Bytes>>;

/// An image and the tags under which it is saved.
#[derive(Debug)]
struct Selected {
    image: Arc<StoredImage>,
    tags: Vec<Reference>,
}

/// An entry of `manifest.json`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ManifestEntry {
    config: String,
    /// Null without tags.
    repo_tags: Option<Vec<String>>,
    /// Lowest first.
    layers: Vec<String>,
}

/// The files of an archive.
#[derive(Debug, Default)]
struct Plan {
    documents: Vec<(&'static str, Vec<u8>)>,
    /// Each once, though images share layers, with the time of its first image in seconds since the Unix epoch.
    blobs: BTreeMap<Digest, u64>,
}

impl Images {
    /// Writes images to an archive; also returns their ids. A name is a reference, an id or a unique prefix of one; a
    /// repository without a tag stands for all its tags.
    ///
    /// # Errors
    /// [`ImageError::NotFound`], [`ImageError::NoManifest`] for an image of another platform than `platform`
    /// (`OS/ARCH[/VARIANT]`), [`ImageError::Storage`] if a layer is missing in the content store.
    pub async fn save(&self, names: &[String], platform: Option<&str>) -> Result<(Vec<String>, Download), ImageError> {
        let platform = platform.filter(|p| !p.is_empty()).map(str::parse::<Platform>).transpose()?;
        let images = self.clone();
        let names = names.to_vec();
        let (ids, plan, lease) = blocking(move || {
            let selected = select(&images.0.catalog.state(), &names)?;
            let lease = images.0.pins.lease();
            for Selected { image, tags } in &selected {
                let name = tags.first().map_or_else(|| image.record.id.to_string(), Reference::familiar);
                check_platform(image, &name, platform.as_ref())?;
                image.content().for_each(|digest| lease.hold(digest));
            }
            let plan = plan(&images.0.content, &selected, &ImageFormat::default())?;
            Ok::<_, ImageError>((selected.iter().map(|s| s.image.record.id.to_string()).collect(), plan, lease))
        })
        .await?;
        let content = self.0.content.clone();
        Ok((
            ids,
            skep_archive::produce(move |archive| {
                let _held = lease;
                Ok(write(archive, &content, &plan)?)
            }),
        ))
    }

    /// Writes images that need not be in the catalog, one for each platform, under the given tags.
    ///
    /// # Errors
    /// As [`Self::add_image`].
    pub async fn save_drafts(
        &self,
        drafts: Vec<(Hold, Draft)>,
        names: &[String],
        format: &ImageFormat,
    ) -> Result<Download, ImageError> {
        let tags = names.iter().map(|name| super::new_tag(name)).collect::<Result<Vec<_>, _>>()?;
        let mut encoded = Vec::new();
        for (hold, draft) in &drafts {
            encoded.push(self.encode(hold, draft, format).await?);
        }
        let content = self.0.content.clone();
        let format = format.clone();
        let lease = self.0.pins.lease();
        let (plan, lease) = blocking(move || {
            let own_tags = if encoded.len() == 1 { tags.clone() } else { Vec::new() };
            let selected: Vec<_> =
                encoded.iter().map(|image| Selected { image: image.clone(), tags: own_tags.clone() }).collect();
            let mut plan = plan(&content, &selected, &format)?;
            if needs_index(&format, encoded.len()) {
                let (media_type, index) = index_of(&content, &encoded, &format)?;
                let digest = content.put(index.as_bytes(), &lease)?;
                let entry = json!({"mediaType": media_type, "digest": digest, "size": index.len()});
                let annotations = annotations_at(&format.annotations, AnnotationLevel::IndexDescriptor, None);
                plan.documents.retain(|(path, _)| *path != "index.json");
                plan.documents.push(layout_index(&layout_entries(&entry, &annotations, &tags)));
                plan.blobs.insert(digest, 0);
            }
            Ok::<_, ImageError>((plan, lease))
        })
        .await?;
        let content = self.0.content.clone();
        Ok(skep_archive::produce(move |archive| {
            let _held = (drafts, lease);
            Ok(write(archive, &content, &plan)?)
        }))
    }
}

/// The entries of `index.json` for a manifest or index: one for each tag, or one without a name.
fn layout_entries(
    descriptor: &serde_json::Value,
    annotations: &BTreeMap<String, String>,
    tags: &[Reference],
) -> Vec<serde_json::Value> {
    let entry = |tag: Option<&Reference>| {
        let mut entry = descriptor.clone();
        let mut annotations = annotations.clone();
        if let Some(tag) = tag {
            annotations.insert("io.containerd.image.name".into(), tag.to_string());
            annotations.insert("org.opencontainers.image.ref.name".into(), tag.tag().unwrap_or_default().into());
        }
        entry["annotations"] = json!(annotations);
        entry
    };
    if tags.is_empty() { vec![entry(None)] } else { tags.iter().map(Some).map(entry).collect() }
}

fn layout_index(entries: &[serde_json::Value]) -> (&'static str, Vec<u8>) {
    ("index.json", json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}).to_string().into_bytes())
}

/// Refuses an image that does not run on the platform that the client asked for.
pub(super) fn check_platform(image: &StoredImage, name: &str, wanted: Option<&Platform>) -> Result<(), ImageError> {
    let has = &image.document.platform;
    match wanted.filter(|wanted| !has.runs_on(wanted)) {
        Some(wanted) => Err(ImageError::NoManifest(format!(
            "image with reference {name} was found but its platform ({has}) does not match the specified platform ({wanted})"
        ))),
        None => Ok(()),
    }
}

/// Finds the images for `names`, in that order, with each image once.
fn select(state: &State, names: &[String]) -> Result<Vec<Selected>, ImageError> {
    let mut selected: Vec<Selected> = Vec::new();
    let mut add = |image: &Arc<StoredImage>, tag: Option<&Reference>| {
        let known = selected.iter().position(|s| s.image.record.id == image.record.id);
        let index = known.unwrap_or_else(|| {
            selected.push(Selected { image: image.clone(), tags: Vec::new() });
            selected.len() - 1
        });
        let tags = &mut selected[index].tags;
        tags.extend(tag.filter(|tag| !tags.contains(tag)).cloned());
    };
    for name in names {
        let reference = Reference::parse_untagged(name).ok();
        let tagged = |known: &Reference| match &reference {
            Some(wanted) if wanted.digest().is_some() => false,
            Some(wanted) => known.name() == wanted.name() && wanted.tag().is_none_or(|tag| known.tag() == Some(tag)),
            None => false,
        };
        let found: Vec<_> = state.names.iter().filter(|(known, _)| known.tag().is_some() && tagged(known)).collect();
        for (tag, id) in &found {
            add(state.visible(**id).ok_or_else(|| ImageError::NotFound(name.clone()))?, Some(tag));
        }
        if found.is_empty() {
            add(state.find(name)?, None);
        }
    }
    match selected.is_empty() {
        true => Err(ImageError::Invalid("no image was named".into())),
        false => Ok(selected),
    }
}

fn plan(content: &ContentStore, images: &[Selected], format: &ImageFormat) -> Result<Plan, ImageError> {
    let mut plan = Plan::default();
    let mut listed = Vec::new();
    let mut index = Vec::new();
    let mut repositories: BTreeMap<String, BTreeMap<&str, String>> = BTreeMap::new();
    for Selected { image, tags } in images {
        let record = &image.record;
        let created = image.document.created.parse::<jiff::Timestamp>().ok();
        let created = created.and_then(|at| u64::try_from(at.as_second()).ok()).unwrap_or_default();
        for blob in [&record.id, &record.manifest].into_iter().chain(&record.blobs) {
            content.size(blob).ok_or_else(|| missing(image, blob))?;
            plan.blobs.entry(*blob).or_insert(created);
        }
        let manifest = content.read(&record.manifest)?;
        let media_type = match Document::parse(&manifest)? {
            Document::Manifest(manifest) => manifest.media_type.unwrap_or_else(|| OCI_MANIFEST.to_owned()),
            Document::Index(_) => return Err(ImageError::Malformed(format!("{} is an index", record.manifest))),
        };
        let platform = &image.document.platform;
        let entry = json!({"mediaType": media_type, "digest": record.manifest, "size": manifest.len(), "platform": platform.to_json()});
        let annotations = annotations_at(&format.annotations, AnnotationLevel::ManifestDescriptor, Some(platform));
        index.extend(layout_entries(&entry, &annotations, tags));
        for tag in tags {
            let name = tag.tag().unwrap_or_default();
            if let Some(top) = record.blobs.last() {
                repositories.entry(tag.familiar_name()).or_default().insert(name, top.hex());
            }
        }
        listed.push(ManifestEntry {
            config: layout_path(&record.id),
            repo_tags: (!tags.is_empty()).then(|| tags.iter().map(Reference::familiar).collect()),
            layers: record.blobs.iter().map(layout_path).collect(),
        });
    }
    plan.documents = vec![
        ("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#.to_vec()),
        layout_index(&index),
        ("manifest.json", serde_json::to_vec(&listed).expect("a list of texts is JSON")),
    ];
    if !repositories.is_empty() {
        plan.documents.push(("repositories", json!(repositories).to_string().into_bytes()));
    }
    Ok(plan)
}

/// Blobs are kept as long as their image, so a missing one was lost. Its unpacked layer does not suffice: another tar of
/// the same files has another diffID, and with it the image another id.
pub(super) fn missing(image: &StoredImage, blob: &Digest) -> ImageError {
    ImageError::Storage {
        context: format!(
            "the content store has lost {blob} of image {}: pull or load the image again",
            image.record.id.short()
        ),
        source: io::Error::from(io::ErrorKind::NotFound).into(),
    }
}

/// Documents come first, so that readers of the stream know what follows.
fn write(archive: &mut dyn Write, content: &ContentStore, plan: &Plan) -> io::Result<()> {
    let mut archive = tar::Builder::new(archive);
    let header = |kind: tar::EntryType, size: u64| {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(if kind == tar::EntryType::Directory { 0o755 } else { 0o644 });
        header.set_size(size);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header
    };
    for (path, bytes) in &plan.documents {
        archive.append_data(&mut header(tar::EntryType::Regular, bytes.len() as u64), path, &bytes[..])?;
    }
    for path in ["blobs/", "blobs/sha256/"] {
        archive.append_data(&mut header(tar::EntryType::Directory, 0), path, io::empty())?;
    }
    for (blob, created) in &plan.blobs {
        let file = content.open_blob(blob).map_err(io::Error::other)?;
        let size = file.metadata()?.len();
        let mut header = header(tar::EntryType::Regular, size);
        header.set_mtime(*created);
        archive.append_data(&mut header, layout_path(blob), file)?;
    }
    archive.finish()
}

#[cfg(test)]
mod tests;
