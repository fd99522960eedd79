//! The pod that a task's specification describes, for services that were not made from a Kubernetes manifest.

use serde_json::{Map, Value, json};
pub use skep_proto::labels::SERVICE_LABEL;
use skep_proto::model::container::MountKind;
use skep_proto::model::pod::Role;
use skep_proto::model::{ContainerSpec, Labels, TaskSpec};

use super::meta::dns_label;
use crate::names::{is_label_value, is_qualified};

/// `metadata` and `spec` of a pod.
pub fn of_task(name: &str, service: &str, task: &TaskSpec) -> Value {
    let mut labels: Map<String, Value> =
        task.containers.first().map(|container| shown_labels(&container.labels)).unwrap_or_default();
    labels.insert(SERVICE_LABEL.to_owned(), json!(dns_label(service)));
    let is_init = |container: &&ContainerSpec| container.pod.as_ref().is_some_and(|pod| pod.role != Role::Main);
    let (init, main): (Vec<&ContainerSpec>, Vec<&ContainerSpec>) = task.containers.iter().partition(is_init);
    let mut volumes = Vec::new();
    let show = |list: Vec<&ContainerSpec>, volumes: &mut Vec<Value>| -> Vec<Value> {
        list.into_iter().map(|spec| container(name, spec, volumes)).collect()
    };
    let main = show(main, &mut volumes);
    let mut spec = json!({"containers": main, "restartPolicy": "Always", "dnsPolicy": "ClusterFirst"});
    let init = show(init, &mut volumes);
    if !init.is_empty() {
        spec["initContainers"] = json!(init);
    }
    if !volumes.is_empty() {
        spec["volumes"] = json!(volumes);
    }
    json!({"metadata": {"labels": labels}, "spec": spec})
}

/// Adds the fields that every Kubernetes pod has: Go clients dereference them without checking.
pub fn complete(spec: &mut Value) {
    for (key, value) in [
        ("restartPolicy", json!("Always")),
        ("terminationGracePeriodSeconds", json!(30)),
        ("dnsPolicy", json!("ClusterFirst")),
        ("schedulerName", json!("default-scheduler")),
        ("securityContext", json!({})),
    ] {
        if spec[key].is_null() {
            spec[key] = value;
        }
    }
}

/// The pod's class by what its containers reserve and may use (`qosClass`).
pub fn quality(spec: &Value) -> &'static str {
    let containers: Vec<&Value> = spec["containers"].as_array().into_iter().flatten().collect();
    let of = |container: &Value, list: &str, key: &str| container["resources"][list].get(key).cloned();
    let is_guaranteed = |container: &&Value| {
        ["cpu", "memory"].iter().all(|key| {
            let limit = of(container, "limits", key);
            limit.is_some() && of(container, "requests", key).is_none_or(|request| Some(request) == limit)
        })
    };
    let has_any = |container: &&Value| {
        ["limits", "requests"].iter().any(|list| ["cpu", "memory"].iter().any(|key| of(container, list, key).is_some()))
    };
    if !containers.is_empty() && containers.iter().all(is_guaranteed) {
        "Guaranteed"
    } else if containers.iter().any(has_any) {
        "Burstable"
    } else {
        "BestEffort"
    }
}

/// Labels that Kubernetes allows, without those of Docker and without confidential ones.
pub fn shown_labels(labels: &Labels) -> Map<String, Value> {
    let confidential = labels.get(skep_proto::labels::CONFIDENTIAL_LABEL).map_or("", String::as_str);
    let is_shown = |key: &str, value: &str| {
        let is_internal = key.starts_with("com.docker.") || key.starts_with("io.skep.");
        let is_confidential = skep_proto::settings::is_listed_as_confidential(key, confidential);
        !is_internal && !is_confidential && is_qualified(key) && is_label_value(value)
    };
    labels.iter().filter(|(key, value)| is_shown(key, value)).map(|(key, value)| (key.clone(), json!(value))).collect()
}

fn container(owner: &str, spec: &ContainerSpec, volumes: &mut Vec<Value>) -> Value {
    let name = if spec.name.is_empty() { dns_label(owner) } else { spec.name.clone() };
    let env = spec.env.iter().map(|line| {
        let (name, value) = line.split_once('=').unwrap_or((line, ""));
        json!({"name": name, "value": value})
    });
    let mut shown = json!({"name": name, "image": spec.image, "resources": {}});
    let lists = [
        ("command", json!(spec.command)),
        ("args", json!(spec.args)),
        ("env", env.collect()),
        (
            "volumeMounts",
            spec.mounts
                .iter()
                .enumerate()
                .map(|(n, mount)| {
                    let volume = if mount.source.is_empty() { format!("volume-{n}") } else { dns_label(&mount.source) };
                    let is_scratch = mount.volume.as_ref().is_some_and(|volume| volume.scratch);
                    let source = match mount.kind {
                        MountKind::Bind => json!({"hostPath": {"path": mount.source}}),
                        MountKind::Volume if !mount.source.is_empty() && !is_scratch => {
                            json!({"persistentVolumeClaim": {"claimName": volume}})
                        }
                        MountKind::Volume => json!({"emptyDir": {}}),
                        MountKind::Tmpfs => json!({"emptyDir": {"medium": "Memory"}}),
                    };
                    if !volumes.iter().any(|known| known["name"] == volume) {
                        let mut entry = source;
                        entry["name"] = json!(volume);
                        volumes.push(entry);
                    }
                    json!({"name": volume, "mountPath": mount.target, "readOnly": mount.read_only})
                })
                .collect(),
        ),
    ];
    for (key, list) in lists {
        if list.as_array().is_some_and(|list| !list.is_empty()) {
            shown[key] = list;
        }
    }
    if !spec.dir.is_empty() {
        shown["workingDir"] = json!(spec.dir);
    }
    shown
}
