//! Changes of nodes: whether they take pods, and their labels.

use serde_json::Value;
use skep_proto::model::Availability;
use skep_proto::model::kube::placement::{NO_EXECUTE, NO_SCHEDULE, Taint};
use skep_proto::model::role::Role;

use super::change::{RequestedChange, changed};
use super::store::{Decision, Write};
use crate::options::WriteOptions;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::schema::rules::Causes;
use crate::view::World;
use crate::view::node::is_own_label;

pub fn decide(
    world: &World,
    target: &RequestTarget,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<Decision, Refusal> {
    let kind = &target.kind;
    let name = target.name();
    if matches!(change, RequestedChange::Create(_)) {
        return Err(Refusal::no_method("a node comes with docker swarm join"));
    }
    let node = world.node_named(name).ok_or_else(|| Refusal::not_found(kind, name))?;
    let live = world.get(kind, "", name).ok_or_else(|| Refusal::not_found(kind, name))?;
    let (mut object, mut warnings) = changed(target, name, Some(&live), change, options)?;
    let mut causes = Causes::default();
    let mut taints = Vec::new();
    super::admission::validate(world, kind, Some(&live), &object, &mut causes);
    let [old, new] = [&live, &object].map(|node| &node["metadata"]["labels"]);
    for (key, value) in
        new.as_object().into_iter().flatten().filter(|(key, value)| is_own_label(key) && old[key] != **value)
    {
        causes.invalid(format_args!("metadata.labels[{key}]"), value, "skep sets this label");
    }
    if !causes.0.is_empty() {
        return Err(Refusal::invalid(kind, name, &causes.0));
    }
    for taint in object["spec"]["taints"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|taint| taint["key"] != "node.kubernetes.io/unschedulable")
    {
        let [key, value, effect] = ["key", "value", "effect"].map(|field| taint[field].as_str().unwrap_or_default());
        if key.is_empty() || ![NO_SCHEDULE, NO_EXECUTE].contains(&effect) {
            let text = format!("a taint has a key, and the effect {NO_SCHEDULE} or {NO_EXECUTE}");
            return Err(Refusal::invalid(kind, name, &[("spec.taints".to_owned(), text)]));
        }
        taints.push(Taint { key, value, effect }.label());
    }
    let mut spec = node.spec.clone();
    let is_paused = object["spec"]["unschedulable"] == true;
    spec.availability = match (is_paused, spec.availability) {
        (true, Availability::Active) => Availability::Pause,
        (false, _) => Availability::Active,
        (true, other) => other,
    };
    let labels = object["metadata"]["labels"].as_object();
    let labels = labels.into_iter().flatten().filter(|(key, _)| !is_own_label(key));
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    spec.annotations.labels = labels.map(|(key, value)| (key.clone(), text(value))).chain(taints).collect();
    if options.role < Role::Admin && spec.annotations != node.spec.annotations {
        return Err(Refusal::forbidden("operators cordon and drain nodes; labels and taints need the role admin"));
    }
    if object["metadata"].get("annotations").is_some() {
        warnings.push("metadata.annotations: nodes keep no annotations: use labels".to_owned());
    }
    object["status"] = live["status"].clone();
    let write = (spec != node.spec).then(|| Write::UpdateNode(node.id, node.meta.version, spec));
    Ok(Decision::new(write, object, warnings).rereading(name))
}
