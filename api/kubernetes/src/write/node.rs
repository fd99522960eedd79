//! Changes of nodes: whether they take pods, and their labels.

use serde_json::Value;
use skep_proto::model::Availability;
use skep_proto::model::role::Role;

use super::change::{Change, changed};
use super::store::{Decision, Write};
use crate::options::WriteOptions;
use crate::refusal::Refusal;
use crate::request::Target;
use crate::view::World;
use crate::view::node::is_own_label;

pub fn decide(world: &World, target: &Target, change: &Change, options: &WriteOptions) -> Result<Decision, Refusal> {
    let (kind, name) = (target.kind, target.name());
    if matches!(change, Change::Create(_)) {
        return Err(Refusal::no_method("a node comes with docker swarm join"));
    }
    let node = world.node_named(name).ok_or_else(|| Refusal::not_found(kind, name))?;
    let live = world.get(kind, "", name).ok_or_else(|| Refusal::not_found(kind, name))?;
    let (mut object, mut warnings) = changed(kind, name, Some(&live), change, options)?;
    let own = |taint: &&Value| taint["key"] != "node.kubernetes.io/unschedulable";
    if object["spec"]["taints"].as_array().is_some_and(|taints| taints.iter().any(|taint| own(&taint))) {
        let text = "nodes have no taints: label the node, and select it by nodeSelector".to_owned();
        return Err(Refusal::invalid(kind, name, &[("spec.taints".to_owned(), text)]));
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
    spec.annotations.labels = labels.map(|(key, value)| (key.clone(), text(value))).collect();
    if options.role < Role::Admin && spec.annotations != node.spec.annotations {
        return Err(Refusal::forbidden("operators cordon and drain nodes; labels need the role admin"));
    }
    if object["metadata"]["annotations"] != live["metadata"]["annotations"] {
        warnings.push("metadata.annotations: nodes keep no annotations: use labels".to_owned());
    }
    object["status"] = live["status"].clone();
    let write = (spec != node.spec).then(|| Write::UpdateNode(node.id, node.meta.version, spec));
    Ok(Decision::new(write, object, warnings).rereading(name))
}
