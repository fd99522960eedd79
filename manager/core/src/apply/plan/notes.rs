//! The notes of a plan: what a change means for volumes, and which services stay although the files lack them.

use std::sync::Arc;

use skep_proto::labels::{VOLUME_POLICY_LABEL, VOLUME_WRITERS_LABEL};
use skep_proto::model::container::Mount;
use skep_proto::model::service::UpdateOrder;
use skep_proto::model::volume::{FOLLOW, STAY};
use skep_proto::model::{Availability, Node, NodeState, ServiceSpec};
use skep_proto::template::task::{TaskContext, expand_text};
use skep_proto::text::listed;

use super::{Observed, PlanStep, VolumeSeen};

pub fn of_volumes(step: &PlanStep, observed: &Observed) -> Vec<String> {
    let PlanStep::ChangeService { name, spec, difference, .. } = step else { return Vec::new() };
    let mut notes = Vec::new();
    if difference.is_only_of_storage() {
        notes.push(format!("service {name}: only the record of its storage changes; no task is restarted"));
    } else if difference.is_only_of_protection() {
        notes.push(format!("service {name}: only the backups or standbys of its volumes change; no task is restarted"));
    }
    if difference.old.task.placement.constraints != difference.new.task.placement.constraints {
        notes.extend(observed.volumes.iter().filter_map(|volume| displaced(name, spec, volume, &observed.nodes)));
    }
    notes
}

/// A note about a volume of the service whose node does not satisfy the constraints of `spec`.
fn displaced(service: &str, spec: &ServiceSpec, volume: &VolumeSeen, nodes: &[Arc<Node>]) -> Option<String> {
    let user = volume.users.iter().find(|user| user.service == service)?;
    let node = nodes.iter().find(|node| node.id == volume.node)?;
    let context = TaskContext::of_slot(service, user.slot);
    let is_mounted =
        spec.mounts().any(|mount| expand_text(&mount.source, &context).is_ok_and(|name| name == volume.name));
    if !is_mounted || spec.task.placement.allows(node) {
        return None;
    }
    let targets = self::nodes(spec, nodes);
    let what = match spec.annotations.labels.get(VOLUME_POLICY_LABEL).map_or(FOLLOW, String::as_str) {
        FOLLOW if targets.is_empty() => "cannot move, because no other node satisfies them".to_owned(),
        FOLLOW => format!("will move to {}", listed(&targets, "or")),
        STAY => format!("stays there, because of {VOLUME_POLICY_LABEL}={STAY}"),
        _ => return None,
    };
    let name = &volume.name;
    let from = &node.description.hostname;
    Some(format!("node {from} does not satisfy the constraints of {service}: the volume {name} {what}"))
}

/// A note about a service that asks for `start-first`, and writes to a named volume of its node.
pub fn one_writer(name: &str, spec: &ServiceSpec) -> Option<String> {
    let volume = spec.mounts().filter(|mount| !mount.read_only).find_map(Mount::local_volume)?;
    let has_many = spec.annotations.labels.get(VOLUME_WRITERS_LABEL).is_some_and(|writers| writers == "many");
    let update = spec.update.as_ref().filter(|update| !update.is_of_apply())?;
    (update.order == UpdateOrder::StartFirst && !has_many).then(|| {
        format!(
            "service {name} asks for start-first and writes to the volume {volume}: an update stops the old task first, \
             so that the volume has one writer; the label {VOLUME_WRITERS_LABEL}=many allows several"
        )
    })
}

/// A note about services of the stack that are not in the files.
pub fn left_alone(names: &[&str]) -> Option<String> {
    let all: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    match names {
        [] => None,
        [name] => Some(format!("service {name} is not in the files and is left alone; --prune removes it")),
        _ => Some(format!(
            "services {} are not in the files and are left alone; --prune removes them",
            listed(&all, "and")
        )),
    }
}

/// Names of the nodes on which a service's tasks can run.
pub fn nodes(spec: &ServiceSpec, nodes: &[Arc<Node>]) -> Vec<String> {
    let takes = |node: &&Arc<Node>| {
        node.spec.availability == Availability::Active
            && node.state == NodeState::Ready
            && spec.task.placement.allows(node)
    };
    let mut names: Vec<_> = nodes.iter().filter(takes).map(|node| node.description.hostname.clone()).collect();
    names.sort();
    names
}
