//! Earlier templates of workloads: ReplicaSets of Deployments, ControllerRevisions of StatefulSets and DaemonSets. kubectl
//! lists them (`rollout history`) and writes one back (`rollout undo`).

use serde_json::{Value, json};
use skep_proto::digest::fnv1a;
pub use skep_proto::labels::TEMPLATE_LABEL;
use skep_proto::model::{Document, Task};

use super::World;
use super::meta::{self, uid};
use super::status::Counts;
use crate::kinds::{Kind, known};

/// Annotation of a Deployment and its ReplicaSets, from which history is made.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
/// Label of ReplicaSets that kubectl leaves out when it compares templates.
pub const TEMPLATE_HASH: &str = "pod-template-hash";

/// Label of the pods of StatefulSets and DaemonSets.
pub const REVISION_HASH: &str = "controller-revision-hash";

/// The kind of a workload's revisions; `None` for kinds without a history.
pub fn kind_of(workload: &Kind) -> Option<&'static Kind> {
    match workload.kind {
        "Deployment" => Some(known("ReplicaSet")),
        "StatefulSet" | "DaemonSet" => Some(known("ControllerRevision")),
        _ => None,
    }
}

/// Hashes a template into the alphabet that Kubernetes uses, which has no vowels and so cannot spell words.
pub fn hash(template: &Value) -> String {
    let mut hash = fnv1a(without_empty(template).to_string().as_bytes());
    let letters = b"bcdfghjklmnpqrstvwxz2456789";
    let digit = |_| {
        let letter = letters[(hash % letters.len() as u64) as usize];
        hash /= letters.len() as u64;
        char::from(letter)
    };
    (0..10).map(digit).collect()
}

/// Removes the empty fields that typed clients add, such as `resources: {}`.
pub fn without_empty(value: &Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null => true,
        Value::Object(map) => map.is_empty(),
        Value::Array(list) => list.is_empty(),
        _ => false,
    };
    match value {
        Value::Object(map) => {
            let members = map.iter().map(|(key, value)| (key.clone(), without_empty(value)));
            Value::Object(members.filter(|(_, value)| !is_empty(value)).collect())
        }
        Value::Array(list) => list.iter().map(without_empty).collect(),
        plain => plain.clone(),
    }
}

/// The revision of a workload's current template, with this number.
pub fn make(workload: &Document, object: &Value, number: u64) -> Option<Value> {
    let kind = crate::kinds::named(object["kind"].as_str()?)?;
    let template = &object["spec"]["template"];
    let hash = hash(template);
    let mut labels = template["metadata"]["labels"].clone();
    if !labels.is_object() {
        labels = json!({});
    }
    let owner = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "name": workload.name(),
        "uid": uid(workload.id.0), "controller": true, "blockOwnerDeletion": true});
    let mut metadata = json!({"name": format!("{}-{hash}", workload.name()), "namespace": workload.namespace(),
        "ownerReferences": [owner], "annotations": {}});
    if kind_of(kind)?.kind == "ControllerRevision" {
        let mut whole = template.clone();
        whole["$patch"] = json!("replace");
        metadata["labels"] = labels;
        return Some(json!({"metadata": metadata, "data": {"spec": {"template": whole}}, "revision": number}));
    }
    labels[TEMPLATE_HASH] = json!(hash);
    metadata["labels"] = labels.clone();
    metadata["annotations"][REVISION] = json!(number.to_string());
    if let Some(cause) = object["metadata"]["annotations"].get("kubernetes.io/change-cause") {
        metadata["annotations"]["kubernetes.io/change-cause"] = cause.clone();
    }
    let mut template = template.clone();
    template["metadata"]["labels"] = labels;
    let mut selector = object["spec"]["selector"].clone();
    selector["matchLabels"][TEMPLATE_HASH] = json!(hash);
    Some(json!({"metadata": metadata, "spec": {"replicas": 0, "selector": selector, "template": template}}))
}

/// `metadata` and `spec` of the pods of a revision.
pub fn template(revision: &Value) -> Value {
    let mut template = revision.pointer("/spec/template").or_else(|| revision.pointer("/data/spec/template")).cloned();
    if let Some(template) = template.as_mut().and_then(Value::as_object_mut) {
        template.remove("$patch");
    }
    template.unwrap_or_default()
}

/// A template without the label that its ReplicaSet adds.
pub fn without_hash(mut template: Value) -> Value {
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove(TEMPLATE_HASH);
    }
    template
}

/// The number of a revision.
pub fn number(object: &Value) -> u64 {
    let written = object["metadata"]["annotations"][REVISION].as_str().and_then(|text| text.parse().ok());
    written.or_else(|| object["revision"].as_u64()).unwrap_or(0)
}

#[derive(PartialEq)]
pub struct RevisionOwner<'a> {
    pub kind: &'a str,
    pub name: &'a str,
}

/// The workload that an object is a revision of.
pub fn owner(object: &Value) -> Option<RevisionOwner<'_>> {
    let owner = object["metadata"]["ownerReferences"].as_array()?.iter().find(|owner| owner["controller"] == true)?;
    // Other controllers own such objects too.
    let kind = crate::kinds::named(owner["kind"].as_str()?).filter(|kind| owner["apiVersion"] == kind.api_version())?;
    (object["kind"] == kind_of(kind)?.kind).then_some(RevisionOwner { kind: kind.kind, name: owner["name"].as_str()? })
}

impl World {
    /// The revisions of a workload, oldest first.
    pub fn revisions(&self, kind: &Kind, namespace: &str, name: &str) -> Vec<(std::sync::Arc<Document>, Value)> {
        let Some(of) = kind_of(kind) else { return Vec::new() };
        let prefix = format!("{}/{namespace}/{name}-", of.resource());
        let read = self.0.documents(&prefix).into_iter().map(|document| {
            let object = meta::content(&document);
            (document, object)
        });
        let mut found: Vec<_> =
            read.filter(|(_, object)| owner(object) == Some(RevisionOwner { kind: kind.kind, name })).collect();
        found.sort_by_key(|(_, object)| number(object));
        found
    }

    /// A ReplicaSet that is a Deployment's: it has the pods of its template.
    pub fn replica_set(&self, document: &Document) -> Value {
        let mut object = meta::stored(document);
        let deployment = known("Deployment");
        let owner = owner(&object).and_then(|owner| self.document(deployment, document.namespace(), owner.name));
        let counts = owner.as_ref().and_then(|owner| {
            let service = self.service_of(owner)?;
            let hash = document.name().strip_prefix(owner.name())?.strip_prefix('-')?;
            let tasks = self.0.tasks_of(service.id);
            let newest = self.revisions(deployment, owner.namespace(), owner.name()).pop()?.0;
            let is_newest = newest.id == document.id;
            // Tasks without the label count towards the newest revision.
            let of_task = |task: &Task| task.service_labels.get(TEMPLATE_LABEL).map_or(is_newest, |of| of == hash);
            let (own, others): (Vec<Task>, Vec<Task>) = tasks.into_iter().partition(of_task);
            let counts = Counts::of(&service, &own, service.iteration());
            // During a rollout each one desires the pods that it has.
            let has_all = is_newest && Counts::of(&service, &others, service.iteration()).live == 0;
            Some((if has_all { counts.desired } else { 0 }, counts.live, counts.ready, counts.available))
        });
        let (desired, live, ready, available) = counts.unwrap_or_default();
        object["spec"]["replicas"] = json!(if live > 0 && desired == 0 { live } else { desired });
        object["status"] = json!({"observedGeneration": 1, "replicas": live, "fullyLabeledReplicas": live,
            "readyReplicas": ready, "availableReplicas": available});
        object
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_has_one_name() {
        let one = json!({"a": 1, "b": 2});
        let other = json!({"b": 2, "a": 1, "c": {"d": null}});
        assert_eq!(hash(&one), hash(&other));
        assert_ne!(hash(&one), hash(&json!({"a": 1})));
    }
}
