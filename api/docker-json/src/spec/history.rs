//! The build history in an image's configuration (OCI image-spec, config.md, `history`).

use serde::Deserialize;
use skep_backend::engine::ImageDocument;
use skep_proto::model::engine::Image;

use crate::types::image::HistoryItem;

/// The parts of an image's configuration that containers do not inherit.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Document {
    pub variant: String,
    history: Vec<HistoryEntry>,
    pub config: BuildConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BuildConfig {
    pub shell: Option<Vec<String>>,
    pub on_build: Option<Vec<String>>,
    /// An empty list is shown as one.
    pub cmd: serde_json::Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct HistoryEntry {
    created: String,
    created_by: String,
    comment: String,
    empty_layer: bool,
}

/// An unreadable configuration gives an empty document.
pub fn read(document: &ImageDocument) -> Document {
    skep_proto::image_json::read(document.json.as_bytes()).unwrap_or_default()
}

impl Document {
    /// The comment of the last build step.
    pub fn comment(&self) -> String {
        self.history.last().map(|step| step.comment.clone()).unwrap_or_default()
    }

    /// The build steps, newest first, with the size of their layers (moby `daemon/images/image_history.go`).
    pub fn show(&self, image: &Image, layer_sizes: &[u64]) -> Vec<HistoryItem> {
        let mut sizes = layer_sizes.iter().copied();
        let show = |step: &HistoryEntry| HistoryItem {
            comment: step.comment.clone(),
            created: step.created.parse::<jiff::Timestamp>().map_or(0, jiff::Timestamp::as_second),
            created_by: step.created_by.clone(),
            id: "<missing>".into(),
            size: if step.empty_layer { 0 } else { sizes.next().unwrap_or(0) },
            tags: None,
        };
        let mut items: Vec<HistoryItem> = self.history.iter().map(show).collect();
        items.reverse();
        if items.is_empty() {
            // The history is optional.
            items.push(HistoryItem { size: image.size, ..HistoryItem::default() });
        }
        items[0].id.clone_from(&image.id);
        items[0].tags = (!image.tags.is_empty()).then(|| image.tags.clone());
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_its_layer_and_the_newest_the_images_names() {
        let json = r#"{"history": [
            {"created": "1970-01-01T00:00:01Z", "created_by": "ADD x"},
            {"created_by": "ENV A=1", "empty_layer": true, "comment": "set"}, {"created_by": "RUN y"}]}"#;
        let image = Image { id: "sha256:7".into(), tags: vec!["a:1".into()], ..Image::default() };
        let shown = read(&ImageDocument { json: json.into(), layer_sizes: vec![5, 7] }).show(&image, &[5, 7]);
        let lines: Vec<_> = shown.iter().map(|i| (i.id.as_str(), i.created_by.as_str(), i.size, i.created)).collect();
        assert_eq!(lines, [("sha256:7", "RUN y", 7, 0), ("<missing>", "ENV A=1", 0, 0), ("<missing>", "ADD x", 5, 1)]);
        assert_eq!(shown[0].tags.as_deref(), Some(&["a:1".to_owned()][..]));
        let unknown = read(&ImageDocument::default()).show(&Image { size: 9, ..image }, &[]);
        assert_eq!((unknown.len(), unknown[0].size), (1, 9));
    }
}
