//! Server-side apply (apimachinery, "Server-Side Apply"): field ownership in `metadata.managedFields`.
//!
//! Ownership is tracked from an object's first apply. At that point the fields in the `kubectl apply` annotation go to
//! the applying manager and all others to `before-first-apply`, as Kubernetes does for pre-existing objects.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::keys::{is_atomic, key_value, keys};
use super::merge::{Rules, strategic};

/// The annotation in which `kubectl apply` keeps what it sent last.
const LAST_APPLIED: &str = "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";

/// Fields by their paths in the form of `fieldsV1`: `f:NAME`, `k:{KEYS}`, and `.` for an item of a list itself.
type Paths = BTreeSet<Vec<String>>;

struct Owner {
    name: String,
    /// Whether the fields were set by an apply. The next apply removes the fields that it omits.
    applies: bool,
    paths: Paths,
}

/// A field that another manager has set to another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub manager: String,
    pub field: String,
}

/// Applies a configuration to an object, or makes one of it.
///
/// # Errors
/// The fields that others own and that would change, unless `force` takes them over.
pub fn apply(live: Option<&Value>, config: &Value, manager: &str, force: bool) -> Result<Value, Vec<Conflict>> {
    let wanted = owned(config);
    let mut object = live.cloned().unwrap_or_else(|| config.clone());
    let mut owners = owners(&object);
    if let Some(live) = live.filter(|_| owners.is_empty()) {
        let last = live.pointer(LAST_APPLIED).and_then(Value::as_str);
        let last = last.and_then(|text| serde_json::from_str::<Value>(text).ok()).filter(Value::is_object);
        let applied = last.map(|last| owned(&last)).unwrap_or_default();
        let rest = owned(live).difference(&applied).cloned().collect();
        owners.push(Owner { name: manager.to_owned(), applies: true, paths: applied });
        owners.push(Owner { name: "before-first-apply".to_owned(), applies: false, paths: rest });
    }
    strategic(&mut object, config, Rules::Apply);
    let is_own = |owner: &Owner| owner.applies && owner.name == manager;
    let mut conflicts = Vec::new();
    for other in owners.iter_mut().filter(|owner| !is_own(owner)) {
        let differs = |path: &&Vec<String>| {
            live.is_some_and(|live| find(live, path) != find(&object, path)) && !is_item_itself(path)
        };
        let lost: Vec<Vec<String>> = wanted.intersection(&other.paths).filter(differs).cloned().collect();
        for path in lost {
            conflicts.push(Conflict { manager: other.name.clone(), field: shown(&path) });
            other.paths.remove(&path);
        }
    }
    if !force && !conflicts.is_empty() {
        return Err(conflicts);
    }
    let before = owners.iter().position(is_own).map(|at| owners.remove(at).paths).unwrap_or_default();
    let is_free =
        |path: &&Vec<String>| !has_below(&wanted, path) && !owners.iter().any(|owner| has_below(&owner.paths, path));
    // A list item that this manager owned is removed whole, including fields that others set in it.
    before.difference(&wanted).filter(is_free).for_each(|path| remove(&mut object, path));
    owners.insert(0, Owner { name: manager.to_owned(), applies: true, paths: wanted });
    write_owners(&mut object, &owners);
    Ok(object)
}

/// Assigns the fields changed by a write other than an apply to its manager. An object that was never applied has no
/// owners and stays small.
pub fn track(old: &Value, new: &mut Value, manager: &str) {
    let mut owners = owners(old);
    if owners.is_empty() {
        return;
    }
    let is_changed = |path: &Vec<String>| find(old, path) != find(new, path) && !is_item_itself(path);
    let changed: Paths = owned(new).into_iter().filter(is_changed).collect();
    owners.iter_mut().for_each(|owner| owner.paths.retain(|path| !changed.contains(path) && find(new, path).is_some()));
    match owners.iter_mut().find(|owner| !owner.applies && owner.name == manager) {
        Some(owner) => owner.paths.extend(changed),
        None => owners.push(Owner { name: manager.to_owned(), applies: false, paths: changed }),
    }
    write_owners(new, &owners);
}

/// Whether `paths` contains the field or a descendant of it. A list that was empty may have gained items.
fn has_below(paths: &Paths, path: &[String]) -> bool {
    paths.range(path.to_vec()..).next().is_some_and(|next| next.starts_with(path))
}

fn is_item_itself(path: &[String]) -> bool {
    path.last().is_some_and(|step| step == ".")
}

/// `.spec.replicas`, as Kubernetes names fields in conflicts.
fn shown(path: &[String]) -> String {
    path.iter()
        .map(|step| match step.split_once(':') {
            Some(("f", name)) => format!(".{name}"),
            Some(("k", item)) => format!("[{}]", item.trim_matches(['{', '}']).replace("\":", "=").replace('"', "")),
            _ => String::new(),
        })
        .collect()
}

fn leaves(value: &Value, name: &str, path: &mut Vec<String>, into: &mut Paths) {
    match value {
        Value::Object(map) if !map.is_empty() && !is_atomic(name) => {
            for (key, value) in map {
                path.push(format!("f:{key}"));
                leaves(value, key, path, into);
                path.pop();
            }
        }
        Value::Array(items) if items.first().is_some_and(|item| !keys(name, item).is_empty()) => {
            for item in items {
                let of_item = keys(name, item).iter();
                let of_item = of_item.map(|key| ((*key).to_owned(), key_value(item, key).cloned().unwrap_or_default()));
                path.push(format!("k:{}", Value::Object(of_item.collect())));
                into.insert(path.iter().cloned().chain([".".to_owned()]).collect());
                leaves(item, "", path, into);
                path.pop();
            }
        }
        _ => drop(into.insert(path.clone())),
    }
}

/// The fields that a manager can own: all but the object's identity and the fields that the server writes.
fn owned(object: &Value) -> Paths {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|key, _| !["apiVersion", "kind", "status"].contains(&key.as_str()));
    }
    if let Some(meta) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        meta.retain(|key, _| ["labels", "annotations", "finalizers", "ownerReferences"].contains(&key.as_str()));
    }
    let mut paths = Paths::new();
    leaves(&object, "", &mut Vec::new(), &mut paths);
    paths.retain(|path| path.len() > 1);
    paths
}

fn to_tree(paths: &Paths) -> Value {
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

fn from_tree(tree: &Value, path: &mut Vec<String>, into: &mut Paths) {
    match tree.as_object() {
        Some(map) if !map.is_empty() => {
            for (step, below) in map {
                path.push(step.clone());
                from_tree(below, path, into);
                path.pop();
            }
        }
        _ => drop(into.insert(path.clone())),
    }
}

fn find<'a>(value: &'a Value, path: &[String]) -> Option<&'a Value> {
    let Some((step, rest)) = path.split_first() else { return Some(value) };
    match step.split_once(':') {
        Some(("f", key)) => find(value.get(key)?, rest),
        Some(("k", wanted)) => find(value.as_array()?.iter().find(|item| is_item(item, wanted))?, rest),
        _ => Some(value),
    }
}

fn is_item(item: &Value, wanted: &str) -> bool {
    let wanted: Map<String, Value> = serde_json::from_str(wanted).unwrap_or_default();
    wanted.iter().all(|(key, value)| key_value(item, key) == Some(value))
}

fn remove(value: &mut Value, path: &[String]) {
    let Some((step, rest)) = path.split_first() else { return };
    match (step.split_once(':'), value) {
        (Some(("f", key)), Value::Object(map)) => {
            if let Some(below) = map.get_mut(key).filter(|_| !rest.is_empty()) {
                remove(below, rest);
            }
            let is_empty = |value: &Value| {
                value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty)
            };
            if rest.is_empty() || map.get(key).is_some_and(is_empty) {
                map.remove(key);
            }
        }
        (Some(("k", wanted)), Value::Array(list)) => match rest {
            [dot] if dot == "." => list.retain(|item| !is_item(item, wanted)),
            rest => list.iter_mut().filter(|item| is_item(item, wanted)).for_each(|item| remove(item, rest)),
        },
        _ => {}
    }
}

fn owners(object: &Value) -> Vec<Owner> {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let owner = |entry: &Value| {
        let mut paths = Paths::new();
        from_tree(&entry["fieldsV1"], &mut Vec::new(), &mut paths);
        let name = entry["manager"].as_str().unwrap_or_default().to_owned();
        Owner { name, applies: entry["operation"] == "Apply", paths }
    };
    entries.map(owner).collect()
}

fn write_owners(object: &mut Value, owners: &[Owner]) {
    let version = object["apiVersion"].clone();
    let entry = |owner: &Owner| {
        let operation = if owner.applies { "Apply" } else { "Update" };
        json!({"manager": owner.name, "operation": operation, "apiVersion": version, "fieldsType": "FieldsV1",
            "fieldsV1": to_tree(&owner.paths)})
    };
    object["metadata"]["managedFields"] = owners.iter().filter(|owner| !owner.paths.is_empty()).map(entry).collect();
}
