//! The parts of a reference that may be invalid.

use super::{DEFAULT_REGISTRY, DEFAULT_TAG, OFFICIAL_NAMESPACE, is_tag};

/// The default registry's name in the configuration of old clients.
const LEGACY_REGISTRY: &str = "index.docker.io";

/// `NAME[:TAG][@DIGEST]`, as written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parts<'a> {
    pub name: &'a str,
    pub tag: Option<&'a str>,
    pub digest: Option<&'a str>,
}

impl<'a> Parts<'a> {
    pub fn of(text: &'a str) -> Self {
        let (rest, digest) = text.split_once('@').map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        // A colon after the last slash starts the tag; an earlier one starts the registry's port.
        let last = rest.rfind('/').map_or(0, |slash| slash + 1);
        match rest[last..].find(':') {
            Some(colon) => Self { name: &rest[..last + colon], tag: Some(&rest[last + colon + 1..]), digest },
            None => Self { name: rest, tag: None, digest },
        }
    }
}

/// Splits off the registry; the default one if the text names none.
pub fn split_registry(text: &str) -> (&str, &str) {
    match text.split_once('/') {
        Some((LEGACY_REGISTRY, rest)) => (DEFAULT_REGISTRY, rest),
        Some((first, rest)) if is_host(first) => (first, rest),
        _ => (DEFAULT_REGISTRY, text),
    }
}

/// Whether the first component of a name cannot be a namespace.
fn is_host(first: &str) -> bool {
    first == "localhost" || first.contains(|c: char| matches!(c, '.' | ':' | 'A'..='Z'))
}

/// The registry in a client's server address, like `https://index.docker.io/v1/` or `127.0.0.1:5000`.
pub fn server_host(address: &str) -> &str {
    let bare = address.trim_start_matches("https://").trim_start_matches("http://");
    match bare.split('/').next().unwrap_or_default() {
        LEGACY_REGISTRY => DEFAULT_REGISTRY,
        host => host,
    }
}

pub fn without_digest(text: &str) -> &str {
    text.split('@').next().unwrap_or_default()
}

/// Cuts the digest to twelve digits, enough to distinguish two builds of one name.
pub fn with_short_digest(text: &str) -> &str {
    text.find("@sha256:").and_then(|at| text.get(..at + "@sha256:".len() + 12)).unwrap_or(text)
}

/// Adds the tag to an image reference and removes Docker's default registry and path (distribution's
/// `reference.ParseNormalizedNamed`).
pub fn full_image(image: &str) -> String {
    with_default_tag(familiar(image))
}

/// Adds `:latest` to a reference that has neither tag nor digest.
pub fn with_default_tag(text: &str) -> String {
    match Parts::of(text) {
        Parts { tag: None, digest: None, .. } => format!("{text}:{DEFAULT_TAG}"),
        _ => text.to_owned(),
    }
}

/// Removes the default registry and its default namespace.
pub fn familiar(text: &str) -> &str {
    let path = text.trim_prefix("docker.io/");
    path.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(path)
}

/// Adds the default registry and its default namespace.
pub fn qualified(text: &str) -> String {
    match split_registry(text) {
        (DEFAULT_REGISTRY, path) if !path.contains('/') => format!("{DEFAULT_REGISTRY}/{OFFICIAL_NAMESPACE}/{path}"),
        (registry, path) => format!("{registry}/{path}"),
    }
}

/// Whether a spec may name this image. Stored specs must stay valid, so this accepts more than [`super::Reference`]: any
/// digest algorithm, and any run of separators.
pub fn is_plausible(text: &str) -> bool {
    let Parts { name, tag, digest } = Parts::of(text);
    let (registry, path) = split_registry(name);
    let is_digest = |digest: &str| {
        digest.split_once(':').is_some_and(|(algorithm, hex)| {
            !algorithm.is_empty() && hex.len() >= 32 && hex.bytes().all(|b| b.is_ascii_hexdigit())
        })
    };
    let is_word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_component = |part: &str| {
        part.starts_with(is_word) && part.ends_with(is_word) && part.chars().all(|c| is_word(c) || "._-".contains(c))
    };
    registry.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]".contains(c))
        && path.split('/').all(is_component)
        && tag.is_none_or(is_tag)
        && digest.is_none_or(is_digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_no_tag() {
        assert_eq!(Parts::of("r:5000/a"), Parts { name: "r:5000/a", tag: None, digest: None });
        assert_eq!(Parts::of("r:5000/a:1@x:0"), Parts { name: "r:5000/a", tag: Some("1"), digest: Some("x:0") });
        assert_eq!(["r:5000/a", "a@sha256:00"].map(with_default_tag), ["r:5000/a:latest", "a@sha256:00"]);
    }

    /// As distribution/reference, `splitDockerDomain`.
    #[test]
    fn the_registry_is_the_first_component_if_that_cannot_be_a_namespace() {
        for (text, full) in [
            ("nginx:1", "docker.io/library/nginx:1"),
            ("team/app", "docker.io/team/app"),
            ("index.docker.io/nginx", "docker.io/library/nginx"),
            ("localhost/app", "localhost/app"),
            ("r:5000/app", "r:5000/app"),
            ("Foo/bar", "Foo/bar"),
        ] {
            assert_eq!(qualified(text), full);
        }
        assert_eq!(["https://index.docker.io/v1/", "http://r:5000/v2/"].map(server_host), ["docker.io", "r:5000"]);
    }
}
