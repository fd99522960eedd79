//! Volumes with data: ConfigMaps, Secrets and fields of the pod, as files.

use std::collections::BTreeSet;
use std::rc::Rc;

use skep_proto::model::FileKind;

use super::{Context, env};
use crate::decode::{boolean, entries, items, text, unknown_key};
use crate::problem::{Problems, SourceLocation};
use crate::stack::Content;
use crate::yaml::Node;

/// Default permission bits.
pub const MODE: u32 = 0o644;

/// A file in a volume with data.
#[derive(Debug, Clone)]
pub struct File {
    /// Path in the volume.
    pub path: String,
    pub mode: u32,
    pub kind: FileKind,
    /// The name of the object that it comes from.
    pub object: String,
    pub key: String,
    /// The `fieldPath` that it shows; empty for other content.
    pub field: String,
    /// Name in the cluster, if the object gives one.
    pub name: Option<String>,
    /// `None` for an object that must exist.
    pub content: Option<Rc<Content>>,
    /// The content has placeholders.
    pub is_template: bool,
    pub location: SourceLocation,
}

/// Reads `configMap` and `secret`: all keys, or those in `items`.
pub fn of_data(kind: FileKind, node: &Node, context: &Context<'_>, problems: &mut Problems) -> Vec<File> {
    let mut name = String::new();
    let mut optional = false;
    let mut default = MODE;
    let mut chosen = None;
    for field in entries(node, "a volume of data", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "name" | "secretName" => name = text(value, "name", problems),
            "optional" => optional = boolean(value, "optional", problems),
            "defaultMode" => default = mode(value, problems),
            "items" => chosen = Some(value.clone()),
            _ => unknown_key(
                field,
                "a volume of data",
                &["name", "secretName", "items", "defaultMode", "optional"],
                problems,
            ),
        }
    }
    if !context.spend(0, node.location, problems) {
        return Vec::new();
    }
    let Some(data) = context.objects.data(kind, &context.owner.namespace, &name) else {
        if !optional {
            problems.add_missing(node.location, env::missing(kind, &name, context));
        }
        return Vec::new();
    };
    let file = |path: &str, key: &str, mode: u32, location: SourceLocation| {
        let content = data.values.get(key).map(|(content, _)| content.clone());
        let named = data.names.get(key).cloned();
        let is_known = content.is_some() || named.is_some();
        is_known.then(|| File {
            field: String::new(),
            path: path.to_owned(),
            mode,
            kind,
            object: name.clone(),
            key: key.to_owned(),
            name: named,
            content,
            is_template: false,
            location,
        })
    };
    let Some(chosen) = chosen else {
        if !context.spend(data.values.keys().chain(data.names.keys()).map(String::len).sum(), node.location, problems) {
            return Vec::new();
        }
        let keys: BTreeSet<&String> = data.values.keys().chain(data.names.keys()).collect();
        return keys.into_iter().filter_map(|key| file(key, key, default, node.location)).collect();
    };
    let mut files = Vec::new();
    for item in items(&chosen, "items", problems) {
        let KeyToPath { key, path, mode } = key_to_path(item, default, problems);
        match file(&path, &key, mode, item.location) {
            Some(file) => files.push(file),
            None if optional => {}
            None => problems.add_missing(item.location, format!("{name} has no key {key:?}")),
        }
    }
    files
}

pub struct KeyToPath {
    pub key: String,
    pub path: String,
    pub mode: u32,
}

pub fn key_to_path(node: &Node, default: u32, problems: &mut Problems) -> KeyToPath {
    let mut key = String::new();
    let mut path = String::new();
    let mut bits = default;
    for field in entries(node, "an item", problems) {
        match field.key.as_str() {
            "key" => key = text(&field.value, "key", problems),
            "path" => path = relative(&field.value, problems),
            "mode" => bits = mode(&field.value, problems),
            _ => unknown_key(field, "an item", &["key", "path", "mode"], problems),
        }
    }
    KeyToPath { key, path, mode: bits }
}

/// Reads a path that must stay inside the volume.
pub fn relative(node: &Node, problems: &mut Problems) -> String {
    let path = text(node, "path", problems);
    if path.is_empty() || path.starts_with('/') || path.split('/').any(|part| part == "..") {
        problems.add(node.location, format!("a path of an item is relative and stays in the volume, not {path:?}"));
    }
    path
}

/// A mode in YAML 1.1's format, decimal or octal: `420`, `0644`, `0o644`.
pub fn mode(node: &Node, problems: &mut Problems) -> u32 {
    let written = text(node, "a mode", problems);
    let octal = written.strip_prefix("0o").or_else(|| written.strip_prefix('0').filter(|rest| !rest.is_empty()));
    let bits = octal.map_or_else(|| written.parse().ok(), |digits| u32::from_str_radix(digits, 8).ok());
    bits.filter(|bits| *bits <= 0o777).unwrap_or_else(|| {
        problems.add(node.location, format!("a mode is from 0 to 0777, not {written:?}"));
        MODE
    })
}

/// Reads `downwardAPI`: fields of the pod as files.
pub fn downward(node: &Node, mut default: u32, context: &Context<'_>, problems: &mut Problems) -> Vec<File> {
    if !context.spend(0, node.location, problems) {
        return Vec::new();
    }
    let mut files = Vec::new();
    for field in entries(node, "downwardAPI", problems) {
        match field.key.as_str() {
            "defaultMode" => default = mode(&field.value, problems),
            "items" => {
                for item in items(&field.value, "items", problems) {
                    let mut path = String::new();
                    let mut content = None;
                    let mut bits = default;
                    for part in entries(item, "an item", problems) {
                        match part.key.as_str() {
                            "path" => path = relative(&part.value, problems),
                            "mode" => bits = mode(&part.value, problems),
                            "fieldRef" => {
                                content = all_of(&part.value, context)
                                    .or_else(|| env::field_of(&part.value, context, problems))
                            }
                            "resourceFieldRef" => content = env::resource_of(&part.value, None, context, problems),
                            _ => unknown_key(
                                part,
                                "an item",
                                &["path", "fieldRef", "resourceFieldRef", "mode"],
                                problems,
                            ),
                        }
                    }
                    let Some(content) = content else { continue };
                    if !context.spend(content.len(), item.location, problems) {
                        return files;
                    }
                    let key: String = path.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
                    files.push(File {
                        field: item
                            .get("fieldRef")
                            .and_then(|of| of.get("fieldPath")?.as_text())
                            .unwrap_or_default()
                            .to_owned(),
                        path,
                        mode: bits,
                        kind: FileKind::Config,
                        object: format!("{}-pod", context.owner.name),
                        key,
                        name: None,
                        is_template: content.contains("{{"),
                        content: Some(Rc::new(Content(content.into_bytes()))),
                        location: item.location,
                    });
                }
            }
            _ => unknown_key(field, "downwardAPI", &["items", "defaultMode"], problems),
        }
    }
    files
}

/// All labels or annotations, one per line.
fn all_of(node: &Node, context: &Context<'_>) -> Option<String> {
    let all = match node.get("fieldPath")?.as_text()? {
        "metadata.labels" => &context.meta.labels,
        "metadata.annotations" => &context.meta.annotations,
        _ => return None,
    };
    let own = all.iter().map(|(key, value)| super::escaped(&format!("{key}={value:?}\n")));
    let are_labels = std::ptr::eq(all, &context.meta.labels);
    if !are_labels {
        return Some(own.collect());
    }
    let added = context.added_labels.iter();
    Some(own.chain(added.map(|(key, value)| format!("{key}=\"{value}\"\n"))).collect())
}

/// Reads `projected`: files from several sources in one directory.
pub fn projected(node: &Node, context: &Context<'_>, problems: &mut Problems) -> Vec<File> {
    let mut files = Vec::new();
    let mut default = None;
    for field in entries(node, "projected", problems) {
        match field.key.as_str() {
            "defaultMode" => default = Some(mode(&field.value, problems)),
            "sources" => {
                for source in items(&field.value, "sources", problems) {
                    for part in entries(source, "a source", problems) {
                        match part.key.as_str() {
                            "configMap" => files.extend(of_data(FileKind::Config, &part.value, context, problems)),
                            "secret" => files.extend(of_data(FileKind::Secret, &part.value, context, problems)),
                            "downwardAPI" => files.extend(downward(&part.value, MODE, context, problems)),
                            "serviceAccountToken" | "clusterTrustBundle" => {
                                let text = format!("is not supported here: {}", crate::kube::known::NEEDS_DETAILS);
                                problems.add(part.location, format!("{} {text}", part.key));
                            }
                            _ => unknown_key(part, "a source", &["configMap", "secret", "downwardAPI"], problems),
                        }
                    }
                }
            }
            _ => unknown_key(field, "projected", &["sources", "defaultMode"], problems),
        }
    }
    if let Some(default) = default {
        files.iter_mut().filter(|file| file.mode == MODE).for_each(|file| file.mode = default);
    }
    files
}
