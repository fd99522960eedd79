//! What viewers and operators see of objects: the fields that `schema/fields.txt` marks, and the metadata of custom
//! resources. Of other fields they see at most that there is a value.

use serde_json::{Value, json};
use skep_docker_json::visible::HIDDEN;
use skep_proto::settings::is_confidential;

use super::revision;
use crate::kinds::Kind;
use crate::schema::{METADATA, Shape, message};

/// Annotations that repeat parts of the manifest.
const COPIES: [&str; 3] = ["kubectl.kubernetes.io/last-applied-configuration", "skep.spec", "skep.networks"];
/// Annotation of a pod template with hidden values: the name of its revision. With it `kubectl rollout undo` can tell
/// templates apart that differ only in those values.
pub const HIDDEN_TEMPLATE: &str = skep_proto::labels::HIDDEN_TEMPLATE_ANNOTATION;

/// Whether roles below admin see objects of a kind at all.
pub fn is_visible(kind: &Kind) -> bool {
    kind.custom().is_some() || message(kind.schema()).is_some_and(|message| message.visible.contains("metadata"))
}

pub fn hide(kind: &Kind, object: &mut Value) {
    if kind.custom().is_some() {
        // Nothing says which of its fields hold secrets. The owners of fields name the items of lists.
        let mut metadata = object["metadata"].take();
        metadata.as_object_mut().map(|metadata| metadata.remove("managedFields"));
        reduce(METADATA, &mut metadata);
        *object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata});
        return;
    }
    // Helm can keep its releases, with their Secrets, in ConfigMaps.
    if kind.kind == "ConfigMap" && object["metadata"]["labels"]["owner"] == "helm" {
        object["data"] = Value::Null;
    }
    // Its message is the error of a pod, which may quote a program's output.
    if kind.kind == "Event" && object["reason"] == "Failed" {
        for key in ["message", "note"] {
            if let Some(text) = object.get_mut(key) {
                *text = json!(HIDDEN);
            }
        }
    }
    if let Some(data) = object.get_mut("data")
        && kind.kind == "ControllerRevision"
    {
        let mut template = revision::template(&json!({"data": data}));
        hide_template(&mut template);
        template["$patch"] = json!("replace");
        *data = json!({"spec": {"template": template}});
    }
    reduce(kind.schema(), object);
}

/// Returns whether it hid anything.
pub fn hide_template(template: &mut Value) -> bool {
    if !template.is_object() {
        *template = json!({});
    }
    let hash = revision::hash(&revision::without_hash(template.clone()));
    let hides = reduce("v1.PodTemplateSpec", template);
    if hides && (template["metadata"].is_null() || template["metadata"].is_object()) {
        let annotations = &mut template["metadata"]["annotations"];
        if annotations.is_null() || annotations.is_object() {
            annotations[HIDDEN_TEMPLATE] = json!(hash);
        }
    }
    hides
}

/// Reduces a message to its visible fields; returns whether it hid anything.
fn reduce(name: &str, object: &mut Value) -> bool {
    let (Some(message), Value::Object(map)) = (message(name), &mut *object) else { return !object.take().is_null() };
    let mut hides = false;
    if let Some(annotations) = map.get_mut("annotations").and_then(Value::as_object_mut) {
        COPIES.iter().for_each(|copy| hides |= annotations.remove(*copy).is_some());
    }
    // Labels of a service that kubectl has not created appear as either.
    for (_, texts) in map.iter_mut().filter(|(key, _)| ["annotations", "labels"].contains(&key.as_str())) {
        for (_, text) in texts.as_object_mut().into_iter().flatten().filter(|(key, _)| is_confidential(key)) {
            *text = json!(HIDDEN);
            hides = true;
        }
    }
    map.retain(|key, value| match message.names.get(key.as_str()) {
        _ if value.is_null() => true,
        Some(shape) if message.visible.contains(key.as_str()) => {
            hides |= reduce_value(shape, value);
            true
        }
        None if ["apiVersion", "kind"].contains(&key.as_str()) => true,
        shape => {
            hides = true;
            shape.and_then(placeholder).map(|placeholder| *value = placeholder).is_some()
        }
    });
    hides
}

fn reduce_value(shape: &Shape, value: &mut Value) -> bool {
    match (shape, value) {
        (Shape::Message("v1.PodTemplateSpec"), template) => hide_template(template),
        (Shape::Message(name), value) => reduce(name, value),
        (Shape::List(inner), Value::Array(items)) => {
            items.iter_mut().fold(false, |any, item| any | reduce_value(inner, item))
        }
        (Shape::Map(inner), Value::Object(map)) => {
            map.values_mut().fold(false, |any, item| any | reduce_value(inner, item))
        }
        (Shape::Plain(_) | Shape::List(_) | Shape::Map(_), _) => false,
    }
}

fn placeholder(shape: &Shape) -> Option<Value> {
    match shape {
        Shape::Plain('s' | 'S') => Some(json!(HIDDEN)),
        Shape::List(inner) => placeholder(inner).map(|item| json!([item])),
        Shape::Plain(_) | Shape::Map(_) | Shape::Message(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{KINDS, known};

    #[test]
    fn only_marked_fields_are_shown() {
        let mut pod = json!({"kind": "Pod", "later": "x", "metadata": {"annotations": {COPIES[0]: "x", "a": "b", "skep.backup.dump": "x"}},
            "spec": {"containers": [{"name": "a", "args": ["x", "x"], "later": "x",
                "livenessProbe": {"httpGet": {"port": 80, "httpHeaders": [{"name": "Token", "value": "x"}]}},
                "env": [{"name": "A", "value": "x"}, {"name": "B", "valueFrom": {}}]}]}});
        hide(known("Pod"), &mut pod);
        assert_eq!(
            pod,
            json!({"kind": "Pod", "metadata": {"annotations": {"a": "b", "skep.backup.dump": HIDDEN}},
            "spec": {"containers": [{"name": "a", "args": [HIDDEN],
                "livenessProbe": {"httpGet": {"port": 80, "httpHeaders": [{"name": "Token", "value": HIDDEN}]}},
                "env": [{"name": "A", "value": HIDDEN}, {"name": "B", "valueFrom": {}}]}]}})
        );
        assert_eq!(KINDS.iter().filter(|kind| !is_visible(kind)).map(|kind| kind.kind).collect::<Vec<_>>(), ["Secret"]);
    }
}
