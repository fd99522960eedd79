//! Describes a new service: image, tasks, ports, mounts, and the nodes on which it can run.

use skep_proto::labels::{CONTAINER_NAME_LABEL, DEPENDS_ON_LABEL, EXPOSE_LABEL, REACHABLE_LABEL, VOLUME_WRITERS_LABEL};
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::protection::Protection;
use skep_proto::model::service::{PortConfig, PublishMode, UpdateOrder};
use skep_proto::model::service_storage::MountRole;
use skep_proto::model::{ServiceMode, ServiceSpec};
use skep_proto::quantity::count;
use skep_proto::settings::{Writer, find};
use skep_proto::text::listed;

use crate::fields::{Field, Fields, passwords};
use crate::spec::service::protocol_word;

pub fn lines(spec: &ServiceSpec, nodes: &[String]) -> Vec<String> {
    let task = &spec.task;
    let images: Vec<_> = task.containers.iter().map(|container| short_image(&container.image)).collect();
    let mut lines = vec![format!("image: {}", images.join(", ")), format!("tasks: {}", tasks(spec.mode))];
    lines.extend(spec.ports().map(of_port));
    lines.extend(task.shared_network().map(|other| format!("network: that of {other}, on its node")));
    for network in &task.networks {
        lines.extend(network.fixed_addresses().map(|address| format!("address {address} on {}", network.target)));
    }
    lines.extend(settings(spec).map(|(key, value)| format!("{}: {value}", key.trim_start_matches("skep."))));
    let mounts = task.containers.iter().take(1).flat_map(|container| &container.mounts);
    lines.extend(mounts.map(|mount| of_mount(mount, spec, nodes)));
    if !task.placement.constraints.is_empty() {
        let found = if nodes.is_empty() { "no node matches".to_owned() } else { listed(nodes, "and") };
        lines.push(format!("nodes: {} ({found})", task.placement.constraints.join(", ")));
    }
    lines
}

/// With as much of a digest as Docker shows of an id.
pub fn short_image(image: &str) -> String {
    match image.split_once("@sha256:") {
        Some((name, digest)) => format!("{name}@sha256:{digest:.12}"),
        None => image.to_owned(),
    }
}

/// For a site of a Compose file whose tasks are replaced.
pub fn wait_of_visitors(spec: &ServiceSpec) -> Option<&'static str> {
    if !spec.task.restarts_in_place || !spec.is_exposed() {
        return None;
    }
    let update = spec.update.as_ref()?;
    let has_many = spec.annotations.labels.get(VOLUME_WRITERS_LABEL).is_some_and(|writers| writers == "many");
    let has_others = match spec.mode {
        ServiceMode::Replicated { replicas: 0 } => return None,
        ServiceMode::Replicated { replicas } => (1..replicas).contains(&update.parallelism),
        _ => return None,
    };
    let has_one_writer = spec.task.holds_data() && !has_many;
    Some(match (spec.has_routes(), has_one_writer) {
        _ if has_others || (update.order == UpdateOrder::StartFirst && !has_one_writer) => "it keeps serving meanwhile",
        (true, true) => {
            "visitors wait until the new task is ready: the old one stops first, because it writes to storage"
        }
        (true, false) => "visitors wait until the new task is ready: the old one stops first",
        (false, _) => "its ports are closed until the new task is ready: the old one stops first",
    })
}

fn of_port(port: &PortConfig) -> String {
    let of = if port.mode == PublishMode::Host { "the task's node" } else { "every node" };
    let of = match port.address {
        Some(address) if address.is_loopback() => format!("{address} on {of}"),
        Some(address) => address.to_string(),
        None => of.to_owned(),
    };
    let published = port.published.filter(|n| *n > 0).map_or_else(|| "a free port".to_owned(), |n| format!("port {n}"));
    format!("{published} of {of} -> {}/{}", port.target, protocol_word(port.protocol))
}

/// The labels for routes and their guards, schedules, autoscaling and all else that the cluster does for a service.
fn settings(spec: &ServiceSpec) -> impl Iterator<Item = (&String, String)> {
    let own = spec.annotations.labels.iter().filter(|(key, _)| {
        find(key).is_some_and(|setting| matches!(setting.writer, Writer::Stack | Writer::Admin))
            && ![DEPENDS_ON_LABEL, CONTAINER_NAME_LABEL, EXPOSE_LABEL, REACHABLE_LABEL].contains(&key.as_str())
    });
    own.map(|(key, value)| (key, passwords::in_label(key, value).replace('\n', "\\n")))
}

fn tasks(mode: ServiceMode) -> String {
    match mode {
        ServiceMode::Replicated { replicas } => replicas.to_string(),
        ServiceMode::ReplicatedJob { total_completions, .. } => format!("{total_completions} to completion"),
        ServiceMode::GlobalJob => "one on each node, to completion".to_owned(),
        ServiceMode::Global => "one on each node".to_owned(),
    }
}

fn of_mount(mount: &Mount, spec: &ServiceSpec, nodes: &[String]) -> String {
    let Mount { source, target, .. } = mount;
    let what = match mount.kind {
        MountKind::Bind => {
            let node = if nodes.is_empty() { "the task's node".to_owned() } else { listed(nodes, "or") };
            let made = mount.bind.as_ref().is_some_and(|bind| bind.create_mountpoint);
            format!("{source} of {node}{}", if made { ", created if it is missing" } else { "" })
        }
        MountKind::Tmpfs => "in memory".to_owned(),
        MountKind::Volume if mount.volume.as_ref().is_some_and(|volume| volume.scratch) => {
            "a volume of the task, removed with it".to_owned()
        }
        MountKind::Volume if source.is_empty() => "a new volume for each task".to_owned(),
        MountKind::Volume => format!("volume {source}{}", protection(mount)),
    };
    let what = origin(mount, spec).unwrap_or(what);
    format!("mount {target}: {what}{}", if mount.read_only { ", read-only" } else { "" })
}

/// The description as fields, for programs.
pub fn fields(spec: &ServiceSpec) -> Vec<Field> {
    Fields::of(spec).outline(settings(spec))
}

/// What a relative path or an anonymous volume has become; `None` for other mounts.
fn origin(mount: &Mount, spec: &ServiceSpec) -> Option<String> {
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
fn protection(mount: &Mount) -> String {
    let labels = mount.volume.as_ref().map(|volume| volume.labels.clone()).unwrap_or_default();
    let Protection { schedule, standbys, is_automatic, restore_from, .. } = Protection::of(&labels);
    let parts = [
        restore_from.map(|from| format!(", restored from {}/{} if it is new", from.target, from.volume)),
        (!schedule.is_empty()).then(|| format!(", backups at {schedule}")),
        (standbys > 0).then(|| format!(", {}", count(standbys, "standby"))),
        is_automatic.then(|| ", automatic failover".to_owned()),
    ];
    parts.into_iter().flatten().collect()
}
