//! What a change of a service means for its volumes: their backups and standbys, and their node.

use serde_json::{Value, json};
use skep_docker_json::requests::read_service_spec;
use skep_proto::labels::VOLUME_POLICY_LABEL;
use skep_proto::model::protection::{HOOK_LABELS, Protection, is_label};
use skep_proto::model::service_storage::ServiceStorage;
use skep_proto::model::volume::{FOLLOW, STAY};
use skep_proto::quantity::count;
use skep_proto::template::task::{TaskContext, expand_text};

use super::{Field, Observed, Step, VolumeSeen, describe};
use crate::placement::satisfies;

pub fn notes(step: &Step, observed: &Observed) -> Vec<String> {
    let Step::ChangeService { name, spec, fields, .. } = step else { return Vec::new() };
    let mut notes = Vec::new();
    if fields.iter().all(is_record) {
        notes.push(format!("service {name}: only the record of its storage changes; no task is restarted"));
    } else if fields.iter().all(|field| is_protection(field) || is_record(field)) {
        notes.push(format!("service {name}: only the backups or standbys of its volumes change; no task is restarted"));
    }
    if fields.iter().any(|field| field.path.ends_with(&["Placement".into(), "Constraints".into()])) {
        notes.extend(observed.volumes.iter().filter_map(|volume| displaced(name, spec, volume, &observed.nodes)));
    }
    notes
}

/// Whether a field belongs to the record of a service's storage. Notes describe that.
pub fn is_record(field: &Field) -> bool {
    field.path.first().is_some_and(|first| first == "Storage")
}

/// What a relative path or an anonymous volume has become; `None` for other mounts.
pub fn origin(mount: &Value, spec: &Value) -> Option<String> {
    let storage: ServiceStorage = serde_json::from_value(spec["Storage"].clone()).ok()?;
    let (source, target) = (mount["Source"].as_str().unwrap_or_default(), mount["Target"].as_str()?);
    if storage.anonymous.iter().any(|own| own == target) {
        return Some("a volume for each replica, kept through updates".to_owned());
    }
    let path = storage.relative_at(target).map(|relative| &relative.path);
    match (mount["Type"] == "bind", path) {
        (true, Some(path)) => Some(format!("{path}, the node's own {source}")),
        (true, None) => (!storage.nodes.is_empty()).then(|| format!("the node's own {source}")),
        (false, Some(path)) if source.is_empty() => Some(format!("a copy of {path} on each node")),
        (false, path) => path.map(|path| format!("{path}, kept in the volume {source}")),
    }
}

/// The spec as its file had it: with relative paths and anonymous volumes, and without the record.
pub fn without_storage(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let record = spec.as_object_mut().and_then(|spec| spec.remove("Storage"));
    let storage: ServiceStorage = record.and_then(|record| serde_json::from_value(record).ok()).unwrap_or_default();
    let mounts = spec.pointer_mut("/TaskTemplate/ContainerSpec/Mounts").and_then(Value::as_array_mut);
    for mount in mounts.into_iter().flatten() {
        let target = mount["Target"].as_str().unwrap_or_default().to_owned();
        let is_read_only = mount["ReadOnly"] == true;
        match storage.relative_at(&target) {
            Some(relative) if mount["Type"] == "bind" => mount["Source"] = json!(relative.path),
            Some(relative) => {
                *mount = json!({"Type": "bind", "Source": relative.path, "Target": target, "ReadOnly": is_read_only});
            }
            None if storage.anonymous.contains(&target) => {
                let no_copy = mount["VolumeOptions"]["NoCopy"] == true;
                *mount = json!({"Type": "volume", "Target": target, "ReadOnly": is_read_only, "VolumeOptions": {"NoCopy": no_copy}});
            }
            None => {}
        }
    }
    spec
}

/// The end of the line about a new mount: `, backups at @daily, 1 standby`.
pub fn protection(mount: &Value) -> String {
    let labels = serde_json::from_value(mount["VolumeOptions"]["Labels"].clone()).unwrap_or_default();
    let Protection { schedule, standbys, is_automatic, restore_from, .. } = Protection::of(&labels);
    let parts = [
        restore_from.map(|(target, volume)| format!(", restored from {target}/{volume} if it is new")),
        (!schedule.is_empty()).then(|| format!(", backups at {schedule}")),
        (standbys > 0).then(|| format!(", {}", count(standbys, "standby"))),
        is_automatic.then(|| ", automatic failover".to_owned()),
    ];
    parts.into_iter().flatten().collect()
}

pub fn is_protection(field: &Field) -> bool {
    match Vec::from_iter(field.path.iter().map(String::as_str))[..] {
        ["Labels", key] => HOOK_LABELS.contains(&key),
        ["TaskTemplate", "ContainerSpec", "Mounts", _, "VolumeOptions", "Labels", key] => is_label(key),
        // The further containers of a pod are one field.
        ["TaskTemplate", "Pod", "Containers"] => without_protection(&field.old) == without_protection(&field.new),
        _ => false,
    }
}

fn without_protection(containers: &Option<Value>) -> Option<Value> {
    let mut containers = containers.clone()?;
    let mounts = containers.as_array_mut()?.iter_mut().filter_map(|one| one.get_mut("mounts")?.as_array_mut());
    for labels in mounts.flatten().filter_map(|mount| mount.pointer_mut("/volume/labels")?.as_object_mut()) {
        labels.retain(|key, _| !is_label(key));
    }
    Some(containers)
}

/// A note about a volume of the service whose node does not satisfy the constraints of `spec`.
fn displaced(service: &str, spec: &Value, volume: &VolumeSeen, nodes: &[Value]) -> Option<String> {
    let user = volume.users.iter().find(|user| user.service == service)?;
    let node = nodes.iter().find(|node| node["ID"] == volume.node)?;
    let read = read_service_spec(spec.clone()).ok()?;
    let context = TaskContext::of_slot(service, user.slot);
    let mut mounts = read.task.containers.iter().flat_map(|container| &container.mounts);
    let is_mounted = mounts.any(|mount| expand_text(&mount.source, &context).is_ok_and(|name| name == volume.name));
    if !is_mounted || read.task.placement.constraints.iter().all(|constraint| satisfies(constraint, node)) {
        return None;
    }
    let targets = describe::nodes(spec, nodes);
    let what = match read.annotations.labels.get(VOLUME_POLICY_LABEL).map_or(FOLLOW, String::as_str) {
        FOLLOW if targets.is_empty() => "cannot move, because no other node does".to_owned(),
        FOLLOW => format!("will move to {}", describe::listed(&targets, "or")),
        STAY => format!("stays there, because of {VOLUME_POLICY_LABEL}={STAY}"),
        _ => return None,
    };
    let (name, from) = (&volume.name, node["Description"]["Hostname"].as_str()?);
    Some(format!("node {from} does not satisfy the constraints of {service}: the volume {name} {what}"))
}
