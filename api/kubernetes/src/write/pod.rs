//! Rules for writes of pods. A bare pod is stored whole; a write to a workload's pod goes to its record.

use serde_json::{Value, json};
use skep_core::stacks::Draft;
use skep_proto::model::Document;
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::kube::record::PodRecord;

use super::admission;
use super::change::clean;
use super::store::{Decision, Write};
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::schema::complete;
use crate::schema::rules::Causes;
use crate::selector::selects;
use crate::view::origin::Origin;
use crate::view::record::status_of_clients;
use crate::view::revision::without_empty;
use crate::view::{World, finished, meta};

const LISTS: [&str; 2] = ["containers", "initContainers"];

/// Replaces what is only shown of a bare pod, such as its node, by what is stored.
///
/// # Errors
/// 422 if more of its spec changes than Kubernetes allows.
pub fn update(target: &RequestTarget, live: &Value, document: &Document, object: &mut Value) -> Result<(), Refusal> {
    let stored = meta::stored(document);
    let mut spec = std::mem::take(&mut object["spec"]);
    object["spec"] = stored["spec"].clone();
    let mut wanted = live["spec"].clone();
    for to in [&mut wanted, &mut object["spec"]] {
        for list in LISTS {
            for (at, container) in to.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().enumerate() {
                container["image"] = spec[list][at]["image"].clone();
            }
        }
        spec.get("tolerations").inspect(|tolerations| to["tolerations"] = (*tolerations).clone());
    }
    // A manifest does not name the node that the pod got.
    for key in ["nodeName", "ephemeralContainers"] {
        if let Some(value) = wanted.get(key)
            && spec.is_object()
            && spec.get(key).is_none()
        {
            spec[key] = value.clone();
        }
    }
    if !is_same(&wanted, &spec) {
        let text = "Forbidden: pod updates may not change fields other than images and tolerations: delete the pod and create it again";
        return Err(Refusal::invalid(&target.kind, target.name(), &[("spec".to_owned(), text.to_owned())]));
    }
    set_status(object, live, &stored["status"]);
    Ok(())
}

/// A write to a workload's pod.
pub fn record(
    world: &World,
    target: &RequestTarget,
    live: &Value,
    mut object: Value,
    mut warnings: Vec<String>,
) -> Result<Decision, Refusal> {
    let kind = &target.kind;
    let namespace = target.namespace();
    let name = target.name();
    if !is_same(&live["spec"], &object["spec"]) {
        return Err(Refusal::forbidden(format!("pods \"{name}\" belongs to its workload: change the template there")));
    }
    let mut causes = Causes::default();
    admission::validate(world, kind, Some(live), &object, &mut causes);
    if !causes.0.is_empty() {
        return Err(Refusal::invalid(kind, name, &causes.0));
    }
    warnings.extend(stays_a_replica(world, target, live, &object));
    let path = Kind::Pod.path(namespace, name);
    let stored = world.0.document(&path);
    let uid = live["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
    let known = stored.as_ref().map(|stored| stored.read::<PodRecord>()).transpose()?.filter(|known| known.uid == uid);
    let mut answer = object.clone();
    answer["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
    if without_empty(&answer) == without_empty(live) {
        return Ok(Decision::new([], live.clone(), warnings));
    }
    set_status(&mut object, live, known.as_ref().and_then(|known| known.pod.get("status")).unwrap_or(&Value::Null));
    clean(kind, &mut object);
    let record = PodRecord { uid, pod: object.as_object().cloned().unwrap_or_default() };
    let write = Write::Put(Draft::new(stored.as_deref(), path, record.content()).into_document(&mut rand::rng()));
    Ok(Decision::new([write], finished(kind, answer), warnings).rereading(name))
}

fn is_same(a: &Value, b: &Value) -> bool {
    let [a, b] = [a, b].map(|spec| {
        let mut pod = json!({"spec": spec});
        complete("v1.Pod", &mut pod);
        without_empty(&pod)
    });
    a == b
}

/// Reduces the status of `object` to the part that is stored.
fn set_status(object: &mut Value, live: &Value, stored: &Value) {
    let status = status_of_clients(&object["status"], &live["status"], stored);
    crate::patch::merge(object, &json!({"status": null}));
    crate::patch::merge(object, &json!({"status": status}));
}

/// Kubernetes would release the pod, and start another one.
fn stays_a_replica(world: &World, target: &RequestTarget, live: &Value, object: &Value) -> Option<String> {
    let origin = Origin::of_task(&world.pod_task(target.namespace(), target.name())?.task);
    let workload = world.get(crate::kinds::known(origin.kind), &origin.namespace, &origin.name)?;
    let is_selected = |pod: &Value| selects(&workload["spec"]["selector"], &pod["metadata"]["labels"]);
    let has_other_owners = live["metadata"]["ownerReferences"] != object["metadata"]["ownerReferences"];
    let text = || {
        format!("the pod stays a replica of the {} {}, which starts no other in its place", origin.kind, origin.name)
    };
    (has_other_owners || (is_selected(live) && !is_selected(object))).then(text)
}
