//! Defaults of the public API types, which clients assume to be set. They are part of the stored object.

use serde_json::{Value, json};

/// Adds the defaults of a kind.
pub fn add(kind: &str, object: &mut Value) {
    match kind {
        "Deployment" => {
            fill(
                &mut object["spec"],
                json!({"replicas": 1, "revisionHistoryLimit": 10, "progressDeadlineSeconds": 600,
                "strategy": {"type": "RollingUpdate"}}),
            );
            if object["spec"]["strategy"]["type"] == "RollingUpdate" {
                let share = json!({"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}});
                fill(&mut object["spec"]["strategy"], share);
            }
            pod(&mut object["spec"]["template"]["spec"], "Always");
        }
        "StatefulSet" => {
            fill(
                &mut object["spec"],
                json!({"replicas": 1, "revisionHistoryLimit": 10,
                "updateStrategy": {"type": "RollingUpdate"}}),
            );
            pod(&mut object["spec"]["template"]["spec"], "Always");
        }
        "DaemonSet" => {
            fill(&mut object["spec"], json!({"revisionHistoryLimit": 10, "updateStrategy": {"type": "RollingUpdate"}}));
            pod(&mut object["spec"]["template"]["spec"], "Always");
        }
        "ReplicaSet" => {
            fill(&mut object["spec"], json!({"replicas": 1}));
            pod(&mut object["spec"]["template"]["spec"], "Always");
        }
        "ReplicationController" => {
            let labels = object["spec"]["template"]["metadata"]["labels"].clone();
            fill(&mut object["spec"], json!({"replicas": 1, "selector": labels}));
            pod(&mut object["spec"]["template"]["spec"], "Always");
        }
        "Job" => job(&mut object["spec"]),
        "CronJob" => {
            fill(&mut object["spec"], json!({"concurrencyPolicy": "Allow", "suspend": false}));
            job(&mut object["spec"]["jobTemplate"]["spec"]);
        }
        "Pod" => pod(&mut object["spec"], "Always"),
        "Service" => {
            fill(&mut object["spec"], json!({"type": "ClusterIP", "sessionAffinity": "None"}));
            for port in object["spec"]["ports"].as_array_mut().into_iter().flatten().filter(|port| port.is_object()) {
                let target = port["port"].clone();
                fill(port, json!({"protocol": "TCP", "targetPort": target}));
            }
        }
        "Secret" => secret(object),
        "PersistentVolumeClaim" => fill(&mut object["spec"], json!({"volumeMode": "Filesystem"})),
        _ => {}
    }
}

fn job(spec: &mut Value) {
    // With `parallelism` alone, its pods share a queue.
    let completions = spec["parallelism"].is_null().then_some(1);
    fill(spec, json!({"completions": completions, "parallelism": 1, "backoffLimit": 6}));
    pod(&mut spec["template"]["spec"], "");
}

/// What `describe` shows of pods. More would change the templates of all workloads whenever a release adds some.
fn pod(spec: &mut Value, restart: &str) {
    if !spec.is_object() {
        return;
    }
    if !restart.is_empty() {
        fill(spec, json!({"restartPolicy": restart}));
    }
    for list in ["containers", "initContainers"] {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut);
        let ports = containers.into_iter().flatten().filter_map(|container| container.get_mut("ports")?.as_array_mut());
        ports.flatten().filter(|port| port.is_object()).for_each(|port| fill(port, json!({"protocol": "TCP"})));
    }
}

/// `stringData` is for writing only.
fn secret(object: &mut Value) {
    use base64::Engine;
    fill(object, json!({"type": "Opaque"}));
    let plain = object.as_object_mut().and_then(|map| map.remove("stringData"));
    for (key, value) in plain.as_ref().and_then(Value::as_object).into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        object["data"][key] = json!(base64::prelude::BASE64_STANDARD.encode(text));
    }
}

/// Adds the members of `defaults` that are missing, also in mappings.
fn fill(value: &mut Value, defaults: Value) {
    match (defaults, value) {
        (_, value) if value.is_null() => {}
        (Value::Object(defaults), Value::Object(map)) => {
            for (key, default) in defaults.into_iter().filter(|(_, default)| !default.is_null()) {
                match map.get_mut(&key).filter(|present| !present.is_null()) {
                    Some(present) => fill(present, default),
                    None => drop(map.insert(key, default)),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_added_once() {
        let mut object =
            json!({"spec": {"replicas": 0, "template": {"spec": {"containers": [{"ports": [{"containerPort": 1}]}]}}}});
        add("Deployment", &mut object);
        let once = object.clone();
        add("Deployment", &mut object);
        assert_eq!(object, once);
        assert_eq!(object["spec"]["replicas"], 0);
        assert_eq!(object.pointer("/spec/template/spec/containers/0/ports/0/protocol"), Some(&json!("TCP")));
    }

    #[test]
    fn texts_of_a_secret_become_data() {
        let mut object = json!({"stringData": {"a": "x"}});
        add("Secret", &mut object);
        assert_eq!(object, json!({"type": "Opaque", "data": {"a": "eA=="}}));
    }
}
