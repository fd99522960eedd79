//! `--cache-from` of the classic builder, which replaces the node's cache where BuildKit's adds to it: a step is only
//! reused if one of the named images has it.

use std::collections::BTreeSet;

use serde_json::Value;
use skep_engine::images::{Digest, ImageLayer};

use super::stage::Build;

/// The steps of the named images that this node has.
#[derive(Default)]
pub struct NamedSteps {
    layers: BTreeSet<Digest>,
    instructions: BTreeSet<String>,
}

impl Build<'_> {
    pub(super) async fn may_reuse_layer(&self, layer: &ImageLayer) -> bool {
        self.named_steps().await.is_none_or(|named| named.layers.contains(&layer.diff_id))
    }

    /// For an instruction that makes no layer.
    pub(super) async fn may_reuse_instruction(&self, text: &str) -> bool {
        self.named_steps().await.is_none_or(|named| named.instructions.contains(text))
    }

    /// Whether the steps of this image of `--cache-from` are reused, though it has no exported cache.
    pub(super) async fn is_named_cache(&self, name: &str) -> bool {
        self.request.client.is_classic() && matches!(self.builder.images().layer_source_here(name).await, Ok(Some(_)))
    }

    /// `None` if all of the node's cache may be used.
    async fn named_steps(&self) -> Option<&NamedSteps> {
        if !self.request.client.is_classic() || self.request.cache_from.is_empty() {
            return None;
        }
        Some(self.reusable.get_or_init(|| self.read_named_steps()).await)
    }

    async fn read_named_steps(&self) -> NamedSteps {
        let mut named = NamedSteps::default();
        for name in &self.request.cache_from {
            // Like dockerd, skip what the node lacks. `open_sources` looks for it in its registry, and says why not.
            let Ok(Some((image, _))) = self.builder.images().layer_source_here(name).await else { continue };
            named.layers.extend(image.layers.iter().map(|layer| layer.diff_id));
            let document: Value = serde_json::from_str(&image.document).unwrap_or_default();
            let history = document["history"].as_array().into_iter().flatten();
            named.instructions.extend(history.filter_map(|entry| entry["created_by"].as_str().map(str::to_owned)));
        }
        named
    }
}
