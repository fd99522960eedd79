//! Admission: checks an object's schema, its name, and whether skep can use it.

use serde_json::Value;
use skep_manifest::ProblemKind;
use skep_manifest::kube::PROVISIONER;
use skep_manifest::kube::objects::{Finding, Read};
use skep_proto::model::protection::is_reserved;

use crate::kinds::{Class, Kind};
use crate::options::Validation;
use crate::planner::{Inputs, read_shared};
use crate::rbac;
use crate::refusal::Refusal;
use crate::schema::check;
use crate::view::World;
use crate::view::hidden::HIDDEN_TEMPLATE;
use crate::view::meta::is_subdomain;
use crate::view::revision::without_empty;
use crate::view::workload::is_suspended_job;

/// Bytes of all values of a ConfigMap or Secret, as in Kubernetes.
const MAX_DATA: usize = 1 << 20;

/// Checks what a client sent, before defaults are added, and removes its status and unknown keys. Returns warnings.
///
/// # Errors
/// 400 for values of a wrong type, and for unknown keys when the client wants that.
pub fn check_form(kind: &Kind, object: &mut Value, validation: Validation) -> Result<Vec<String>, Refusal> {
    if let Some(map) = object.as_object_mut() {
        map.remove("status");
    }
    let findings = check::check(&kind.schema(), object);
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
    let is_new_kind = matches!(kind.kind, "NetworkPolicy" | "PersistentVolume");
    if is_new_kind && world.pod_subnet().is_none() {
        let text = "needs release 0.3.0 on all nodes, and a free subnet for pods in the cluster's address pools";
        return invalid("kind", format!("{} {text}", kind.kind));
    }
    // Names in RBAC need only be a segment of a path.
    let is_segment = !["", ".", ".."].contains(&name)
        && name.len() <= 253
        && name.chars().all(|c| c.is_ascii_graphic() && !"/%".contains(c));
    if !(is_subdomain(name) || (kind.group == rbac::GROUP && is_segment)) {
        let text = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.'";
        return invalid("metadata.name", format!("Invalid value: {name:?}: {text}"));
    }
    if kind.kind == "Namespace" && (name.contains('.') || name.len() > 63) {
        return invalid("metadata.name", format!("Invalid value: {name:?}: a lowercase RFC 1123 label is needed"));
    }
    if matches!(kind.kind, "ConfigMap" | "Secret") && data_bytes(kind, object) > MAX_DATA {
        return invalid("data", format!("Too long: may not be more than {MAX_DATA} bytes"));
    }
    let templates = ["/spec/template", "/spec/jobTemplate/spec/template"].iter().filter_map(|at| object.pointer(at));
    if templates.into_iter().any(|template| template["metadata"]["annotations"].get(HIDDEN_TEMPLATE).is_some()) {
        let text = "this copy was read by a viewer or operator, and lacks values: read it with the role admin";
        return invalid("spec.template", text.to_owned());
    }
    if let Some(old) = old {
        if is_suspended_job(object) && !is_suspended_job(old) {
            let text = "a Job can be suspended only from its creation on: delete it to stop its pods";
            return invalid("spec.suspend", text.to_owned());
        }
        let is_frozen = old["immutable"] == true;
        for field in if is_frozen { &["/data", "/binaryData", "/immutable"] } else { immutable(kind.kind) } {
            // Earlier releases set `completions` of every Job.
            let is_dropped = *field == "/spec/completions" && object.pointer(field).is_none();
            if essence(old.pointer(field)) != essence(object.pointer(field)) && !is_dropped {
                let field = field.trim_start_matches('/').replace('/', ".");
                return invalid(&field, "field is immutable: delete the object and create it again".to_owned());
            }
        }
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
    let is_revision = crate::view::revision::owner(object).is_some() && kind.kind == "ReplicaSet";
    if !(kind.is_read() || is_shared) || is_revision {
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
    let warnings = |(read, position): (Read, usize)| -> Vec<Finding> {
        // A Service may come before the pods that it selects, and after a StatefulSet.
        let own = read.warnings.into_iter().filter(|one| one.object == position && one.kind != ProblemKind::Missing);
        own.filter(|warning| !USUAL.iter().any(|field| warning.field.ends_with(field))).collect()
    };
    let mut found = warnings((read, position));
    // Each warning is reported once, not on every change of the object.
    if let Some(old) = old.filter(|_| !found.is_empty()) {
        let known = warnings(read_with(old));
        found.retain(|new| !known.iter().any(|old| (&old.field, &old.message) == (&new.field, &new.message)));
    }
    match found.iter().find(|warning| warning.kind == ProblemKind::RefusedIfNew) {
        Some(refused) => invalid(&refused.field, refused.message.clone()),
        None => Ok(found.iter().map(|warning| format!("{}: {}", warning.field, warning.message)).collect()),
    }
}

fn data_bytes(kind: &Kind, object: &Value) -> usize {
    let texts = |key: &str| object[key].as_object().into_iter().flatten().filter_map(|(_, value)| value.as_str());
    let decoded = |text: &str| text.trim_end_matches('=').len() * 3 / 4;
    let data = texts("data").map(|text| if kind.kind == "Secret" { decoded(text) } else { text.len() });
    data.chain(texts("binaryData").map(decoded)).sum()
}

/// A field without what typed clients add to it or drop from it, and without the backups and standbys of claim
/// templates, which may change.
fn essence(field: Option<&Value>) -> Option<Value> {
    let mut field = field?.clone();
    let claims = field.as_array_mut().into_iter().flatten();
    for metadata in claims.filter_map(|claim| claim.get_mut("metadata")?.as_object_mut()) {
        let mut annotations = metadata.remove("annotations").unwrap_or_default();
        annotations.as_object_mut().into_iter().for_each(|all| all.retain(|key, _| !is_reserved(key)));
        if annotations.as_object().is_some_and(|all| !all.is_empty()) {
            metadata.insert("annotations".to_owned(), annotations);
        }
    }
    let mut field = without_empty(&field);
    for claim in field.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        claim.retain(|key, _| !["apiVersion", "kind", "status"].contains(&key.as_str()));
    }
    Some(field)
}

/// Fields without an effect that defaulting or most charts set, so that a warning would say nothing. The manual lists
/// them.
const USUAL: [&str; 9] = [
    "spec.revisionHistoryLimit",
    "spec.progressDeadlineSeconds",
    "spec.sessionAffinity",
    "spec.resources",
    ".fsGroupChangePolicy",
    ".supplementalGroupsPolicy",
    ".ephemeral-storage",
    ".terminationMessagePath",
    ".terminationMessagePolicy",
];

/// Fields that cannot change, as JSON pointers.
fn immutable(kind: &str) -> &'static [&'static str] {
    match kind {
        "Deployment" | "ReplicaSet" | "DaemonSet" => &["/spec/selector"],
        "StatefulSet" => &["/spec/selector", "/spec/serviceName", "/spec/volumeClaimTemplates"],
        "RoleBinding" | "ClusterRoleBinding" => &["/roleRef/kind", "/roleRef/name"],
        "PersistentVolume" => &["/spec/hostPath/path", "/spec/local/path", "/spec/nfs/path", "/spec/nfs/server"],
        "Job" => &["/spec/template", "/spec/completions"],
        _ => &[],
    }
}
