//! Archives of `docker save` from before Docker 1.10 (moby `image/tarexport/load.go`, `legacyLoad`): `repositories`, and
//! for each layer a folder with `json` and `layer.tar`.

use std::collections::{BTreeMap, HashMap};

use serde_json::{Map, Value, json};
use skep_proto::digest::Digest;

use super::Images;
use super::document::{Descriptor, OCI_LAYER};
use super::error::ImageError;
use super::install::{PendingImage, WrittenManifest};
use super::lease::Lease;
use super::load::{ArchiveImage, Files, tagged};
use super::platform::Platform;

/// Limit on the parents of an image, which also ends a circle of them.
const MAX_DEPTH: usize = 500;
/// Limit on the images that an archive names.
const MAX_IMAGES: usize = 1_000;

fn malformed(text: impl std::fmt::Display) -> ImageError {
    ImageError::Malformed(format!("invalid archive: {text}"))
}

impl Images {
    /// The images that `repositories` names.
    pub(super) fn legacy_images(
        &self,
        files: &mut Files,
        repositories: &[u8],
        lease: &Lease,
    ) -> Result<Vec<ArchiveImage>, ImageError> {
        let repositories: BTreeMap<String, BTreeMap<String, String>> =
            serde_json::from_slice(repositories).map_err(malformed)?;
        let mut names = BTreeMap::<&str, Vec<_>>::new();
        for (repository, tags) in &repositories {
            for (tag, top) in tags {
                names.entry(top).or_default().push(tagged(&format!("{repository}:{tag}"))?);
            }
        }
        if names.len() > MAX_IMAGES {
            return Err(malformed(format_args!("it has more than {MAX_IMAGES} images")));
        }
        let mut steps = HashMap::new();
        let image =
            |(top, names)| Ok(ArchiveImage { pending: self.legacy_image(files, top, &mut steps, lease)?, names });
        names.into_iter().map(image).collect()
    }

    /// `steps` has the folders that were read for other images.
    fn legacy_image(
        &self,
        files: &mut Files,
        top: &str,
        steps: &mut HashMap<String, LegacyLayer>,
        lease: &Lease,
    ) -> Result<PendingImage, ImageError> {
        let mut chain = Vec::new();
        let mut id = top.to_owned();
        while !id.is_empty() {
            if chain.len() == MAX_DEPTH {
                return Err(malformed(format_args!("{top:?} has more than {MAX_DEPTH} parents")));
            }
            if !steps.contains_key(&id) {
                steps.insert(id.clone(), self.legacy_step(files, &id, lease)?);
            }
            let parent = steps[&id].parent.clone();
            chain.insert(0, std::mem::replace(&mut id, parent));
        }
        let chain: Vec<&LegacyLayer> = chain.iter().map(|id| &steps[id]).collect();
        let layers: Vec<Descriptor> = chain.iter().filter_map(|step| step.layer.clone()).collect();
        let blobs: Vec<Digest> = layers.iter().map(|layer| layer.digest).collect();
        let mut document = self.legacy_json(files, top)?;
        document.retain(|key, _| ["architecture", "author", "config", "created", "os"].contains(&key.as_str()));
        document.entry("os").or_insert("linux".into());
        document.entry("architecture").or_insert(Platform::host().architecture.into());
        document.insert("rootfs".into(), json!({"type": "layers", "diff_ids": blobs}));
        document.insert("history".into(), chain.iter().map(|step| step.history.clone()).collect());
        let document = Value::Object(document).to_string();
        let WrittenManifest { id, manifest } = self.write_manifest(lease, document.as_bytes(), layers)?;
        Ok(PendingImage { id, manifest, index: None, blobs, document })
    }

    fn legacy_step(&self, files: &mut Files, id: &str, lease: &Lease) -> Result<LegacyLayer, ImageError> {
        let old = Value::Object(self.legacy_json(files, id)?);
        let path = format!("{id}/layer.tar");
        let (digest, size) =
            self.store(files, &path, lease)?.ok_or_else(|| malformed(format_args!("{path:?} is missing")))?;
        let words = old["container_config"]["Cmd"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let command: String = words.collect::<Vec<_>>().join(" ").chars().take(4096).collect();
        let created: String = old["created"].as_str().unwrap_or_default().chars().take(64).collect();
        Ok(LegacyLayer {
            parent: old["parent"].as_str().unwrap_or_default().to_owned(),
            // These layers are never compressed.
            layer: (size > 0).then(|| Descriptor::new(OCI_LAYER, digest, size)),
            history: json!({"created": created, "created_by": command, "empty_layer": size == 0}),
        })
    }

    fn legacy_json(&self, files: &Files, id: &str) -> Result<Map<String, Value>, ImageError> {
        let path = format!("{id}/json");
        let text = self.read_file(files, &path)?.ok_or_else(|| malformed(format_args!("{path:?} is missing")))?;
        serde_json::from_slice(&text).map_err(|error| malformed(format_args!("{path:?}: {error}")))
    }
}

struct LegacyLayer {
    /// Empty for none.
    parent: String,
    layer: Option<Descriptor>,
    history: Value,
}

#[cfg(test)]
mod tests {
    use crate::images::fixture::{Archive, tar_of, upload, world};

    fn archive(lowest: &str) -> Vec<u8> {
        let mut archive = Archive::new();
        archive.file("a/json", lowest.as_bytes());
        archive.file("a/layer.tar", &[0; 512]);
        archive.file("b/json", br#"{"parent":"a"}"#);
        archive.file("b/layer.tar", b"");
        archive.file("c/json", br#"{"parent":"b","created":"2015-03-04T21:38:56Z","config":{"Cmd":["run"]}}"#);
        archive.file("c/layer.tar", &tar_of(&[("f", "text")]));
        archive.file("repositories", br#"{"old/app":{"1":"c"}}"#);
        archive.finish()
    }

    #[tokio::test]
    async fn folders_with_parents_become_one_image() {
        let world = world().await;
        assert_eq!(world.images.load(upload(archive("{}"))).await.unwrap(), ["Loaded image: old/app:1"]);
        let image = world.images.get("old/app:1").unwrap();
        assert_eq!((image.layers.len(), image.size, image.config.command), (2, 4, vec!["run".to_owned()]));
        let circle = world.images.load(upload(archive(r#"{"parent":"c"}"#))).await.unwrap_err();
        assert_eq!(circle.to_string(), "invalid archive: \"c\" has more than 500 parents");
    }
}
