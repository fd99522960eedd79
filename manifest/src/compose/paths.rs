//! Makes paths in files absolute, before files are merged. Relative paths start at the project directory, or at the one
//! that `include` gives; `~` is the caller's home directory.

use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use crate::stack::is_remote_context;
use crate::yaml::{Entry, Node, PathStart, Value};

/// The directories for relative paths.
pub struct Base<'a> {
    /// Absolute.
    pub directory: &'a Path,
    pub home: Option<&'a str>,
}

/// Makes all paths of a Compose file absolute.
pub fn absolute(tree: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    fields(tree, |entry| match entry.key.as_str() {
        "services" => Some(fields(&entry.value, |service| Some(of_service(&service.value, base)))),
        "secrets" | "configs" => Some(fields(&entry.value, |file| {
            Some(fields(&file.value, |field| (field.key == "file").then(|| whole(&field.value, base))))
        })),
        "volumes" => Some(fields(&entry.value, |volume| Some(of_volume(&volume.value, base)))),
        _ => None,
    })
}

/// Gives each `build` without a context the project directory (Compose Specification, "context"). It follows the merge of
/// the files, since a later file may add to a `build` that has one.
pub fn with_default_contexts(tree: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    let complete = |build: &Entry| {
        let (Value::Mapping(entries), None) = (&build.value.value, build.value.get("context")) else { return None };
        let value = Rc::new(Node::new(build.location, Value::Scalar { text: join(".", base), quoted: true }, None));
        let context = Entry { key: "context".to_owned(), location: build.location, value };
        let entries = entries.iter().cloned().chain([context]).collect();
        Some(Rc::new(Node::new(build.value.location, Value::Mapping(entries), build.value.tag)))
    };
    let of_service =
        |service: &Entry| Some(fields(&service.value, |key| if key.key == "build" { complete(key) } else { None }));
    fields(tree, |section| (section.key == "services").then(|| fields(&section.value, of_service)))
}

/// Makes all paths of a service absolute.
pub fn of_service(service: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    fields(service, |field| match field.key.as_str() {
        "volumes" => Some(items(&field.value, |item| of_mount(item, base))),
        "build" => Some(match &field.value.value {
            Value::Mapping(_) => {
                fields(&field.value, |key| (key.key == "context").then(|| of_context(&key.value, base)))
            }
            _ => of_context(&field.value, base),
        }),
        "env_file" | "label_file" => Some(match &field.value.value {
            Value::Sequence(_) => items(&field.value, |item| of_env_file(item, base)),
            _ => of_env_file(&field.value, base),
        }),
        _ => None,
    })
}

fn of_context(node: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    if node.as_text().is_some_and(is_remote_context) { node.clone() } else { whole(node, base) }
}

fn of_env_file(node: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    match node.value {
        Value::Mapping(_) => fields(node, |field| (field.key == "path").then(|| whole(&field.value, base))),
        _ => whole(node, base),
    }
}

/// A mount in short or long form.
fn of_mount(node: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    let Some(text) = node.as_text() else {
        let is_bind = node.get("type").and_then(|t| t.as_text()) == Some("bind");
        return fields(node, |field| (is_bind && field.key == "source").then(|| whole(&field.value, base)));
    };
    match text.split_once(':') {
        Some((source, rest)) if is_path(source) => with_path(node, format!("{}:{rest}", join(source, base))),
        _ => node.clone(),
    }
}

/// A volume that mounts a host directory (`o: bind`, `device: ./data`).
fn of_volume(node: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    let is_bind = |options: &Node| options.get("o").and_then(|o| o.as_text()).is_some_and(|o| o.contains("bind"));
    fields(node, |field| {
        (field.key == "driver_opts" && is_bind(&field.value)).then(|| {
            fields(&field.value, |option| {
                let is_relative = option.key == "device" && option.value.as_text().is_some_and(is_path);
                is_relative.then(|| whole(&option.value, base))
            })
        })
    })
}

fn is_path(text: &str) -> bool {
    text.starts_with(['.', '~'])
}

fn whole(node: &Rc<Node>, base: &Base<'_>) -> Rc<Node> {
    match node.as_text() {
        Some(text) if !text.starts_with('/') => with_path(node, join(text, base)),
        _ => node.clone(),
    }
}

/// Appends a path to the base, and resolves `.` and `..`.
pub fn join(path: &str, base: &Base<'_>) -> String {
    let home = path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/'));
    let joined = match (home, base.home) {
        (Some(rest), Some(home)) => PathBuf::from(format!("{home}{rest}")),
        _ => base.directory.join(path),
    };
    let mut clean = PathBuf::new();
    for component in joined.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => drop(clean.pop()),
            other => clean.push(other),
        }
    }
    clean.to_string_lossy().into_owned()
}

fn with_path(node: &Rc<Node>, text: String) -> Rc<Node> {
    let mut absolute = Node::new(node.location, Value::Scalar { text, quoted: true }, node.tag);
    let is_home = node.as_text().is_some_and(|text| text.starts_with('~'));
    absolute.path_start = Some(if is_home { PathStart::Home } else { PathStart::Project });
    Rc::new(absolute)
}

/// A mapping in which `change` has replaced some values.
pub(super) fn fields(node: &Rc<Node>, mut change: impl FnMut(&Entry) -> Option<Rc<Node>>) -> Rc<Node> {
    let Value::Mapping(entries) = &node.value else { return node.clone() };
    let changed = entries.iter().map(|e| Entry { value: change(e).unwrap_or_else(|| e.value.clone()), ..e.clone() });
    Rc::new(Node::new(node.location, Value::Mapping(changed.collect()), node.tag))
}

pub(super) fn items(node: &Rc<Node>, change: impl FnMut(&Rc<Node>) -> Rc<Node>) -> Rc<Node> {
    let Value::Sequence(list) = &node.value else { return node.clone() };
    Rc::new(Node::new(node.location, Value::Sequence(list.iter().map(change).collect()), node.tag))
}
