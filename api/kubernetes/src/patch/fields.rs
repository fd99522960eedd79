//! Sets of fields in the form of `fieldsV1`: `f:NAME`, `k:{KEYS}`, `v:VALUE`, and `.` for an item of a list itself.

use std::collections::{BTreeSet, HashMap};

use serde_json::{Map, Value, json};

use super::budget::{Budget, VALUE_BYTES};
use super::{Layout, Rules};
use crate::refusal::Refusal;

pub type Paths = BTreeSet<Vec<String>>;

/// The metadata that clients own.
const METADATA: [&str; 4] = ["labels", "annotations", "finalizers", "ownerReferences"];

/// The fields that a manager can own: all but the object's identity and the metadata that the server writes.
pub fn owned(layout: Layout<'_>, object: &Value, budget: &mut Budget) -> Result<Paths, Refusal> {
    let mut walk = Walk { path: Vec::new(), paths: Paths::new(), budget };
    for (key, value) in object.as_object().into_iter().flatten() {
        let layout = layout.field(key);
        walk.below(format!("f:{key}"), |walk| match key.as_str() {
            "apiVersion" | "kind" => Ok(()),
            "metadata" => {
                METADATA.iter().filter_map(|key| Some((key, value.get(key)?))).try_for_each(|(key, value)| {
                    walk.below(format!("f:{key}"), |walk| walk.value(layout.field(key), value))
                })
            }
            _ if value.as_object().is_some_and(Map::is_empty) => Ok(()),
            _ => walk.value(layout, value),
        })?;
    }
    Ok(walk.paths)
}

pub fn from_tree(layout: Layout<'_>, tree: &Value, budget: &mut Budget) -> Result<Paths, Refusal> {
    let mut walk = Walk { path: Vec::new(), paths: Paths::new(), budget };
    walk.tree(layout, tree)?;
    walk.paths.remove([].as_slice());
    Ok(walk.paths)
}

/// Collects leaves. Each repeats its whole path, so that long keys multiply.
struct Walk<'a> {
    path: Vec<String>,
    paths: Paths,
    budget: &'a mut Budget,
}

impl Walk<'_> {
    fn leaf(&mut self) -> Result<(), Refusal> {
        self.budget.spend(self.path.iter().map(|step| VALUE_BYTES + step.len()).sum())?;
        self.paths.insert(self.path.clone());
        Ok(())
    }

    fn below(&mut self, step: String, walk: impl FnOnce(&mut Self) -> Result<(), Refusal>) -> Result<(), Refusal> {
        self.path.push(step);
        walk(self)?;
        self.path.pop();
        Ok(())
    }

    fn value(&mut self, layout: Layout<'_>, value: &Value) -> Result<(), Refusal> {
        match (value, layout.keys(Rules::Apply)) {
            (Value::Object(map), _) if !map.is_empty() && !layout.is_atomic() => {
                map.iter().try_for_each(|(key, value)| {
                    self.below(format!("f:{key}"), |walk| walk.value(layout.field(key), value))
                })
            }
            (Value::Array(items), Some(keys)) if !items.is_empty() => items.iter().try_for_each(|item| {
                self.below(layout.step(keys, item), |walk| {
                    if keys.is_empty() || layout.item().is_atomic() {
                        return walk.leaf();
                    }
                    walk.below(".".to_owned(), Self::leaf).and_then(|()| walk.value(layout.item(), item))
                })
            }),
            _ => self.leaf(),
        }
    }

    /// Stored managed fields may name parts of what is atomic now, as after a change of a custom resource's schema.
    fn tree(&mut self, layout: Layout<'_>, tree: &Value) -> Result<(), Refusal> {
        let is_item = |step: &String| step.starts_with("k:") || step.starts_with("v:");
        let is_whole = |map: &Map<_, _>| {
            map.is_empty() || layout.is_atomic() || (layout.keys(Rules::Apply).is_none() && map.keys().any(is_item))
        };
        let Some(map) = tree.as_object().filter(|map| !is_whole(map)) else { return self.leaf() };
        map.iter().try_for_each(|(step, below)| {
            let layout = step.strip_prefix("f:").map_or(layout.item(), |name| layout.field(name));
            self.below(step.clone(), |walk| walk.tree(layout, below))
        })
    }
}

pub fn to_tree<'a>(paths: impl Iterator<Item = &'a Vec<String>>) -> Value {
    let mut root = json!({});
    for path in paths {
        let mut at = &mut root;
        for step in path {
            at = &mut at[step.as_str()];
            if at.is_null() {
                *at = json!({});
            }
        }
    }
    root
}

/// The values of an object by their steps.
pub struct Index<'a> {
    value: &'a Value,
    below: HashMap<String, Self>,
}

impl<'a> Index<'a> {
    pub fn of(layout: Layout<'_>, value: &'a Value) -> Self {
        let below = match (value, layout.keys(Rules::Apply)) {
            (Value::Object(map), _) if !layout.is_atomic() => {
                map.iter().map(|(key, value)| (format!("f:{key}"), Self::of(layout.field(key), value))).collect()
            }
            // Of items with the same keys, the first counts.
            (Value::Array(items), Some(keys)) => {
                items.iter().rev().map(|item| (layout.step(keys, item), Self::of(layout.item(), item))).collect()
            }
            _ => HashMap::new(),
        };
        Self { value, below }
    }

    pub fn find(&self, path: &[String]) -> Option<&'a Value> {
        let mut steps = path.iter().filter(|step| *step != ".");
        steps.try_fold(self, |index, step| index.below.get(step)).map(|index| index.value)
    }
}

/// Removes the leaves of a tree from a value, and what becomes empty by that.
pub fn remove(layout: Layout<'_>, value: &mut Value, tree: &Value) {
    let is_empty =
        |value: &Value| value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty);
    match (value, layout.keys(Rules::Apply)) {
        (Value::Object(map), _) => map.retain(|key, value| {
            let Some(below) = tree.get(format!("f:{key}")) else { return true };
            remove(layout.field(key), value, below);
            !is_empty(below) && !is_empty(value)
        }),
        (Value::Array(list), Some(keys)) => list.retain_mut(|item| {
            let Some(below) = tree.get(layout.step(keys, item)) else { return true };
            remove(layout.item(), item, below);
            !is_empty(below) && below.get(".").is_none()
        }),
        _ => {}
    }
}

/// Whether `paths` contains the field or a descendant of it. A list that was empty may have gained items.
pub fn has_below<'a>(paths: &BTreeSet<&'a [String]>, path: &'a [String]) -> bool {
    paths.range(path..).next().is_some_and(|next| next.starts_with(path))
}

/// What an apply removes when it drops a field: its outermost declared parent of which nothing is kept, since that has
/// only defaults left. Top-level fields stay, and so do the labels and annotations that the server has written.
pub fn dropped_with<'a>(mut layout: Layout<'_>, kept: &BTreeSet<&'a [String]>, path: &'a [String]) -> &'a [String] {
    for (depth, step) in path.iter().enumerate() {
        let name = step.strip_prefix("f:");
        if depth > 0
            && path[0] != "f:metadata"
            && name.is_some_and(|name| layout.declares(name))
            && !has_below(kept, &path[..=depth])
        {
            return &path[..=depth];
        }
        layout = name.map_or(layout.item(), |name| layout.field(name));
    }
    path
}

pub fn is_item_itself(path: &[String]) -> bool {
    path.last().is_some_and(|step| step == ".")
}

/// `.spec.replicas`, as Kubernetes names fields in conflicts.
pub fn shown(path: &[String]) -> String {
    path.iter()
        .map(|step| match step.split_once(':') {
            Some(("f", name)) => format!(".{name}"),
            Some(("k", item)) => format!("[{}]", item.trim_matches(['{', '}']).replace("\":", "=").replace('"', "")),
            Some(("v", item)) => format!("[={item}]"),
            _ => String::new(),
        })
        .collect()
}
