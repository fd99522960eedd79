//! Images as manifests name them. Services are pinned to digests, of which the manifests know nothing.

use skep_proto::reference::full_image;
use skep_proto::reference::{Parts, without_digest};

/// Whether skep only added the digest to the image that a manifest names.
pub fn is_pinned_from(image: &str, manifest: &str) -> bool {
    let name = image.split_once('@').map(|(name, _)| name);
    name.is_some_and(|name| !manifest.contains('@') && full_image(name) == full_image(manifest))
}

/// Name and id of a container's image, as its status has them: `web:1` and `web@sha256:…`.
pub fn name_and_id(image: &str) -> (&str, String) {
    match Parts::of(image) {
        Parts { digest: None, .. } => (image, String::new()),
        Parts { tag: None, .. } => (image, image.to_owned()),
        Parts { name, digest: Some(digest), .. } => (without_digest(image), format!("{name}@{digest}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_no_change_of_the_manifest() {
        assert!(is_pinned_from("web:latest@sha256:1", "web"));
        assert!(is_pinned_from("web:1@sha256:1", "docker.io/library/web:1"));
        assert!(!is_pinned_from("web:2@sha256:1", "web:1") && !is_pinned_from("web:1", "web:1"));
        assert!(!is_pinned_from("web:1@sha256:1", "web:1@sha256:2"));
    }

    #[test]
    fn the_id_has_no_tag() {
        assert_eq!(name_and_id("host:5000/web:1@sha256:1"), ("host:5000/web:1", "host:5000/web@sha256:1".into()));
        assert_eq!(name_and_id("host:5000/web@sha256:1").1, "host:5000/web@sha256:1");
        assert_eq!(name_and_id("web:1"), ("web:1", String::new()));
    }
}
