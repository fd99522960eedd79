//! Converts specs to a canonical form for comparison: without default values, and with mappings in place of lists whose
//! items have a key.
//!
//! Specs are in the API's JSON (Engine API, `ServiceSpec`), which all clients create: a stack of `docker stack deploy`
//! can be compared with one from files. References have names in place of ids.

use serde_json::{Map, Value, json};
use skep_proto::labels::REBALANCE_LABEL;
use skep_proto::model::canonical::canonical_constraint;
use skep_proto::reference::full_image;

use crate::requests::each_reference;

/// Lists whose items have a key, and the field with that key. Items of `Env` are `NAME=VALUE`.
const KEYED: [(&str, &str); 6] = [
    ("Mounts", "Target"),
    ("Networks", "Target"),
    ("Ports", "TargetPort"),
    ("Secrets", "File.Name"),
    ("Configs", "File.Name"),
    ("Ulimits", "Name"),
];
/// Lists without a meaningful order.
const SETS: [&str; 5] = ["Aliases", "CapabilityAdd", "CapabilityDrop", "Groups", "Constraints"];
/// Fields whose zero or empty value differs from the default, such as zero replicas.
const MEANINGFUL: [&str; 8] = [
    "Replicas",
    "MaxConcurrent",
    "TotalCompletions",
    "Parallelism",
    "Global",
    "GlobalJob",
    "StopGracePeriod",
    "MemorySwappiness",
];
/// skep's extension for pods is in the model's format, in which only nulls can be omitted.
const POD: &str = "Pod";

/// Converts a service's spec to canonical form.
pub fn canonical(spec: &Value) -> Value {
    let mut spec = spec.clone();
    each_reference(&mut spec, |_, reference, _, id| remove(reference, id));
    // The cluster keeps the present number of tasks.
    if spec["Labels"].get(format!("{}.max", skep_proto::labels::AUTOSCALE_LABEL)).is_some()
        && let Some(replicas) = spec.pointer_mut("/Mode/Replicated/Replicas")
    {
        *replicas = json!(1);
    }
    let task = &mut spec["TaskTemplate"];
    for key in ["ForceUpdate", "Runtime"] {
        remove(task, key);
    }
    drop_default(task, "RestartPolicy", &[("Condition", json!("any")), ("Delay", json!(5_000_000_000_u64))]);
    remove_if(&mut task["ContainerSpec"], "Isolation", &json!("default"));
    if let Some(image) = task["ContainerSpec"]["Image"].as_str() {
        task["ContainerSpec"]["Image"] = json!(full_image(image));
    }
    for mount in task["ContainerSpec"]["Mounts"].as_array_mut().into_iter().flatten() {
        remove_if(mount, "Consistency", &json!("default"));
    }
    remove_if(&mut spec["EndpointSpec"], "Mode", &json!("vip"));
    for key in ["UpdateConfig", "RollbackConfig"] {
        let defaults = [
            ("Parallelism", json!(1)),
            ("FailureAction", json!("pause")),
            ("Monitor", json!(5_000_000_000_u64)),
            ("Order", json!("stop-first")),
        ];
        if spec[key].is_object() {
            // An absent field in a given config means zero, not the default of an absent config.
            if spec[key]["Parallelism"].is_null() {
                spec[key]["Parallelism"] = json!(0);
            }
            drop_default(&mut spec, key, &defaults);
        }
    }
    if let Some(labels) = spec["Labels"].as_object_mut() {
        labels.retain(|key, value| key != REBALANCE_LABEL || value != "once");
    }
    keyed("", &spec).unwrap_or_else(|| json!({}))
}

fn remove(value: &mut Value, key: &str) {
    if let Some(map) = value.as_object_mut() {
        map.remove(key);
    }
}

fn remove_if(value: &mut Value, key: &str, default: &Value) {
    if value.get(key) == Some(default) {
        remove(value, key);
    }
}

fn drop_default(value: &mut Value, key: &str, defaults: &[(&str, Value)]) {
    for (member, default) in defaults {
        if let Some(inner) = value.get_mut(key) {
            remove_if(inner, member, default);
        }
    }
}

/// Removes default values (null, false, empty and zero are equal in a spec), and converts lists with keys to mappings.
/// `None` when nothing is left.
fn keyed(name: &str, value: &Value) -> Option<Value> {
    let is_meaningful = MEANINGFUL.contains(&name);
    match value {
        Value::Object(_) if name == POD => Some(without_nulls(value)).filter(|pod| *pod != empty_pod()),
        Value::Null => None,
        Value::Bool(false) => None,
        Value::Number(n) if n.as_f64() == Some(0.0) && !is_meaningful => None,
        Value::String(s) if s.is_empty() => None,
        Value::Array(list) if list.is_empty() => None,
        Value::Array(list) if name == "Env" => {
            let lines = list.iter().filter_map(Value::as_str);
            let pairs = lines.map(|line| line.split_once('=').map_or((line, Value::Null), |(k, v)| (k, json!(v))));
            Some(Value::Object(pairs.map(|(k, v)| (k.to_owned(), v)).collect()))
        }
        Value::Array(list) => {
            if let Some((_, key)) = KEYED.iter().find(|(list, _)| *list == name) {
                let mut map = Map::new();
                for item in list {
                    let id = key_of(item, key);
                    map.insert(id, entry(name, item));
                }
                return Some(Value::Object(map));
            }
            let mut items: Vec<Value> = list.iter().map(|item| keyed("", item).unwrap_or(Value::Null)).collect();
            if name == "Constraints" {
                items
                    .iter_mut()
                    .for_each(|item| *item = json!(canonical_constraint(item.as_str().unwrap_or_default())));
            }
            if SETS.contains(&name) {
                items.sort_by_key(Value::to_string);
            }
            Some(Value::Array(items))
        }
        Value::Object(map) => {
            let kept: Map<String, Value> = map
                .iter()
                .filter_map(|(k, v)| {
                    Some((
                        k.clone(),
                        keyed(if name == "Labels" { "" } else { k }, v)
                            .or_else(|| (name == "Labels").then(|| v.clone()))?,
                    ))
                })
                .collect();
            (!kept.is_empty() || is_meaningful).then_some(Value::Object(kept))
        }
        other => Some(other.clone()),
    }
}

/// The extension without any setting. An update that lacks the extension keeps the stored one; this one removes it.
fn empty_pod() -> Value {
    json!({"Name": "", "First": {"role": "Main"}})
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let members = map.iter().filter(|(_, member)| !member.is_null());
            Value::Object(members.map(|(key, member)| (key.clone(), without_nulls(member))).collect())
        }
        Value::Array(list) => Value::Array(list.iter().map(without_nulls).collect()),
        other => other.clone(),
    }
}

/// Converts an item of a list with keys.
fn entry(list: &str, item: &Value) -> Value {
    let mut item = item.clone();
    if list == "Ports" {
        remove_if(&mut item, "HostIP", &json!("0.0.0.0"));
        remove_if(&mut item, "Protocol", &json!("tcp"));
        remove_if(&mut item, "PublishMode", &json!("ingress"));
    }
    keyed("", &item).unwrap_or_else(|| json!({}))
}

fn key_of(item: &Value, key: &str) -> String {
    let found = key.split('.').fold(item, |value, part| &value[part]);
    match found {
        Value::String(text) => text.clone(),
        // A container port can be published several times.
        Value::Number(port) => {
            let protocol = item["Protocol"].as_str().unwrap_or("tcp");
            let address = item["HostIP"].as_str().filter(|address| *address != "0.0.0.0");
            let address = address.map(|address| format!("{address}:")).unwrap_or_default();
            format!("{address}{}:{port}/{protocol}", item["PublishedPort"].as_u64().unwrap_or(0))
        }
        _ => String::new(),
    }
}

/// Converts a canonical spec back to the API's format.
pub fn plain(canonical: &Value) -> Value {
    let mut spec = unkeyed("", canonical);
    for key in ["UpdateConfig", "RollbackConfig"] {
        // The canonical form omits the default of 1, but an absent field means unlimited.
        if let Some(map) = spec.get_mut(key).and_then(Value::as_object_mut) {
            map.entry("Parallelism").or_insert(json!(1));
        }
    }
    spec
}

fn unkeyed(name: &str, value: &Value) -> Value {
    match value {
        Value::Object(_) if name == POD => value.clone(),
        Value::Object(map) if name == "Env" => {
            let line = |(k, v): (&String, &Value)| v.as_str().map_or_else(|| k.clone(), |v| format!("{k}={v}"));
            json!(map.iter().map(line).collect::<Vec<_>>())
        }
        Value::Object(map) if KEYED.iter().any(|(list, _)| *list == name) => {
            Value::Array(map.values().map(|v| unkeyed("", v)).collect())
        }
        Value::Object(map) => Value::Object(
            map.iter().map(|(k, v)| (k.clone(), unkeyed(if name == "Labels" { "" } else { k }, v))).collect(),
        ),
        Value::Array(list) => Value::Array(list.iter().map(|v| unkeyed("", v)).collect()),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_values_make_no_difference() {
        let a = json!({"Name": "x", "Labels": {}, "TaskTemplate": {"ForceUpdate": 3, "RestartPolicy": {"Condition": "any"}, "ContainerSpec": {"Image": "nginx", "TTY": false, "Env": null}},
            "UpdateConfig": {"Parallelism": 1, "Order": "stop-first"}, "EndpointSpec": {"Mode": "vip"}});
        let b = json!({"Name": "x", "TaskTemplate": {"ContainerSpec": {"Image": "docker.io/library/nginx:latest"}}});
        assert_eq!(canonical(&a), canonical(&b));
        let all = json!({"UpdateConfig": {"Order": "stop-first"}});
        assert_ne!(canonical(&all), canonical(&json!({})), "all at once is not one at a time");
        let none = |n| canonical(&json!({"Mode": {"Replicated": {"Replicas": n}}}));
        assert_ne!(none(0), canonical(&json!({"Mode": {"Replicated": {}}})));
    }

    #[test]
    fn spaces_in_constraints_make_no_difference() {
        let with = |line: &str| canonical(&json!({"TaskTemplate": {"Placement": {"Constraints": [line]}}}));
        assert_eq!(with("node.role == manager"), with("node.role==manager"));
        assert_ne!(with("node.labels.a != x y"), with("node.labels.a!=xy"));
    }

    #[test]
    fn a_parallelism_of_one_is_preserved() {
        let spec = json!({"UpdateConfig": {"Parallelism": 1, "Order": "start-first"}, "RollbackConfig": {"Order": "start-first"}});
        assert_eq!(canonical(&plain(&canonical(&spec))), canonical(&spec));
        assert_eq!(plain(&canonical(&spec))["UpdateConfig"]["Parallelism"], 1);
        assert_eq!(plain(&canonical(&spec))["RollbackConfig"]["Parallelism"], 0);
    }

    #[test]
    fn the_extension_for_pods_is_preserved() {
        let probe =
            json!({"action": {"TcpSocket": {"host": "", "port": 80}}, "initial_delay": {"secs": 0, "nanos": 0}});
        let spec = json!({"TaskTemplate": {"Pod": {"First": {"liveness": probe, "startup": null}, "Containers": []}}});
        let expected = json!({"TaskTemplate": {"Pod": {"First": {"liveness": probe}, "Containers": []}}});
        assert_eq!(plain(&canonical(&spec)), expected);
    }

    #[test]
    fn the_canonical_form_converts_back_to_a_spec() {
        let spec = json!({
            "Name": "x",
            "Labels": {"Mounts": "a", "Env": "b", "empty": ""},
            "Mode": {"Replicated": {"Replicas": 0}},
            "TaskTemplate": {"ContainerSpec": {
                "Image": "x:1", "Env": ["A=1", "B=", "C=x=y"],
                "Mounts": [{"Target": "/a", "Source": "v", "Type": "volume"}],
            }, "Networks": [{"Target": "n", "Aliases": ["web"]}]},
            "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
        });
        assert_eq!(plain(&canonical(&spec)), spec);
    }
}
