//! `metadata` of an object (apimachinery `meta/v1`, `ObjectMeta`).

use std::collections::BTreeMap;

use super::unread_keys::UnreadKeys;
use crate::decode::{entries, text, text_map};
use crate::problem::{Problems, SourceLocation};
use crate::yaml::Node;

/// The default namespace.
pub const DEFAULT: &str = "default";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Meta {
    /// Empty only after a problem.
    pub name: String,
    pub namespace: String,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub location: SourceLocation,
}

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "metadata",
    known: &["name", "namespace", "labels", "annotations"],
    refused: &[("generateName", "give the object a name: a second apply must find it again")],
    ignored: &[
        ("finalizers", "skep has no finalizers"),
        ("ownerReferences", "objects of a stack are removed with the stack"),
    ],
};

/// Keys that the API server writes.
const OF_SERVER: [&str; 8] = [
    "creationTimestamp",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
    "deletionGracePeriodSeconds",
];

/// Reads `metadata`. Pod templates need no name.
pub fn read(node: Option<&Node>, location: SourceLocation, needs_name: bool, problems: &mut Problems) -> Meta {
    let mut meta = Meta { namespace: DEFAULT.to_owned(), location, ..Meta::default() };
    for field in node.map(|node| entries(node, "metadata", problems)).unwrap_or_default() {
        let value = &field.value;
        match field.key.as_str() {
            "name" => {
                meta.name = text(value, "name", problems);
                meta.location = value.location;
                if !is_name(&meta.name) {
                    problems.add(
                        value.location,
                        format!(
                            "{:?} is not a valid name of an object: use lower-case letters, digits, - and .",
                            meta.name
                        ),
                    );
                }
            }
            "namespace" if !value.is_null() => {
                meta.namespace = text(value, "namespace", problems);
                if !is_name(&meta.namespace) || meta.namespace.contains('.') {
                    problems.add(value.location, format!("{:?} is not a valid name of a namespace", meta.namespace));
                }
            }
            "labels" => meta.labels = text_map(value, "labels", problems),
            "annotations" => meta.annotations = text_map(value, "annotations", problems),
            key if OF_SERVER.contains(&key) => {}
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    if needs_name && meta.name.is_empty() && !problems.has_any_in(location.file) {
        problems.add(location, "the object has no name: add metadata.name");
    }
    meta
}

/// Whether the name is a DNS subdomain (RFC 1123), as Kubernetes requires.
pub fn is_name(name: &str) -> bool {
    let edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    !name.is_empty()
        && name.len() <= 253
        && name.starts_with(edge)
        && name.ends_with(edge)
        && name.chars().all(|c| edge(c) || c == '-' || c == '.')
}
