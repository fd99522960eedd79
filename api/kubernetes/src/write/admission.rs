//! Admission: checks an object's schema, its name, and whether skep can use it.

use serde_json::Value;
use skep_manifest::kube::objects::{Finding, Read};

use crate::kinds::{Class, Kind};
use crate::planner::Inputs;
use crate::refusal::Refusal;
use crate::request::Validation;
use crate::schema::check;
use crate::view::World;

/// Checks what a client sent, before defaults are added. Returns warnings.
///
/// # Errors
/// 400 for values of a wrong type, and for unknown keys when the client wants that.
pub fn check_form(kind: &Kind, object: &Value, validation: Validation) -> Result<Vec<String>, Refusal> {
    // A status is never stored.
    let mut object = object.clone();
    if let Some(map) = object.as_object_mut() {
        map.remove("status");
    }
    let findings = check::check(&kind.schema(), &object);
    if let Some((field, text)) = findings.wrong.first() {
        return Err(Refusal::bad(format!(
            "{} in version \"{}\" cannot be handled as a {}: {field} is {text}",
            kind.kind,
            kind.api_version(),
            kind.kind
        )));
    }
    let lines: Vec<String> = findings.unknown.iter().map(|field| format!("unknown field \"{field}\"")).collect();
    match validation {
        Validation::Strict if !lines.is_empty() => {
            Err(Refusal::bad(format!("strict decoding error: {}", lines.join(", "))))
        }
        Validation::Strict | Validation::Warn => Ok(lines),
        Validation::Ignore => Ok(Vec::new()),
    }
}

/// Checks an object as it will be stored. Returns warnings about what has no effect.
///
/// # Errors
/// 422 with each field that is wrong.
pub fn admit(
    world: &World,
    kind: &Kind,
    namespace: &str,
    old: Option<&Value>,
    object: &Value,
) -> Result<Vec<String>, Refusal> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let invalid = |field: &str, text: String| Err(Refusal::invalid(kind, name, &[(field.to_owned(), text)]));
    if let Class::Refused(advice) = kind.class {
        return invalid("kind", format!("{} is not supported by skep: {advice}", kind.kind))
            .map_err(|refusal| Refusal { warns: true, ..refusal });
    }
    if !is_name(name) {
        let text = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.'";
        return invalid("metadata.name", format!("Invalid value: {name:?}: {text}"));
    }
    if kind.kind == "Namespace" && (name.contains('.') || name.len() > 63) {
        return invalid("metadata.name", format!("Invalid value: {name:?}: a lowercase RFC 1123 label is needed"));
    }
    if let Some(old) = old {
        for field in immutable(kind.kind) {
            if old.pointer(field) != object.pointer(field) {
                let field = field.trim_start_matches('/').replace('/', ".");
                return invalid(&field, "field is immutable: delete the object and create it again".to_owned());
            }
        }
    }
    if let Class::Kept(reason) = kind.class {
        return Ok(vec![format!("the {} is kept without an effect: {reason}", kind.kind)]);
    }
    let is_read =
        kind.is_workload() || matches!(kind.kind, "Service" | "ConfigMap" | "Secret" | "PersistentVolumeClaim");
    let is_revision = crate::view::revision::owner(object).is_some() && kind.kind == "ReplicaSet";
    if !is_read || is_revision {
        return Ok(Vec::new());
    }
    let inputs = Inputs::of(world, namespace);
    let (read, position) = inputs.read(Some(object));
    let is_own = |finding: &&Finding| finding.object == position && !finding.is_missing;
    let problems = read.problems.iter().filter(is_own);
    let causes: Vec<(String, String)> =
        problems.map(|problem| (problem.field.clone(), problem.message.clone())).collect();
    if !causes.is_empty() {
        return Err(Refusal::invalid(kind, name, &causes));
    }
    let warnings = |(read, position): (Read, usize)| -> Vec<String> {
        let own = read.warnings.iter().filter(|warning| warning.object == position);
        // A Service may come before the pods that it selects, and after a StatefulSet.
        let is_early = |text: &str| text.contains("selects no pod") || text.contains("of serviceName is not in");
        let own = own.filter(|warning| !is_early(&warning.message));
        let own = own.filter(|warning| !DEFAULTS.iter().any(|field| warning.field.ends_with(field)));
        own.map(|warning| format!("{}: {}", warning.field, warning.message)).collect()
    };
    let mut found = warnings((read, position));
    // Each warning is reported once, not on every change of the object.
    if let Some(old) = old.filter(|_| !found.is_empty()) {
        let known = warnings(inputs.read(Some(old)));
        found.retain(|warning| !known.contains(warning));
    }
    Ok(found)
}

/// Fields set by defaulting, for which a warning would not help the user.
const DEFAULTS: [&str; 3] = ["spec.revisionHistoryLimit", "spec.progressDeadlineSeconds", "spec.sessionAffinity"];

/// Fields that cannot change, as JSON pointers.
fn immutable(kind: &str) -> &'static [&'static str] {
    match kind {
        "Deployment" | "ReplicaSet" | "DaemonSet" => &["/spec/selector"],
        "StatefulSet" => &["/spec/selector", "/spec/serviceName", "/spec/volumeClaimTemplates"],
        "Job" => &["/spec/template", "/spec/completions"],
        _ => &[],
    }
}

/// A DNS subdomain (RFC 1123).
fn is_name(name: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    !name.is_empty()
        && name.len() <= 253
        && name.starts_with(is_edge)
        && name.ends_with(is_edge)
        && name.chars().all(|c| is_edge(c) || c == '-' || c == '.')
}
