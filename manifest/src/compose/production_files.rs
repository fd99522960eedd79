//! The files from which production reads values. Another environment gets its own in their place, whichever of its
//! files names them, and however they are spelt.

use std::collections::BTreeSet;
use std::rc::Rc;

use skep_proto::model::stack::wanted::sources::Environment;

use super::paths::{fields, items};
use crate::yaml::{Entry, Node, Value};

/// The paths of a tree's files of variables and of secrets.
pub fn named_by(tree: &Node) -> Vec<String> {
    let mut paths = Vec::new();
    for service in section(tree, "services") {
        let Some(files) = service.value.get("env_file") else { continue };
        match &files.value {
            Value::Sequence(list) => paths.extend(list.iter().filter_map(path_of)),
            Value::Scalar { .. } | Value::Mapping(_) => paths.extend(path_of(files)),
        }
    }
    for secret in section(tree, "secrets") {
        paths.extend(secret.value.get("file").and_then(path_of));
    }
    paths
}

/// Gives the tree the environment's own file wherever it names one of `files`.
pub fn replace(tree: &Rc<Node>, files: &BTreeSet<String>, environment: &Environment) -> Rc<Node> {
    let replacer = Replacer { files, environment };
    let of_declaration = |entry: &Entry| Some(replacer.at_key(&entry.value, "file"));
    fields(tree, |section| match &*section.key {
        "services" => Some(fields(&section.value, |service| Some(replacer.service(&service.value)))),
        "secrets" | "configs" => Some(fields(&section.value, of_declaration)),
        _ => None,
    })
}

fn section<'a>(tree: &'a Node, key: &str) -> &'a [Entry] {
    match tree.get(key).map(|node| &node.value) {
        Some(Value::Mapping(entries)) => entries,
        _ => &[],
    }
}

fn path_of(item: &Rc<Node>) -> Option<String> {
    item.get("path").unwrap_or(item).as_text().map(str::to_owned)
}

struct Replacer<'a> {
    files: &'a BTreeSet<String>,
    environment: &'a Environment,
}

impl Replacer<'_> {
    fn service(&self, service: &Rc<Node>) -> Rc<Node> {
        fields(service, |field| match (&*field.key, &field.value.value) {
            ("env_file", Value::Sequence(_)) => Some(items(&field.value, |item| self.short_or_long(item, "path"))),
            ("env_file", _) => Some(self.short_or_long(&field.value, "path")),
            ("volumes", _) => Some(items(&field.value, |item| self.short_or_long(item, "source"))),
            _ => None,
        })
    }

    fn short_or_long(&self, item: &Rc<Node>, key: &str) -> Rc<Node> {
        self.path(item).unwrap_or_else(|| self.at_key(item, key))
    }

    fn at_key(&self, mapping: &Rc<Node>, key: &str) -> Rc<Node> {
        fields(mapping, |field| if field.key == key { self.path(&field.value) } else { None })
    }

    /// In a mount, a colon and the target follow the path. A program may read a mounted `.env` by itself, so that name
    /// is always production's.
    fn path(&self, node: &Rc<Node>) -> Option<Rc<Node>> {
        let text = node.as_text()?;
        let end = if self.files.contains(text) { text.len() } else { text.find(':').unwrap_or(text.len()) };
        let (path, rest) = text.split_at(end);
        if !self.files.contains(path) && !path.ends_with("/.env") {
            return None;
        }
        let text = self.environment.file(path) + rest;
        Some(Rc::new(Node::new(node.location, Value::Scalar { text, quoted: true }, node.tag)))
    }
}
