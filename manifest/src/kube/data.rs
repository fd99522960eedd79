//! `v1` ConfigMap and Secret.

use std::collections::BTreeMap;
use std::rc::Rc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use skep_proto::model::FileKind;

use super::meta::Meta;
use super::unread_keys::UnreadKeys;
use crate::decode::{entries, text};
use crate::problem::{Problems, SourceLocation};
use crate::stack::Content;
use crate::yaml::Node;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Data {
    pub kind: FileKind,
    pub meta: Meta,
    /// The type of a Secret.
    pub of_type: String,
    /// By key, with locations.
    pub values: BTreeMap<String, (Rc<Content>, SourceLocation)>,
    /// Names of configs and secrets in the cluster by key, where they differ from the default. They must exist for keys
    /// without a value.
    pub names: BTreeMap<String, String>,
}

/// Reads all keys except `metadata`.
pub fn read(kind: FileKind, node: &Node, meta: Meta, problems: &mut Problems) -> Data {
    let what = if kind == FileKind::Secret { "a Secret" } else { "a ConfigMap" };
    let unread_keys = UnreadKeys {
        what,
        known: &["data", "stringData", "binaryData", "type", "immutable", "metadata", "kind", "apiVersion"],
        refused: &[],
        ignored: &[],
    };
    let names = meta.files(problems);
    let mut data = Data { kind, meta, of_type: String::new(), values: BTreeMap::new(), names };
    let mut plain = BTreeMap::new();
    for field in entries(node, what, problems) {
        let is_secret = kind == FileKind::Secret;
        match field.key.as_str() {
            "data" => add(&field.value, is_secret, &mut data.values, problems),
            "binaryData" if !is_secret => add(&field.value, true, &mut data.values, problems),
            // Overrides `data`.
            "stringData" if is_secret => add(&field.value, false, &mut plain, problems),
            "type" if is_secret => data.of_type = text(&field.value, "type", problems),
            // Configs and secrets in the cluster are always immutable: changed content creates another one.
            "immutable" | "metadata" | "kind" | "apiVersion" => {}
            _ => unread_keys.report(field, problems),
        }
    }
    data.values.extend(plain);
    data
}

fn add(
    node: &Node,
    encoded: bool,
    values: &mut BTreeMap<String, (Rc<Content>, SourceLocation)>,
    problems: &mut Problems,
) {
    for entry in entries(node, "data", problems) {
        let key = &entry.key;
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if key.is_empty() || key.len() > 253 || !key.chars().all(allowed) || matches!(key.as_str(), "." | "..") {
            problems
                .add(entry.location, format!("{key:?} is not a valid key of data: use letters, digits, -, _ and ."));
            continue;
        }
        let written = if entry.value.is_null() { String::new() } else { text(&entry.value, key, problems) };
        let content = if encoded {
            let compact: String = written.chars().filter(|c| !c.is_whitespace()).collect();
            match BASE64_STANDARD.decode(compact) {
                Ok(content) => content,
                Err(_) => {
                    let hint = "it is written in base64 here; stringData takes text";
                    problems.add(entry.value.location, format!("the value of {key} cannot be decoded: {hint}"));
                    continue;
                }
            }
        } else {
            written.into_bytes()
        };
        values.insert(key.clone(), (Rc::new(Content(content)), entry.value.location));
    }
}
