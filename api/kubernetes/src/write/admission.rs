//! Admission: checks an object's schema, its name, and whether skep can use it.

use serde_json::{Value, json};
use skep_manifest::ProblemKind;
use skep_manifest::kube::PROVISIONER;
use skep_manifest::kube::objects::{Finding, Read};

use crate::custom;
use crate::kinds::{Class, DEFINITION, Kind, MUTATING, VALIDATING};
use crate::metadata::Metadata;
use crate::names::{is_label, is_subdomain};
use crate::options::Validation;
use crate::planner::{Inputs, read_shared};
use crate::rbac;
use crate::refusal::Refusal;
use crate::schema::check::{self, Empty};
use crate::schema::rules::{self, Causes};
use crate::schema::{METADATA, Path};
use crate::view::World;
use crate::view::hidden::HIDDEN_TEMPLATE;

use crate::view::workload::is_suspended_job;

/// Bytes of all values of a ConfigMap or Secret, as in Kubernetes.
const MAX_DATA: usize = 1 << 20;

/// Checks what a client sent, before defaults are added, and removes its unknown keys. Returns warnings.
///
/// # Errors
/// 400 for values of a wrong type, and for unknown keys when the client wants that.
pub fn check_form(
    kind: &Kind,
    object: &mut Value,
    validation: Validation,
    empty: Empty,
) -> Result<Vec<String>, Refusal> {
    if !object.is_object() {
        return Err(Refusal::bad("the result is no object"));
    }
    let findings = match kind.custom() {
        Some(custom) => custom.prune(object, empty),
        None => check::check_at(kind.schema(), object, &Path::Root, empty),
    };
    if let Some((field, text)) = findings.wrong.first() {
        return Err(Refusal::bad(format!(
            "{} in version \"{}\" cannot be handled as a {}: {field} is {text}",
            kind.name(),
            kind.api_version(),
            kind.name()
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

/// Gives an object the form in which a webhook gets it: without unknown keys, and with its defaults. The object of a
/// subresource with another kind stays as it is.
pub fn normalise(kind: &Kind, object: &mut Value) -> Result<(), Refusal> {
    if object["kind"] == kind.name() {
        check_form(kind, object, Validation::Ignore, Empty::Removed)?;
        add_defaults(kind, object);
    }
    Ok(())
}

pub fn add_defaults(kind: &Kind, object: &mut Value) {
    match kind.custom() {
        Some(custom) => custom.complete(object),
        None => crate::schema::complete(kind.schema(), object),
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
    let needs_pod_network = matches!(kind.kind, "NetworkPolicy" | "PersistentVolume");
    if needs_pod_network && world.pod_subnet().is_none() {
        let text = "needs a free subnet for pods in the cluster's address pools";
        return invalid("kind", format!("{} {text}", kind.kind));
    }
    let mut causes = Causes::default();
    let warnings = validate(world, kind, old, object, &mut causes);
    if !causes.0.is_empty() {
        return Err(Refusal::invalid(kind, name, &causes.0));
    }
    // A terminating object is no longer planned, and must get rid of its finalizers whatever it holds.
    if kind.custom().is_some() || Metadata::read(object).is_terminating() {
        return Ok(warnings);
    }
    if matches!(kind.kind, "ConfigMap" | "Secret") && data_bytes(kind, object) > MAX_DATA {
        return invalid("data", format!("Too long: may not be more than {MAX_DATA} bytes"));
    }
    let templates = ["/spec/template", "/spec/jobTemplate/spec/template"].iter().filter_map(|at| object.pointer(at));
    if templates.into_iter().any(|template| template["metadata"]["annotations"].get(HIDDEN_TEMPLATE).is_some()) {
        let text = "this copy was read by a viewer or operator, and lacks values: read it with the role admin";
        return invalid("spec.template", text.to_owned());
    }
    if is_suspended_job(object) && old.is_some_and(|old| !is_suspended_job(old)) {
        let text = "a Job can be suspended only from its creation on: delete it to stop its pods";
        return invalid("spec.suspend", text.to_owned());
    }
    if matches!(kind.kind, "Endpoints" | "EndpointSlice") {
        return super::endpoints::admit(world, kind, old, object);
    }
    if rbac::is_binding(kind.kind)
        && object["roleRef"]["kind"] != "ClusterRole"
        && !(kind.namespaced && object["roleRef"]["kind"] == "Role")
    {
        return invalid("roleRef.kind", "Unsupported value: a ClusterRole, or in a RoleBinding a Role".to_owned());
    }
    let is_own_class = kind.kind == "StorageClass" && object["provisioner"] == PROVISIONER;
    let is_shared = is_own_class || kind.kind == "PersistentVolume";
    if let (Class::Kept(reason), false) = (kind.class, is_own_class) {
        return Ok(vec![format!("the {} is kept without an effect: {reason}", kind.kind)]);
    }
    if !(kind.is_read() || is_shared) || crate::view::revision::owner(object).is_some() {
        return Ok(Vec::new());
    }
    let inputs = Inputs::of(world, namespace);
    let read_with = |object: &Value| match is_shared {
        true => (read_shared(world, object), 0),
        false => inputs.read(Some(object)),
    };
    let (read, position) = read_with(object);
    let is_own = |finding: &&Finding| finding.object == position && finding.kind != ProblemKind::Missing;
    let problems = read.problems.iter().filter(is_own);
    let causes: Vec<(String, String)> =
        problems.map(|problem| (problem.field.clone(), problem.message.clone())).collect();
    if !causes.is_empty() {
        return Err(Refusal::invalid(kind, name, &causes));
    }
    let warnings = |object: &Value, (read, position): (Read, usize)| -> Vec<Finding> {
        // A Service may come before the pods that it selects, and after a StatefulSet.
        let may_come = |one: &Finding| matches!(one.kind, ProblemKind::Missing | ProblemKind::Awaited);
        let own = read.warnings.into_iter().filter(|one| one.object == position && !may_come(one));
        own.filter(|warning| !is_usual(object, &warning.field)).collect()
    };
    let mut found = warnings(object, (read, position));
    // Each warning is reported once, not on every change of the object.
    if !found.is_empty()
        && let Some(old) = old
    {
        let known = warnings(old, read_with(old));
        found.retain(|new| !known.iter().any(|old| (&old.field, &old.message) == (&new.field, &new.message)));
    }
    match found.iter().find(|warning| warning.kind == ProblemKind::RefusedIfNew) {
        Some(refused) => invalid(&refused.field, refused.message.clone()),
        None => Ok(found.iter().map(|warning| format!("{}: {}", warning.field, warning.message)).collect()),
    }
}

/// Checks what Kubernetes checks. What was wrong in `old` too is let pass, so that a stored object can always be
/// changed. Returns warnings.
pub fn validate(world: &World, kind: &Kind, old: Option<&Value>, object: &Value, causes: &mut Causes) -> Vec<String> {
    let by_rules = |object: &Value| {
        let mut found = Causes::default();
        match kind.custom() {
            Some(_) => {
                rules::validate(METADATA, &object["metadata"], &Path::Field(&Path::Root, "metadata"), &mut found)
            }
            None => rules::validate(kind.schema(), object, &Path::Root, &mut found),
        }
        found.0
    };
    causes.0 = by_rules(object);
    match old {
        Some(old) => {
            let known = if causes.0.is_empty() { Vec::new() } else { by_rules(old) };
            causes.0.retain(|cause| !known.contains(cause));
            super::immutable::check(kind, old, object, causes);
        }
        None => check_name(kind, &object["metadata"]["name"], causes),
    }
    if matches!(kind.kind, MUTATING | VALIDATING) {
        crate::webhook::check::configuration(object, causes);
    }
    if kind.kind == DEFINITION {
        custom::admission::check(world, old, object, causes);
    }
    kind.custom().map(|custom| custom.validate(object, old, causes)).unwrap_or_default()
}

fn check_name(kind: &Kind, value: &Value, causes: &mut Causes) {
    let name = value.as_str().unwrap_or_default();
    let is_segment = || {
        ![".", ".."].contains(&name)
            && name.len() <= 253
            && name.chars().all(|c| c.is_ascii_graphic() && !"/%".contains(c))
    };
    let (is_valid, form) = match kind.kind {
        _ if name.is_empty() => return causes.add("metadata.name", "Required value: name or generateName is required"),
        "Namespace" | "Service" => (is_label(name), "a lowercase RFC 1123 label is needed"),
        // Events are named after their objects.
        other if kind.group() == rbac::GROUP || other == "Event" => {
            (is_segment(), "may not be '.' or '..', or contain '/' or '%'")
        }
        _ => (
            is_subdomain(name),
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.'",
        ),
    };
    if !is_valid {
        causes.invalid("metadata.name", value, form);
    }
}

fn data_bytes(kind: &Kind, object: &Value) -> usize {
    let texts = |key: &str| object[key].as_object().into_iter().flatten().filter_map(|(_, value)| value.as_str());
    let decoded = |text: &str| text.trim_end_matches('=').len() * 3 / 4;
    let data = texts("data").map(|text| if kind.kind == "Secret" { decoded(text) } else { text.len() });
    data.chain(texts("binaryData").map(decoded)).sum()
}

/// Whether a field without an effect has its default, or is so common that a warning would say nothing. The manual
/// lists the latter. The deadline has no effect only under `skep apply`.
fn is_usual(object: &Value, field: &str) -> bool {
    let pointer = format!("/{}", field.replace(['.', '['], "/").replace(']', ""));
    let has = |default: Value| object.pointer(&pointer) == Some(&default);
    match field.rsplit('.').next().unwrap_or_default() {
        "successfulJobsHistoryLimit" => has(json!(3)),
        "failedJobsHistoryLimit" => has(json!(1)),
        "revisionHistoryLimit" => has(json!(10)),
        "sessionAffinity" => has(json!("None")),
        "supplementalGroupsPolicy" => has(json!("Merge")),
        "terminationMessagePath" => has(json!("/dev/termination-log")),
        "terminationMessagePolicy" => has(json!("File")),
        "reclaimPolicy" | "progressDeadlineSeconds" | "fsGroupChangePolicy" => true,
        _ => field.ends_with("spec.resources") || field.ends_with("requests.ephemeral-storage"),
    }
}
