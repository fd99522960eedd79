//! The object that a write asks for, before it is checked and stored.

use rand::Rng;
use serde_json::{Value, json};
use skep_proto::model::Document;

use super::admission;
use crate::kinds::Kind;
use crate::options::WriteOptions;
use crate::patch;
use crate::refusal::Refusal;
use crate::request::Target;
use crate::view::revision::REVISION;
use crate::view::workload::JOB_LABEL;

pub enum Change {
    /// `POST`: the object does not exist yet.
    Create(Value),
    /// `PUT`: the whole object.
    Replace(Value),
    /// `PATCH`: the body, and its media type.
    Patch(Value, PatchKind),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchKind {
    Json,
    Merge,
    Strategic,
    Apply,
}

impl PatchKind {
    pub fn read(media_type: &str) -> Result<Self, Refusal> {
        Ok(match media_type {
            "application/json-patch+json" => Self::Json,
            "application/merge-patch+json" => Self::Merge,
            "application/strategic-merge-patch+json" => Self::Strategic,
            "application/apply-patch+yaml" | "application/apply-patch+cbor" => Self::Apply,
            other => {
                let text = format!("the body of the request was in an unknown format: {other:?}");
                return Err(Refusal::new(415, "UnsupportedMediaType", text));
            }
        })
    }
}

pub fn name_of(target: &Target, change: &Change) -> Result<String, Refusal> {
    if let Some(name) = &target.name {
        return Ok(name.clone());
    }
    let Change::Create(object) = change else { return Err(Refusal::no_path()) };
    let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default().to_owned();
    let (name, prefix) = (text("name"), text("generateName"));
    if !name.is_empty() || prefix.is_empty() {
        return Ok(name);
    }
    Ok(prefix + &random_suffix())
}

/// A random name suffix. It has no vowels, so it cannot spell words.
pub fn random_suffix() -> String {
    let letters = b"bcdfghjklmnpqrstvwxz2456789";
    let mut rng = rand::rng();
    (0..5).map(|_| char::from(letters[rng.random_range(0..letters.len())])).collect()
}

/// The object after the change, and warnings about its form.
pub fn changed(
    kind: &'static Kind,
    name: &str,
    live: Option<&Value>,
    change: &Change,
    options: &WriteOptions,
) -> Result<(Value, Vec<String>), Refusal> {
    let WriteOptions { manager, force, validation, role: _ } = options;
    if *force && !matches!(change, Change::Patch(_, PatchKind::Apply)) {
        return Err(Refusal::bad("force may not be specified for a request that is no apply"));
    }
    let form =
        |mut object: Value| admission::check_form(kind, &mut object, *validation).map(|warnings| (object, warnings));
    let missing = || Refusal::not_found(kind, name);
    match change {
        Change::Create(_) if live.is_some() => Err(Refusal::exists(kind, name)),
        Change::Create(object) => form(typed(kind, object)?),
        Change::Replace(object) => live.ok_or_else(missing).and_then(|_| form(typed(kind, object)?)),
        Change::Patch(config, PatchKind::Apply) => {
            let (config, warnings) = form(typed(kind, config)?)?;
            let applied = patch::apply(live, &config, manager, *force)?;
            Ok((applied.map_err(|conflicts| conflict(kind, name, &conflicts))?, warnings))
        }
        Change::Patch(body, how) => {
            let mut object = live.ok_or_else(missing)?.clone();
            match how {
                PatchKind::Json => patch::json(&mut object, body)?,
                PatchKind::Merge => patch::merge(&mut object, body),
                PatchKind::Strategic | PatchKind::Apply => patch::strategic(&mut object, body, patch::Rules::Patch)?,
            }
            form(object)
        }
    }
}

/// The kind defaults to the one in the path, because dynamic clients omit it.
fn typed(kind: &Kind, object: &Value) -> Result<Value, Refusal> {
    let mut object = object.clone();
    if !object.is_object() {
        return Err(Refusal::bad("the body is no object"));
    }
    for (key, expected) in [("apiVersion", kind.api_version()), ("kind", kind.kind.to_owned())] {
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

/// A workload's version also advances with its tasks, but only a change to its document is a conflict.
pub fn check_version(
    kind: &Kind,
    name: &str,
    change: &Change,
    live: Option<&Value>,
    document: Option<&Document>,
) -> Result<(), Refusal> {
    let (Change::Replace(body) | Change::Patch(body, _)) = change else { return Ok(()) };
    let given = &body["metadata"];
    if let (Some(uid), Some(live)) = (given["uid"].as_str().filter(|uid| !uid.is_empty()), live)
        && live["metadata"]["uid"] != uid
    {
        return Err(Refusal::conflict(kind, name));
    }
    let read: Option<u64> = given["resourceVersion"].as_str().and_then(|text| text.parse().ok());
    match (read, document) {
        (Some(read), Some(document)) if read < document.meta.version.0 => Err(Refusal::conflict(kind, name)),
        _ => Ok(()),
    }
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
    refusal.details = json!({"name": name, "group": kind.group, "kind": kind.plural, "causes": causes});
    refusal
}

/// Removes the fields that the server writes, so that no client sets them.
pub fn clean(kind: &Kind, object: &mut Value) {
    if let Some(map) = object.as_object_mut() {
        map.remove("status");
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        let of_clients =
            ["name", "namespace", "labels", "annotations", "finalizers", "ownerReferences", "managedFields"];
        metadata.retain(|key, _| of_clients.contains(&key.as_str()));
        let annotations = metadata.get_mut("annotations").and_then(Value::as_object_mut);
        let is_empty = annotations.is_some_and(|annotations| {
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

/// Counts changes of anything but metadata: `rollout status` waits until the status is about the latest.
pub fn set_generation(before: Option<&Value>, live: Option<&Value>, object: &mut Value) {
    let spec = |object: &Value| {
        let mut object = object.clone();
        if let Some(map) = object.as_object_mut() {
            map.retain(|key, _| !["metadata", "status"].contains(&key.as_str()));
        }
        object
    };
    let last = before.and_then(|before| before["metadata"]["generation"].as_u64()).unwrap_or(0);
    // The object that the client read includes changes made through Docker.
    let is_same = before.is_some_and(|before| spec(before) == spec(object)) && live.is_some();
    object["metadata"]["generation"] = json!(if is_same { last } else { last + 1 });
}
