//! Results of steps that registries and folders of clients keep: `--cache-to` and `--cache-from`.
//!
//! An image's configuration lists the keys of its layers, by which builds on other machines find them. Whoever may write
//! to the registry or folder decides what a key leads to. So these results serve only builds that name the image, and
//! never get into the node's own cache.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_backend::build::{BuildError, Built};
use skep_engine::images::{Digest, Draft, ImageError, ImageLayer, LayerSource};
use skep_proto::model::Timestamp;

use super::result;
use super::stage::Build;
use super::state::State;
use super::step::Made;

/// The entry of the configuration.
const FIELD: &str = "io.skep.build-cache";
/// Raised when older daemons cannot read the entry. Changed rules for keys need no new version: they find nothing.
const VERSION: u32 = 1;
/// Largest manifest or configuration in a folder, in bytes.
const MAX_DOCUMENT: usize = 4 << 20;

/// What finds a layer, and the time of its step. Empty for the layers of a base image.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LayerKeys {
    pub keys: Vec<String>,
    pub created: Timestamp,
}

#[derive(Debug, Serialize, Deserialize)]
struct Listed {
    version: u32,
    /// For each layer, lowest first.
    layers: Vec<LayerKeys>,
}

/// An image that the client named, with the keys of its layers.
pub struct Source {
    image: Arc<LayerSource>,
    /// The client's folder that has it; `None` for a registry and this node.
    folder: Option<String>,
    layers: Vec<LayerKeys>,
    by_key: HashMap<String, usize>,
}

impl Source {
    fn new(image: LayerSource) -> Result<Self, String> {
        let document: Value = serde_json::from_str(&image.document).map_err(|error| error.to_string())?;
        let listed: Listed = match document.get(FIELD) {
            None => return Err("it was not exported by skep with --cache-to".to_owned()),
            Some(listed) => serde_json::from_value(listed.clone()).map_err(|error| error.to_string())?,
        };
        if listed.version != VERSION || listed.layers.len() != image.layers.len() {
            return Err(format!("its cache has version {}, and this daemon reads {VERSION}", listed.version));
        }
        let keys = listed
            .layers
            .iter()
            .enumerate()
            .flat_map(|(at, layer)| layer.keys.iter().map(move |key| (key.clone(), at)));
        Ok(Self { by_key: keys.collect(), image: Arc::new(image), folder: None, layers: listed.layers })
    }
}

/// The entry that lists the keys of an image's layers.
pub fn entry(layers: &[LayerKeys]) -> (&'static str, Value) {
    (FIELD, json!(Listed { version: VERSION, layers: layers.to_vec() }))
}

impl Build<'_> {
    /// The layer that an image of `--cache-from` has for one of the keys.
    pub(super) async fn imported(&self, state: &State, keys: &[String]) -> Option<Made> {
        for source in self.sources.get_or_init(|| self.open_sources()).await {
            let Some(at) = keys.iter().find_map(|key| source.by_key.get(key).copied()) else { continue };
            let layer = &source.image.layers[at];
            let known = &source.layers[at];
            match self.fetch_layer(state, source, layer).await {
                Ok(()) => return Some(Made::imported(layer.clone(), known.clone())),
                // The step runs then.
                Err(error) => tracing::warn!(layer = %layer.diff_id, %error, "cannot fetch the result of a step"),
            }
        }
        None
    }

    async fn fetch_layer(&self, state: &State, source: &Source, layer: &ImageLayer) -> Result<(), ImageError> {
        let images = self.builder.images();
        let Some(folder) = &source.folder else {
            return images.fetch_single(&state.hold, &source.image, layer).await;
        };
        if images.hold_layers(&state.hold, std::slice::from_ref(layer)) {
            return Ok(());
        }
        let content = self.request.client.read_blob(folder, &layer.blob.to_string()).await;
        let content = content.map_err(|error| ImageError::Registry(error.text))?;
        images.receive_layer(&state.hold, layer, content).await
    }

    /// Reads what the client named. What cannot be used is a warning: the build succeeds without it.
    async fn open_sources(&self) -> Vec<Source> {
        let mut sources = Vec::new();
        for name in &self.request.cache_from {
            let step = self.reporter.step(format!("importing cache manifest from {name}"), Vec::new());
            match self.open_source(name).await {
                Ok(source) => sources.push(source),
                Err(_) if self.is_named_cache(name).await => {}
                Err(reason) => self.reporter.notice(step.id, &format!("cache-from {name} is not used: {reason}")),
            }
            step.done(false);
        }
        sources
    }

    async fn open_source(&self, name: &str) -> Result<Source, String> {
        if let Some(folder) = name.strip_prefix("type=local,src=") {
            let (folder, digest) = folder.rsplit_once(",digest=").ok_or("its folder has no index.json")?;
            return self.open_folder(folder, digest).await;
        }
        let is_insecure = name.split(',').any(|part| part == "registry.insecure=true");
        // `type=registry,ref=NAME`, or the name alone.
        let name = match name.split(',').find_map(|part| part.strip_prefix("ref=")) {
            Some(name) => name,
            None if name.starts_with("type=") => {
                return Err("only images in registries and folders are read".to_owned());
            }
            None => name,
        };
        let images = self.builder.images();
        let here = images.layer_source_here(name).await.map_err(|error| skep_proto::chain(&error))?;
        if let Some((image, is_only_here)) = here {
            match Source::new(image) {
                Err(reason) if is_only_here => return Err(reason),
                Ok(source) => return Ok(source),
                // Its registry may have another image by now.
                Err(_) => {}
            }
        }
        let auth = self.credentials(name).await.map_err(|error| error.text)?;
        let platform = self.platform("").map_err(|error| error.text)?;
        let image = images.layer_source(name, &platform, auth.as_ref(), is_insecure).await;
        Source::new(image.map_err(|error| skep_proto::chain(&error))?)
    }
}

impl Build<'_> {
    /// An image in a folder of the client.
    async fn open_folder(&self, folder: &str, digest: &str) -> Result<Source, String> {
        let manifest = self.read_document(folder, digest).await?;
        let config = LayerSource::config_of(&manifest).map_err(|error| error.to_string())?;
        let config = self.read_document(folder, &config.to_string()).await?;
        let image = LayerSource::without_registry(&manifest, config).map_err(|error| error.to_string())?;
        Ok(Source { folder: Some(folder.to_owned()), ..Source::new(image)? })
    }

    async fn read_document(&self, folder: &str, digest: &str) -> Result<Vec<u8>, String> {
        let mut content = self.request.client.read_blob(folder, digest).await.map_err(|error| error.text)?;
        let mut bytes = Vec::new();
        while let Some(part) = content.next().await {
            bytes.extend_from_slice(&part.map_err(|error| error.to_string())?);
            if bytes.len() > MAX_DOCUMENT {
                return Err(format!("{digest} is larger than {MAX_DOCUMENT} bytes"));
            }
        }
        match Digest::of(&bytes).to_string() == digest {
            true => Ok(bytes),
            false => Err(format!("{digest} has other content")),
        }
    }
}

/// The results of the builds' steps as an image that only builds can use. With `is_max` also those of stages that the
/// results do not consist of. One image serves all platforms, because keys include the platform.
pub fn image(built: &[Built], is_max: bool) -> Result<Built, BuildError> {
    let states = built.iter().map(result::state_of).collect::<Result<Vec<_>, _>>()?;
    let first = states.first().ok_or_else(|| super::errors::invalid("no result to export"))?;
    let mut stages: Vec<_> = states.iter().collect();
    if is_max {
        stages.extend(states.iter().flat_map(|state| &state.stages));
    }
    let mut draft = Draft::scratch(first.draft.platform.clone());
    let mut known = BTreeSet::new();
    let mut keys = Vec::new();
    for stage in stages {
        for (layer, found_by) in stage.draft.layers.iter().zip(&stage.keys) {
            if !found_by.keys.is_empty() && known.insert(found_by.keys.clone()) {
                draft.layers.push(layer.clone());
                keys.push(found_by.clone());
            }
        }
    }
    draft.cache = Some(entry(&keys));
    // `stages` keeps the layers of all of them.
    let mut state = State::clone(first);
    state.draft = draft;
    state.stages = states;
    Ok(result::built(state))
}
