//! The changes of one kind between two versions of the state: each write from the store's log, and for computed objects
//! the difference of the two versions.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use skep_control::state::Changed;
use skep_core::store::DocumentChange;
use skep_proto::model::Document;

use super::affected::Affected;
use crate::kinds::Kind;
use crate::view::meta::version_of;
use crate::view::{Key, World};

/// An object that is not the same in two versions.
pub struct Entry {
    pub key: Key,
    /// The version of the change; the later of the two versions where that is not known.
    pub version: u64,
    /// It is a write from the log, so its version is exact.
    pub is_logged: bool,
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

/// The writes of a plain kind after a version; `None` if the log no longer has them all.
pub fn logged(kind: &Kind, after: u64, world: &World) -> Option<Vec<Entry>> {
    let show =
        |document: &Option<Arc<Document>>| document.as_ref().map(|document| Object::new(world.show(kind, document)));
    let entry = |(key, change): (Key, DocumentChange)| Entry {
        key,
        version: change.version,
        is_logged: true,
        before: show(&change.before),
        after: show(&change.after),
    };
    Some(writes(kind, after, world)?.map(entry).collect())
}

fn writes(kind: &Kind, after: u64, world: &World) -> Option<impl Iterator<Item = (Key, DocumentChange)>> {
    let resource = kind.stored_as();
    Some(world.0.document_changes(after)?.into_iter().filter_map(move |change| {
        let document = change.document().filter(|document| document.resource() == resource)?;
        Some(((document.namespace().to_owned(), document.name().to_owned()), change))
    }))
}

/// The changes, ordered by version. `changed` says what can differ; `None` for everything.
pub fn between(kind: &Kind, old: &World, new: &World, changed: Option<&Changed>) -> Vec<Entry> {
    if let Some(entries) = kind.is_plain().then(|| logged(kind, old.0.index(), new)).flatten() {
        return entries;
    }
    let affected = Affected::by(kind, changed, [old, new]);
    let mut known = affected.objects(kind, old);
    let mut after = affected.objects(kind, new);
    let mut entries = Vec::new();
    let mut written = BTreeMap::new();
    let mut push = |key: Key, version: u64, is_logged: bool, before: Option<Value>, mut after: Option<Value>| {
        if let Some(after) = &mut after {
            after["metadata"]["resourceVersion"] = version.to_string().into();
        }
        entries.push(Entry { key, version, is_logged, before: before.map(Object::new), after: after.map(Object::new) });
    };
    // Each write is shown with the status from before. What follows from it is in the difference below.
    for (key, DocumentChange { version, after: document, .. }) in writes(kind, old.0.index(), new).into_iter().flatten()
    {
        let object = document.map(|document| old.show(kind, &document));
        let before = known.remove(&key);
        known.extend(object.clone().map(|object| (key.clone(), object)));
        written.insert(key.clone(), version);
        push(key, version, true, before, object);
    }
    let mut differ = |key: Key, before: Option<Value>, now: Option<Value>| {
        // An object can change with another one while its own version stays.
        let since = written.get(&key).copied().unwrap_or(old.0.index());
        let own = now.as_ref().map(version_of).filter(|own| (since + 1..=new.0.index()).contains(own));
        push(key, own.unwrap_or(new.0.index()), false, before, now);
    };
    for (key, object) in known {
        let now = after.remove(&key);
        // Task changes often bump a workload's version without changing its content.
        if now.as_ref().is_none_or(|now| !is_same(now, &object)) {
            differ(key, Some(object), now);
        }
    }
    after.into_iter().for_each(|(key, now)| differ(key, None, Some(now)));
    entries.sort_by_key(|entry| (entry.version, !entry.is_logged, !entry.is_logged && entry.after.is_some()));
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
