//! Removes values that Kubernetes takes for absent: Go decodes null and zero values alike, and charts write many of them.

use std::rc::Rc;

use crate::yaml::{Entry, Node, Value};

/// Mappings with keys of the user, in which an empty value is a value.
const FREE: [&str; 8] =
    ["labels", "annotations", "data", "stringData", "binaryData", "selector", "matchLabels", "nodeSelector"];
/// Values that mean the same as none. Other numbers are pointers in Go, or 0 is their default anyway.
const DEFAULTS: [(&str, &str); 10] = [
    ("nodePort", "0"),
    ("hostPort", "0"),
    ("targetPort", "0"),
    ("healthCheckNodePort", "0"),
    ("periodSeconds", "0"),
    ("timeoutSeconds", "0"),
    ("successThreshold", "0"),
    ("failureThreshold", "0"),
    ("start", "0"),
    ("hostUsers", "true"),
];

/// The tree without keys that ask for nothing. Empty mappings stay: `emptyDir: {}` is a volume.
pub fn removed(node: &Rc<Node>) -> Rc<Node> {
    let value = match &node.value {
        Value::Scalar { .. } => return node.clone(),
        Value::Sequence(items) => Value::Sequence(items.iter().map(removed).collect()),
        Value::Mapping(entries) => {
            let below = |entry: &Entry| match FREE.contains(&entry.key.as_str()) {
                true => entry.clone(),
                false => Entry { value: removed(&entry.value), ..entry.clone() },
            };
            Value::Mapping(entries.iter().filter(|entry| !is_absent(entry)).map(below).collect())
        }
    };
    Rc::new(Node::new(node.location, value, node.tag))
}

fn is_absent(Entry { key, value, .. }: &Entry) -> bool {
    match &value.value {
        Value::Scalar { text, .. } => value.is_null() || text.is_empty() || DEFAULTS.contains(&(key, text)),
        Value::Sequence(items) => items.is_empty(),
        Value::Mapping(_) => key == "os" && value.get("name").and_then(|name| name.as_text()) == Some("linux"),
    }
}
