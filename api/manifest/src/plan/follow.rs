//! Services of earlier files that the given files change, and changes that alone do not justify replacing tasks.

use serde_json::Value;
use skep_docker_json::requests::each_reference;
use skep_proto::model::FileKind;

use super::{Field, FileWanted, canonical, diff, plain, version_of};

/// Applies the difference between `before` and `now` to the last spec of a service from an earlier file. Other fields
/// keep their values, even if an earlier release set them.
pub fn changed(last: &Value, before: &Value, now: &Value, files: &[FileWanted]) -> Value {
    let mut spec = canonical(last);
    for field in diff::diff(&canonical(before), &canonical(now)) {
        diff::set(&mut spec, &field.path, field.new.as_ref());
    }
    let mut spec = plain(&spec);
    // `plan` chooses the version of a secret or config whose content changed.
    let of = |kind: FileKind, name: &str| {
        files.iter().find(|file| file.kind == kind && file.has_content && version_of(name, &file.name).is_some())
    };
    each_reference(&mut spec, |kind, reference, key, _| {
        let name = reference[key].as_str().unwrap_or_default().to_owned();
        if let Some(file) = of(kind, &name) {
            reference[key] = Value::from(file.name.clone());
        }
    });
    spec
}

/// Whether the difference only adds the defaults of `skep apply` to a service without an `update_config`. They count
/// from its next update on, so they can wait for that.
pub fn is_update_default(field: &Field, old: &Value, new: &Value) -> bool {
    let (update, monitor) = (&new["UpdateConfig"], crate::compose::DEFAULT_MONITOR.as_nanos() as u64);
    let is_usual = |config: &Value, keys: &[&str]| {
        config.as_object().into_iter().flatten().all(|(key, _)| key == "Order" || keys.contains(&key.as_str()))
    };
    let is_added = old["UpdateConfig"].is_null()
        && (update["FailureAction"] == "rollback" && update["Monitor"] == monitor)
        && is_usual(update, &["FailureAction", "Monitor"]);
    match field.path.first().map(String::as_str) {
        Some("UpdateConfig") => is_added,
        Some(key @ "RollbackConfig") => is_added && old[key].is_null() && is_usual(&new[key], &[]),
        _ => false,
    }
}

/// Whether skep added the difference for files that were written for a single host: creating a missing directory, and
/// names that Docker resolves there.
pub fn is_minor(field: &Field, other_names: &[String]) -> bool {
    match field.path.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [.., "BindOptions", "CreateMountpoint"] => field.old.is_none(),
        ["TaskTemplate", "Networks", _, "Aliases"] => {
            let names = |value: &Option<Value>| value.as_ref().and_then(Value::as_array).cloned().unwrap_or_default();
            let (old, new) = (names(&field.old), names(&field.new));
            let is_added = |name: &Value| other_names.iter().any(|other| *name == other.as_str());
            old.iter().all(|name| new.contains(name)) && new.iter().all(|name| old.contains(name) || is_added(name))
        }
        _ => false,
    }
}
