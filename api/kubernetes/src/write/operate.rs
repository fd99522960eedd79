//! The workload changes that operators may make: replicas, images, restarts, pauses and rollbacks. Any other change
//! would let them start an arbitrary container, which only admins may do.

use serde_json::Value;

use super::{change, defaults};
use crate::kinds::Kind;
use crate::refusal::Refusal;
use crate::view::World;
use crate::view::revision::{self, TEMPLATE_HASH};

/// Annotations that describe a change, and that kubectl keeps.
const HARMLESS: [&str; 3] = [
    "kubernetes.io/change-cause",
    "kubectl.kubernetes.io/restartedAt",
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// # Errors
/// 403 for a change that only admins may make.
pub fn check(world: &World, kind: &Kind, live: Option<&Value>, object: &Value) -> Result<(), Refusal> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let refused = || {
        Refusal::forbidden(format!(
            "{} \"{name}\": operators change replicas and images, restart, pause and undo; the rest needs the role admin",
            kind.resource()
        ))
    };
    let mut before = live.ok_or_else(refused)?.clone();
    change::clean(kind, &mut before);
    defaults::add(kind.kind, &mut before);
    let mut after = object.clone();
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
    let known = world.revisions(kind, namespace, name).into_iter().map(|(_, old)| revision::template(&old));
    if known.map(without_hash).any(|template| revision::hash(&template) == revision::hash(&after["spec"]["template"])) {
        after["spec"]["template"] = before["spec"]["template"].clone();
    }
    if rest(&before) == rest(&after) { Ok(()) } else { Err(refused()) }
}

fn without_hash(mut template: Value) -> Value {
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove(TEMPLATE_HASH);
    }
    template
}

/// The object without what operators may change.
fn rest(object: &Value) -> Value {
    let mut rest = object.clone();
    if let Some(metadata) = rest["metadata"].as_object_mut() {
        metadata.retain(|key, _| ["labels", "annotations", "finalizers", "ownerReferences"].contains(&key.as_str()));
    }
    if let Some(spec) = rest["spec"].as_object_mut() {
        spec.remove("replicas");
        spec.remove("paused");
    }
    for annotations in ["/metadata/annotations", "/spec/template/metadata/annotations"] {
        if let Some(annotations) = rest.pointer_mut(annotations).and_then(Value::as_object_mut) {
            annotations.retain(|key, _| !HARMLESS.contains(&key.as_str()));
        }
    }
    let containers = rest.pointer_mut("/spec/template/spec/containers").and_then(Value::as_array_mut);
    for container in containers.into_iter().flatten().filter_map(Value::as_object_mut) {
        container.remove("image");
    }
    revision::without_empty(&rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::Fake;
    use crate::kinds::known;

    #[test]
    fn operators_scale_and_start_nothing_of_their_own() {
        let world = Fake::default().world();
        let live = json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": {"replicas": 1, "template": {"spec":
            {"containers": [{"name": "a", "image": "x:1"}]}}}});
        let mut stored = live.clone();
        defaults::add("Deployment", &mut stored);
        let may = |path: &str, value: Value| {
            let mut object = stored.clone();
            *object.pointer_mut(path).unwrap() = value;
            check(&world, known("Deployment"), Some(&live), &object).is_ok()
        };
        assert!(may("/spec/replicas", json!(5)) && may("/spec/template/spec/containers/0/image", json!("x:2")));
        assert!(!may("/spec/template/spec/containers/0", json!({"name": "a", "image": "x:1", "command": ["sh"]})));
        assert!(!may("/metadata", json!({"name": "web", "annotations": {"skep.spec": "{}"}})));
        assert!(check(&world, known("Deployment"), None, &stored).is_err());
    }
}
