//! Which images were made from another one, for the filter `ancestor` of containers.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use skep_backend::Engine;
use skep_proto::model::engine::Container;

/// What an image passes on to those that are made from it (OCI image-spec, `config.md`).
#[derive(Default, Deserialize)]
#[serde(default)]
struct Lineage {
    history: Option<Vec<Value>>,
    rootfs: RootFs,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RootFs {
    diff_ids: Option<Vec<String>>,
}

impl Lineage {
    async fn of(engine: &Arc<dyn Engine>, image: &str) -> Option<Self> {
        skep_proto::image_json::read(engine.image_document(image).await.ok()?.json.as_bytes()).ok()
    }

    /// Whether this image has all layers and steps of `ancestor`, and more. Steps that add no layer are only in the
    /// history.
    fn descends_from(&self, ancestor: &Self) -> bool {
        fn all<T>(list: &Option<Vec<T>>) -> &[T] {
            list.as_deref().unwrap_or_default()
        }
        let layers = all(&self.rootfs.diff_ids);
        let steps = all(&self.history);
        let earlier_layers = all(&ancestor.rootfs.diff_ids);
        let earlier_steps = all(&ancestor.history);
        let is_longer = layers.len() > earlier_layers.len() || steps.len() > earlier_steps.len();
        let is_same = |(own, earlier): (&Value, &Value)| own.get("created_by") == earlier.get("created_by");
        let has_steps = steps.len() >= earlier_steps.len() && steps.iter().zip(earlier_steps).all(is_same);
        is_longer && has_steps && layers.starts_with(earlier_layers)
    }
}

/// Ids of the containers' images that are among `ancestors` or were made from one; `None` without ancestors.
pub(super) async fn descendants(
    engine: &Arc<dyn Engine>,
    ancestors: &BTreeSet<String>,
    containers: &[Container],
) -> Option<BTreeSet<String>> {
    if ancestors.is_empty() {
        return None;
    }
    // An image may have lost the name that a container was created with.
    let by_name = containers.iter().filter(|container| ancestors.contains(&container.config.spec.image));
    let mut found: BTreeSet<String> = by_name.map(|container| container.image_id.clone()).collect();
    let mut lineages = Vec::new();
    for name in ancestors {
        found.extend(engine.image(name).await.ok().map(|image| image.id));
        lineages.extend(Lineage::of(engine, name).await);
    }
    for image in containers.iter().map(|container| &container.image_id).collect::<BTreeSet<_>>() {
        let own = Lineage::of(engine, image).await;
        if own.is_some_and(|own| lineages.iter().any(|ancestor| own.descends_from(ancestor))) {
            found.insert(image.clone());
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn image(layers: &[&str], steps: &[&str]) -> Lineage {
        let history: Vec<Value> = steps.iter().map(|step| json!({"created_by": step})).collect();
        serde_json::from_value(json!({"rootfs": {"diff_ids": layers}, "history": history})).unwrap()
    }

    #[test]
    fn images_with_the_same_layers_are_told_apart_by_their_steps() {
        let base = image(&["a"], &["ADD"]);
        let child = image(&["a"], &["ADD", "LABEL x"]);
        let sibling = image(&["a"], &["ADD", "LABEL y"]);
        let grandchild = image(&["a", "b"], &["ADD", "LABEL x", "RUN"]);
        assert!(child.descends_from(&base) && grandchild.descends_from(&base) && grandchild.descends_from(&child));
        assert!(!base.descends_from(&child) && !sibling.descends_from(&child) && !grandchild.descends_from(&sibling));
        assert!(!image(&["c"], &["ADD", "LABEL x"]).descends_from(&base));
    }
}
