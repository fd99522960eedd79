//! Which layers images share. Each layer is stored once.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::engine::Image;

use crate::{Engine, EngineError};

/// The layers by diffID.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Layers(BTreeMap<String, Layer>);

#[derive(Debug, PartialEq, Eq)]
struct Layer {
    /// In bytes.
    size: u64,
    /// The number of images that have it.
    images: usize,
}

impl Layers {
    /// The layers of all images of a node.
    ///
    /// # Errors
    /// Those of [`Engine::images`].
    pub async fn read(engine: &dyn Engine) -> Result<Self, EngineError> {
        let mut layers = Self::default();
        for image in engine.images().await? {
            // An image that was removed in the meantime has none.
            let sizes = engine.image_document(&image.id).await.map(|document| document.layer_sizes).unwrap_or_default();
            layers.add(&image, &sizes);
        }
        Ok(layers)
    }

    fn add(&mut self, image: &Image, sizes: &[u64]) {
        let own: BTreeSet<_> = image.layers.iter().zip(sizes).collect();
        for (layer, size) in own {
            self.0.entry(layer.clone()).or_insert(Layer { size: *size, images: 0 }).images += 1;
        }
    }

    /// Bytes on disk.
    pub fn total(&self) -> u64 {
        self.0.values().map(|layer| layer.size).sum()
    }

    /// Bytes of an image that other images have, too.
    pub fn shared_size(&self, image: &Image) -> i64 {
        let layers = image.layers.iter().filter_map(|layer| self.0.get(layer));
        let shared: u64 = layers.filter(|layer| layer.images > 1).map(|layer| layer.size).sum();
        i64::try_from(shared).unwrap_or(i64::MAX)
    }

    /// Bytes of the layers that are not in `after`.
    pub fn freed(&self, after: &Self) -> u64 {
        self.0.iter().filter(|(id, _)| !after.0.contains_key(*id)).map(|(_, layer)| layer.size).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(layers: &[&str]) -> Image {
        Image { layers: layers.iter().map(|&layer| layer.into()).collect(), ..Image::default() }
    }

    #[test]
    fn a_shared_layer_counts_once_in_the_total_and_for_each_image_that_shares_it() {
        let one = image(&["base", "a"]);
        let two = image(&["base", "b"]);
        let alone = image(&["c", "c"]);
        let mut before = Layers::default();
        let mut after = Layers::default();
        before.add(&one, &[100, 1]);
        before.add(&two, &[100, 2]);
        before.add(&alone, &[4, 4]);
        after.add(&two, &[100, 2]);
        assert_eq!(before.total(), 107);
        assert_eq!([&one, &two, &alone].map(|image| before.shared_size(image)), [100, 100, 0]);
        assert_eq!(before.freed(&after), 5);
    }
}
