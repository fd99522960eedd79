//! Pod Security for the objects that clients write. Kubernetes stores a workload that violates it, and refuses its pods.
//! Here the workload is refused.

use serde_json::Value;
use skep_proto::model::kube::pod_security::{LEVELS, PREFIX, Policy, replaces_pods};

use crate::kinds::{KINDS, Kind, known};
use crate::refusal::Refusal;
use crate::view::World;

/// Workloads that are named when a namespace gets a level.
const MAX_NAMED: usize = 20;

/// Returns warnings. Pods that exist are left alone, so an unchanged template passes.
///
/// # Errors
/// 403 for a pod that violates the enforced level, 422 for a namespace with an unknown level.
pub fn admit(
    world: &World,
    kind: &Kind,
    namespace: &str,
    old: Option<&Value>,
    object: &Value,
) -> Result<Vec<String>, Refusal> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if kind.kind == "Namespace" {
        check_labels(object).map_err(|cause| Refusal::invalid(kind, name, &[cause]))?;
        return Ok(about_new_labels(world, name, old.unwrap_or(&Value::Null), object));
    }
    if !kind.is_workload() || old.is_some_and(|old| !replaces_pods(old, object)) {
        return Ok(Vec::new());
    }
    let Some(record) = world.document(known("Namespace"), "", namespace) else { return Ok(Vec::new()) };
    let Policy { enforce, warn } = Policy::of_document(&record);
    match enforce.judge(object) {
        Some(text) => Err(Refusal::forbidden(format!("{} \"{name}\" is forbidden: violates {text}", kind.plural()))),
        None => Ok(warn.judge(object).map(|text| format!("would violate {text}")).into_iter().collect()),
    }
}

fn about_new_labels(world: &World, namespace: &str, old: &Value, new: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    let level = Policy::of_object(new).enforce;
    if level != Policy::of_object(old).enforce {
        // The ReplicaSets and pods of a workload would repeat it.
        let is_root = |object: &&Value| object["metadata"]["ownerReferences"].get(0).is_none();
        for kind in KINDS.iter().filter(|kind| kind.is_workload()) {
            for object in world.list(kind, Some(namespace)).iter().filter(is_root) {
                let name = &object["metadata"]["name"];
                warnings.extend(
                    level.judge(object).map(|text| format!("the existing {} {name} violates {text}", kind.kind)),
                );
            }
        }
        warnings.truncate(MAX_NAMED);
    }
    let audit = format!("{PREFIX}audit");
    let [before, now] = [old, new].map(|object| object["metadata"]["labels"][&audit].as_str().unwrap_or("privileged"));
    if now != before && now != "privileged" {
        warnings.push(format!("{audit} has no effect, since skep keeps no audit log: use {PREFIX}warn"));
    }
    warnings
}

fn check_labels(namespace: &Value) -> Result<(), (String, String)> {
    let labels = namespace["metadata"]["labels"].as_object().into_iter().flatten();
    labels.filter_map(|(key, value)| Some((key, key.strip_prefix(PREFIX)?, value))).try_for_each(
        |(key, name, value)| {
            let why = match name.strip_suffix("-version") {
                mode if !["enforce", "audit", "warn"].contains(&mode.unwrap_or(name)) => "unknown label",
                None if !LEVELS.iter().any(|level| value == level) => "must be one of privileged, baseline, restricted",
                Some(_) | None => return Ok(()),
            };
            Err((format!("metadata.labels[{key}]"), format!("Invalid value: {value}: {why}")))
        },
    )
}
