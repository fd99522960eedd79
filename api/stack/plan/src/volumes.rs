//! What a change of a service means for its volumes: their backups and standbys, and their node.

use std::sync::Arc;

use skep_proto::labels::VOLUME_POLICY_LABEL;
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::protection::Protection;
use skep_proto::model::service_storage::MountRole;
use skep_proto::model::volume::{FOLLOW, STAY};
use skep_proto::model::{Node, ServiceSpec};
use skep_proto::quantity::count;
use skep_proto::template::task::{TaskContext, expand_text};

use super::{Observed, Step, VolumeSeen, describe};

pub fn notes(step: &Step, observed: &Observed) -> Vec<String> {
    let Step::ChangeService { name, spec, difference, .. } = step else { return Vec::new() };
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

/// What a relative path or an anonymous volume has become; `None` for other mounts.
pub fn origin(mount: &Mount, spec: &ServiceSpec) -> Option<String> {
    let storage = spec.storage.as_ref()?;
    let source = &mount.source;
    match MountRole::of(mount, Some(storage)) {
        MountRole::ProjectPath(relative, path) => Some(format!("{}, the node's own {path}", relative.path)),
        MountRole::Folder(relative) => Some(format!("{}, kept in the volume {source}", relative.path)),
        MountRole::Copy(relative) => Some(format!("a copy of {} on each node", relative.path)),
        MountRole::NodePath(path) if mount.kind == MountKind::Bind && !storage.nodes.is_empty() => {
            Some(format!("the node's own {path}"))
        }
        MountRole::Anonymous => Some("a volume for each replica, kept through updates".to_owned()),
        MountRole::NodePath(_) | MountRole::Plain => None,
    }
}

/// The end of the line about a new mount: `, backups at @daily, 1 standby`.
pub fn protection(mount: &Mount) -> String {
    let labels = mount.volume.as_ref().map(|volume| volume.labels.clone()).unwrap_or_default();
    let Protection { schedule, standbys, is_automatic, restore_from, .. } = Protection::of(&labels);
    let parts = [
        restore_from.map(|(target, volume)| format!(", restored from {target}/{volume} if it is new")),
        (!schedule.is_empty()).then(|| format!(", backups at {schedule}")),
        (standbys > 0).then(|| format!(", {}", count(standbys, "standby"))),
        is_automatic.then(|| ", automatic failover".to_owned()),
    ];
    parts.into_iter().flatten().collect()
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
    let targets = describe::nodes(spec, nodes);
    let what = match spec.annotations.labels.get(VOLUME_POLICY_LABEL).map_or(FOLLOW, String::as_str) {
        FOLLOW if targets.is_empty() => "cannot move, because no other node does".to_owned(),
        FOLLOW => format!("will move to {}", skep_proto::text::listed(&targets, "or")),
        STAY => format!("stays there, because of {VOLUME_POLICY_LABEL}={STAY}"),
        _ => return None,
    };
    let (name, from) = (&volume.name, &node.description.hostname);
    Some(format!("node {from} does not satisfy the constraints of {service}: the volume {name} {what}"))
}
