//! Describes a new service: image, tasks, ports, mounts, and the nodes on which it can run.

use serde_json::{Map, Value, json};
use skep_proto::labels::{CONTAINER_NAME_LABEL, DEPENDS_ON_LABEL, REACHABLE_LABEL, VOLUME_WRITERS_LABEL};
use skep_proto::model::single_host::{IPV4_OPTION, IPV6_OPTION, SHARED_NETWORK};
use skep_proto::settings::{Writer, find};

use super::canonical;
use super::diff::{self, Field};
use crate::placement::satisfies;

/// Maximum number of names in a line.
const MAX_NAMES: usize = 8;

/// Names of the nodes on which a service's tasks can run.
pub fn nodes(spec: &Value, nodes: &[Value]) -> Vec<String> {
    let constraints =
        spec["TaskTemplate"]["Placement"]["Constraints"].as_array().map(Vec::as_slice).unwrap_or_default();
    let takes = |node: &&Value| {
        node["Spec"]["Availability"] == "active"
            && node["Status"]["State"] == "ready"
            && constraints.iter().filter_map(Value::as_str).all(|constraint| satisfies(constraint, node))
    };
    let name = |node: &Value| node["Description"]["Hostname"].as_str().unwrap_or_default().to_owned();
    let mut names: Vec<String> = nodes.iter().filter(takes).map(name).collect();
    names.sort();
    names
}

/// Joins names: `a`, `a or b`, `a, b or c`, `a, b and 20 more`.
pub fn listed(names: &[String], word: &str) -> String {
    match names {
        [] => String::new(),
        [name] => name.clone(),
        names if names.len() > MAX_NAMES => {
            format!("{} and {} more", names[..MAX_NAMES].join(", "), names.len() - MAX_NAMES)
        }
        [names @ .., last] => format!("{} {word} {last}", names.join(", ")),
    }
}

pub fn lines(spec: &Value, nodes: &[String]) -> Vec<String> {
    let task = &spec["TaskTemplate"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let further = task["Pod"]["Containers"].as_array().into_iter().flatten().map(|container| text(&container["image"]));
    let images: Vec<String> = std::iter::once(text(&task["ContainerSpec"]["Image"])).chain(further).collect();
    let mut lines = vec![format!("image: {}", images.join(", ")), format!("tasks: {}", tasks(&spec["Mode"]))];
    for port in spec["EndpointSpec"]["Ports"].as_array().into_iter().flatten() {
        let of = if port["PublishMode"] == "host" { "the task's node" } else { "every node" };
        let of = match port["HostIP"].as_str() {
            Some(address) if address.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback()) => {
                format!("{address} on {of}")
            }
            Some(address) => address.to_owned(),
            None => of.to_owned(),
        };
        let published = port["PublishedPort"].as_u64().filter(|n| *n > 0);
        let published = published.map_or_else(|| "a free port".to_owned(), |n| format!("port {n}"));
        let protocol = port["Protocol"].as_str().unwrap_or("tcp");
        lines.push(format!("{published} of {of} -> {}/{protocol}", port["TargetPort"]));
    }
    lines.extend(of_networks(task));
    lines.extend(settings(spec).map(|(key, value)| format!("{}: {value}", key.trim_start_matches("skep."))));
    for mount in task["ContainerSpec"]["Mounts"].as_array().into_iter().flatten() {
        lines.push(of_mount(mount, spec, nodes));
    }
    let constraints = task["Placement"]["Constraints"].as_array().map(Vec::as_slice).unwrap_or_default();
    if !constraints.is_empty() {
        let constraints: Vec<String> = constraints.iter().map(text).collect();
        let found = if nodes.is_empty() { "no node matches".to_owned() } else { listed(nodes, "and") };
        lines.push(format!("nodes: {} ({found})", constraints.join(", ")));
    }
    lines
}

/// The labels for routes and their guards, schedules, autoscaling and all else that the cluster does for a service.
fn settings(spec: &Value) -> impl Iterator<Item = (&String, String)> {
    let labels = spec["Labels"].as_object().into_iter().flatten();
    let own = labels.filter(|(key, _)| {
        find(key).is_some_and(|setting| matches!(setting.writer, Writer::Stack | Writer::Admin))
            && ![DEPENDS_ON_LABEL, CONTAINER_NAME_LABEL, REACHABLE_LABEL].contains(&key.as_str())
    });
    own.map(|(key, value)| {
        (key, super::passwords::in_label(key, value.as_str().unwrap_or_default()).replace('\n', "\\n"))
    })
}

fn of_networks(task: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for network in task["Networks"].as_array().into_iter().flatten() {
        let target = network["Target"].as_str().unwrap_or_default();
        lines.extend(target.strip_prefix(SHARED_NETWORK).map(|other| format!("network: that of {other}, on its node")));
        let fixed = [IPV4_OPTION, IPV6_OPTION].into_iter().filter_map(|key| network["DriverOpts"][key].as_str());
        lines.extend(fixed.map(|address| format!("address {address} on {target}")));
    }
    lines
}

fn tasks(mode: &Value) -> String {
    let job = &mode["ReplicatedJob"];
    match (mode["Replicated"]["Replicas"].as_u64(), job["TotalCompletions"].as_u64()) {
        (Some(count), _) => count.to_string(),
        (_, Some(count)) => format!("{count} to completion"),
        _ if mode["GlobalJob"].is_object() => "one on each node, to completion".to_owned(),
        _ => "one on each node".to_owned(),
    }
}

fn of_mount(mount: &Value, spec: &Value, nodes: &[String]) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (source, target) = (text(&mount["Source"]), text(&mount["Target"]));
    let options = &mount["VolumeOptions"];
    let what = match mount["Type"].as_str() {
        Some("bind") => {
            let node = if nodes.is_empty() { "the task's node".to_owned() } else { listed(nodes, "or") };
            let made = mount["BindOptions"]["CreateMountpoint"] == true;
            format!("{source} of {node}{}", if made { ", created if it is missing" } else { "" })
        }
        Some("tmpfs") => "in memory".to_owned(),
        _ if options["Scratch"] == true => "a volume of the task, removed with it".to_owned(),
        _ if source.is_empty() => "a new volume for each task".to_owned(),
        _ => format!("volume {source}{}", super::volumes::protection(mount)),
    };
    let what = super::volumes::origin(mount, spec).unwrap_or(what);
    format!("mount {target}: {what}{}", if mount["ReadOnly"] == true { ", read-only" } else { "" })
}

/// The description as fields, for programs. Without variables and driver options, which may contain passwords.
pub fn fields(spec: &Value) -> Vec<Field> {
    let spec = canonical(spec);
    let mut shown = json!({});
    for path in [
        &["Mode"][..],
        &["Storage"],
        &["TaskTemplate", "ContainerSpec", "Image"],
        &["TaskTemplate", "ContainerSpec", "Mounts"],
        &["TaskTemplate", "Placement"],
        &["EndpointSpec", "Ports"],
    ] {
        let path: Vec<String> = path.iter().map(|part| (*part).to_owned()).collect();
        if let Some(value) = diff::at(&spec, &path) {
            diff::set(&mut shown, &path, Some(value));
        }
    }
    for (key, value) in settings(&spec) {
        shown["Labels"][key] = json!(value);
    }
    let mounts = shown.pointer_mut("/TaskTemplate/ContainerSpec/Mounts").and_then(Value::as_object_mut);
    for mount in mounts.into_iter().flat_map(Map::values_mut) {
        if let Some(options) = mount.get_mut("VolumeOptions").and_then(Value::as_object_mut) {
            options.remove("DriverConfig");
        }
    }
    diff::diff(&json!({}), &shown)
}

/// A note about a service that asks for `start-first`, and writes to a named volume of its node.
pub fn one_writer(name: &str, spec: &Value) -> Option<String> {
    let is_written = |mount: &&Value| {
        let options = &mount["VolumeOptions"];
        let driver = &options["DriverConfig"];
        mount["Type"] == "volume"
            && mount["Source"].as_str().is_some_and(|source| !source.is_empty())
            && mount["ReadOnly"] != true
            && options["Scratch"] != true
            && driver["Name"].as_str().is_none_or(|driver| ["", "local"].contains(&driver))
            && driver["Options"].is_null()
    };
    let volume =
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"].as_array()?.iter().find(is_written)?["Source"].as_str()?;
    (spec["UpdateConfig"]["Order"] == "start-first" && spec["Labels"][VOLUME_WRITERS_LABEL] != "many").then(|| {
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
