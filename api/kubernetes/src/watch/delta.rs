//! The difference between two versions of the state, for one kind.

use std::sync::OnceLock;

use serde_json::Value;
use skep_backend::state::Changed;

use super::affected::Affected;
use crate::kinds::Kind;
use crate::view::{Key, World};

/// An object that is not the same in two versions.
pub struct Entry {
    pub key: Key,
    pub before: Option<Object>,
    pub after: Option<Object>,
}

pub struct Object {
    pub value: Value,
    text: OnceLock<String>,
}

impl Object {
    pub fn new(value: Value) -> Self {
        Self { value, text: OnceLock::new() }
    }

    /// As JSON, made once for all watchers.
    pub fn text(&self) -> &str {
        self.text.get_or_init(|| self.value.to_string())
    }
}

/// `changed` says what can differ; `None` for everything.
pub fn between(kind: &'static Kind, old: &World, new: &World, changed: Option<&Changed>) -> Vec<Entry> {
    let affected = Affected::by(kind, changed, [old, new]);
    let (before, mut after) = (affected.objects(kind, old), affected.objects(kind, new));
    let mut entries = Vec::new();
    for (key, object) in before {
        let now = after.remove(&key);
        // Task changes often bump a workload's version without changing its content.
        if now.as_ref().is_none_or(|now| !is_same(now, &object)) {
            entries.push(Entry { key, before: Some(Object::new(object)), after: now.map(Object::new) });
        }
    }
    let created = after.into_iter().map(|(key, now)| Entry { key, before: None, after: Some(Object::new(now)) });
    entries.extend(created);
    entries
}

/// Whether two versions of an object differ in nothing but the version.
fn is_same(a: &Value, b: &Value) -> bool {
    let (Value::Object(a), Value::Object(b)) = (a, b) else { return a == b };
    let is_same_metadata = |a: &Value, b: &Value| {
        let (Value::Object(a), Value::Object(b)) = (a, b) else { return a == b };
        a.len() == b.len() && a.iter().all(|(key, value)| key == "resourceVersion" || b.get(key) == Some(value))
    };
    a.len() == b.len()
        && a.iter().all(|(key, value)| match b.get(key) {
            Some(other) if key == "metadata" => is_same_metadata(value, other),
            other => other == Some(value),
        })
}
