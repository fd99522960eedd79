//! The object that a write asks for, before it is checked and stored.

use rand::RngExt;
use serde_json::{Value, json};
use skep_proto::model::Document;

use super::admission;
use crate::custom::schema::IDENTITY;
use crate::kinds::{DEFINITION, Kind};
use crate::metadata::Metadata;
use crate::options::WriteOptions;
use crate::patch::{self, FieldManager, Layout};
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::schema::check::Empty;
use crate::view::revision::REVISION;
use crate::view::workload::JOB_LABEL;

pub enum RequestedChange {
    /// `POST`: the object does not exist yet.
    Create(Value),
    /// `PUT`: the whole object.
    Replace(Value),
    /// `PATCH`: the body, and its media type.
    Patch(Value, PatchKind),
    /// The result of another one, after the mutating webhooks.
    Mutated(Value),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchKind {
    Json,
    Merge,
    Strategic,
    Apply,
}

impl PatchKind {
    pub fn read(kind: &Kind, media_type: &str) -> Result<Self, Refusal> {
        Ok(match media_type {
            "application/json-patch+json" => Self::Json,
            "application/merge-patch+json" => Self::Merge,
            "application/strategic-merge-patch+json" if kind.custom().is_none() => Self::Strategic,
            "application/apply-patch+yaml" | "application/apply-patch+cbor" => Self::Apply,
            other => {
                let text = format!(
                    "the body of the request was in an unknown format: {other:?}; use a JSON patch, a merge patch or an apply"
                );
                return Err(Refusal::new(415, "UnsupportedMediaType", text));
            }
        })
    }
}

pub fn name_of(target: &RequestTarget, change: &RequestedChange) -> Result<String, Refusal> {
    if let Some(name) = &target.name {
        return Ok(name.clone());
    }
    let (RequestedChange::Create(object) | RequestedChange::Mutated(object)) = change else {
        return Err(Refusal::no_path());
    };
    let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default().to_owned();
    let name = text("name");
    let prefix = text("generateName");
    if !name.is_empty() || prefix.is_empty() {
        return Ok(name);
    }
    // As in Kubernetes, the result fits into a DNS label.
    Ok(prefix.chars().take(58).chain(random_suffix().chars()).collect())
}

/// A random name suffix. It has no vowels, so it cannot spell words.
pub fn random_suffix() -> String {
    let letters = b"bcdfghjklmnpqrstvwxz2456789";
    let mut rng = rand::rng();
    (0..5).map(|_| char::from(letters[rng.random_range(0..letters.len())])).collect()
}

/// The object after the change, and warnings about its form.
pub fn changed(
    target: &RequestTarget,
    name: &str,
    live: Option<&Value>,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<(Value, Vec<String>), Refusal> {
    let WriteOptions { manager: _, force, validation, role: _ } = options;
    let kind = &target.kind;
    if *force && !matches!(change, RequestedChange::Patch(_, PatchKind::Apply) | RequestedChange::Mutated(_)) {
        return Err(Refusal::bad("force may not be specified for a request that is no apply"));
    }
    let form = |object: Value, empty: Empty| {
        let mut object = if empty == Empty::Kept { part(target, object) } else { without_computed(kind, object) };
        admission::check_form(kind, &mut object, *validation, empty).map(|warnings| (object, warnings))
    };
    let layout = Layout::of(kind);
    let missing = || Refusal::not_found(kind, name);
    let (mut object, warnings) = match change {
        RequestedChange::Create(_) | RequestedChange::Mutated(_) if live.is_some() && target.name.is_none() => {
            return Err(Refusal::exists(kind, name));
        }
        RequestedChange::Create(object) | RequestedChange::Mutated(object) => {
            form(typed(kind, object)?, Empty::Removed)?
        }
        RequestedChange::Replace(object) => {
            live.ok_or_else(missing).and_then(|_| form(typed(kind, object)?, Empty::Removed))?
        }
        RequestedChange::Patch(_, PatchKind::Apply) if live.is_none() && !target.sub.is_empty() => {
            return Err(missing());
        }
        RequestedChange::Patch(config, PatchKind::Apply) => {
            let (config, warnings) = form(typed(kind, config)?, Empty::Kept)?;
            let applied = patch::apply(layout, live, &config, field_manager(target, options), *force)?;
            (form(applied.map_err(|conflicts| conflict(kind, name, &conflicts))?, Empty::Removed)?.0, warnings)
        }
        RequestedChange::Patch(body, how) => {
            let mut object = live.ok_or_else(missing)?.clone();
            match how {
                PatchKind::Json => patch::json(&mut object, body)?,
                PatchKind::Merge => patch::merge(&mut object, body),
                PatchKind::Strategic | PatchKind::Apply => {
                    patch::strategic(layout, &mut object, body, patch::Rules::Patch)?
                }
            }
            form(object, Empty::Removed)?
        }
    };
    if kind.stores_status() {
        object = with_other_part(target, object, live);
    }
    Ok((object, warnings))
}

pub fn field_manager<'a>(target: &'a RequestTarget, options: &'a WriteOptions) -> FieldManager<'a> {
    FieldManager { name: &options.manager, subresource: if target.sub == "status" { "status" } else { "" } }
}

/// A custom kind without the sub-resource has a status like any other field.
fn without_computed(kind: &Kind, mut object: Value) -> Value {
    if kind.custom().is_none() && !kind.stores_status() {
        object.as_object_mut().map(|fields| fields.remove("status"));
    }
    object
}

/// What a configuration says about the part of the object that the request writes.
fn part(target: &RequestTarget, mut config: Value) -> Value {
    let has_status = target.kind.custom().is_none() || target.kind.stores_status();
    if let Some(fields) = config.as_object_mut()
        && has_status
    {
        fields.retain(|key, _| IDENTITY.contains(&key.as_str()) || (key == "status") == (target.sub == "status"));
    }
    if let Some(metadata) = config["metadata"].as_object_mut()
        && target.sub == "status"
    {
        metadata.retain(|key, _| ["name", "namespace", "uid", "resourceVersion"].contains(&key.as_str()));
    }
    config
}

/// A write of the status changes nothing else, and no other write changes the status. As in Kubernetes, the status of a
/// built-in kind may come with labels and annotations.
fn with_other_part(target: &RequestTarget, asked: Value, live: Option<&Value>) -> Value {
    let copy = |to: &mut Value, from: Option<&Value>, key: &str| {
        let value = from.and_then(|from| from.get(key)).cloned();
        let Some(fields) = to.as_object_mut() else { return };
        fields.remove(key);
        fields.extend(value.map(|value| (key.to_owned(), value)));
    };
    let base = if target.sub == "status" { live } else { None };
    let Some(mut object) = base.cloned() else {
        let mut object = asked;
        copy(&mut object, live, "status");
        return object;
    };
    copy(&mut object, Some(&asked), "status");
    let mut keys = vec!["name", "uid", "resourceVersion", "managedFields"];
    if target.kind.custom().is_none() {
        keys.extend(["labels", "annotations"]);
    }
    for key in keys {
        copy(&mut object["metadata"], asked.get("metadata"), key);
    }
    object
}

/// The kind defaults to the one in the path, because dynamic clients omit it.
fn typed(kind: &Kind, object: &Value) -> Result<Value, Refusal> {
    let mut object = object.clone();
    if !object.is_object() {
        return Err(Refusal::bad("the body is no object"));
    }
    for (key, expected) in [("apiVersion", kind.api_version()), ("kind", kind.name().to_owned())] {
        match object[key].as_str().unwrap_or_default() {
            "" => object[key] = json!(expected),
            given if given == expected => {}
            given => {
                return Err(Refusal::bad(format!(
                    "the {key} of the object is {given}, the request is about {expected}"
                )));
            }
        }
    }
    Ok(object)
}

/// Checks the uid and version that the changed object has. A workload's version also advances with its tasks, but only a
/// change to its document is a conflict.
pub fn check_version(
    kind: &Kind,
    change: &RequestedChange,
    object: &Value,
    live: &Value,
    document: Option<&Document>,
) -> Result<(), Refusal> {
    let given = &object["metadata"];
    let name = live["metadata"]["name"].as_str().unwrap_or_default();
    let [uid, read] = ["uid", "resourceVersion"].map(|key| given[key].as_str().filter(|text| !text.is_empty()));
    if read.is_none()
        && matches!(change, RequestedChange::Replace(_))
        && (kind.custom().is_some() || kind.kind == DEFINITION)
    {
        let cause =
            ("metadata.resourceVersion".to_owned(), "Invalid value: 0: must be specified for an update".to_owned());
        return Err(Refusal::invalid(kind, name, &[cause]));
    }
    let is_current = |read: u64, stored: u64| read == stored || (read > stored && !kind.is_plain());
    let is_stale =
        |(read, document): (&str, &Document)| !read.parse().is_ok_and(|read| is_current(read, document.meta.version.0));
    if uid.is_some_and(|uid| live["metadata"]["uid"] != uid) || read.zip(document).is_some_and(is_stale) {
        return Err(Refusal::conflict(kind, name));
    }
    Ok(())
}

fn conflict(kind: &Kind, name: &str, conflicts: &[patch::Conflict]) -> Refusal {
    let line = |conflict: &patch::Conflict| format!("conflict with {:?}: {}", conflict.manager, conflict.field);
    let causes: Vec<Value> = conflicts
        .iter()
        .map(|c| json!({"reason": "FieldManagerConflict", "message": format!("conflict with {:?}", c.manager), "field": c.field}))
        .collect();
    let lines: Vec<String> = conflicts.iter().map(line).collect();
    let count = if lines.len() == 1 { "1 conflict".to_owned() } else { format!("{} conflicts", lines.len()) };
    let mut refusal = Refusal::new(409, "Conflict", format!("Apply failed with {count}: {}", lines.join("\n")));
    refusal.details = json!({"name": name, "group": kind.group(), "kind": kind.plural(), "causes": causes});
    refusal
}

/// Removes the fields that the server writes, so that no client sets them.
pub fn clean(kind: &Kind, object: &mut Value) {
    *object = without_computed(kind, object.take());
    if let Some(metadata) = object["metadata"].as_object_mut() {
        let of_clients = [
            "name",
            "generateName",
            "namespace",
            "labels",
            "annotations",
            "finalizers",
            "ownerReferences",
            "managedFields",
        ];
        metadata.retain(|key, _| of_clients.contains(&key.as_str()) && (kind.namespaced || key != "namespace"));
        let annotations = metadata.get_mut("annotations").and_then(Value::as_object_mut);
        let is_empty = kind.custom().is_none()
            && annotations.is_some_and(|annotations| {
                annotations.remove(REVISION);
                annotations.remove(crate::view::workload::DOCKER);
                annotations.is_empty()
            });
        if is_empty {
            metadata.remove("annotations");
        }
        metadata.retain(|_, value| !value.is_null());
    }
    match kind.kind {
        "Job" if object["spec"]["selector"]["matchLabels"].get(JOB_LABEL).is_some() => {
            if let Some(spec) = object["spec"].as_object_mut() {
                spec.remove("selector");
            }
        }
        "Namespace" => {
            if let Some(map) = object.as_object_mut() {
                map.remove("spec");
            }
        }
        _ => {}
    }
}

/// Counts changes of anything but metadata and status: `rollout status` waits until the status is about the latest.
pub fn set_generation(kind: &Kind, before: Option<&Value>, object: &mut Value) {
    let counts = |key: &str| key != "metadata" && (key != "status" || !kind.stores_status());
    let fields = |object: &'_ Value| {
        object
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(key, _)| counts(key))
            .map(|(key, _)| key.clone())
            .collect::<Vec<_>>()
    };
    let is_same = before.is_some_and(|before| {
        let annotations =
            |object: &Value| object["metadata"].get("annotations").filter(|all| **all != json!({})).cloned();
        fields(before) == fields(object) && fields(before).iter().all(|key| before[key] == object[key])
            // Kubernetes copies those of a Deployment to its ReplicaSet.
            && (kind.kind != "Deployment" || annotations(before) == annotations(object))
    });
    let last = before.map_or(0, |before| Metadata::read(before).generation);
    object["metadata"]["generation"] = json!(if is_same { last } else { last + 1 });
}
