//! What `kubectl get` prints: the server chooses columns and texts (`meta/v1`, `Table`).

mod custom;
mod gateway;
mod workload;

use serde_json::{Value, json};
use skep_proto::model::Timestamp;

use crate::kinds::Kind;

/// A column: its title, and whether only `-o wide` shows it.
type Column = (&'static str, bool);

const BUDGET: [Column; 4] =
    [("Min Available", false), ("Max Unavailable", false), ("Allowed Disruptions", false), ("Age", false)];
const CLAIM: [Column; 6] = [
    ("Status", false),
    ("Volume", false),
    ("Capacity", false),
    ("Access Modes", false),
    ("StorageClass", false),
    ("Age", false),
];

/// Columns between NAME and AGE.
fn columns(kind: &str) -> &'static [Column] {
    match kind {
        "Pod" => &[
            ("Ready", false),
            ("Status", false),
            ("Restarts", false),
            ("Age", false),
            ("IP", true),
            ("Node", true),
            ("Nominated Node", true),
            ("Readiness Gates", true),
        ],
        "Deployment" => &[
            ("Ready", false),
            ("Up-to-date", false),
            ("Available", false),
            ("Age", false),
            ("Containers", true),
            ("Images", true),
            ("Selector", true),
        ],
        "ReplicaSet" | "ReplicationController" => &[
            ("Desired", false),
            ("Current", false),
            ("Ready", false),
            ("Age", false),
            ("Containers", true),
            ("Images", true),
            ("Selector", true),
        ],
        "StatefulSet" => &[("Ready", false), ("Age", false), ("Containers", true), ("Images", true)],
        "DaemonSet" => &[
            ("Desired", false),
            ("Current", false),
            ("Ready", false),
            ("Up-to-date", false),
            ("Available", false),
            ("Node Selector", false),
            ("Age", false),
            ("Containers", true),
            ("Images", true),
            ("Selector", true),
        ],
        "Job" => &[
            ("Status", false),
            ("Completions", false),
            ("Duration", false),
            ("Age", false),
            ("Containers", true),
            ("Images", true),
            ("Selector", true),
        ],
        "CronJob" => &[
            ("Schedule", false),
            ("Timezone", false),
            ("Suspend", false),
            ("Active", false),
            ("Last Schedule", false),
            ("Age", false),
            ("Containers", true),
            ("Images", true),
            ("Selector", true),
        ],
        "Service" => &[
            ("Type", false),
            ("Cluster-IP", false),
            ("External-IP", false),
            ("Port(s)", false),
            ("Age", false),
            ("Selector", true),
        ],
        "Node" => &[
            ("Status", false),
            ("Roles", false),
            ("Age", false),
            ("Version", false),
            ("Internal-IP", true),
            ("External-IP", true),
            ("OS-Image", true),
            ("Kernel-Version", true),
            ("Container-Runtime", true),
        ],
        "Namespace" => &[("Status", false), ("Age", false)],
        "ConfigMap" => &[("Data", false), ("Age", false)],
        "Secret" => &[("Type", false), ("Data", false), ("Age", false)],
        "PersistentVolumeClaim" => &CLAIM,
        "NetworkPolicy" => &[("Pod-Selector", false), ("Age", false)],
        "PodDisruptionBudget" => &BUDGET,
        "Ingress" => &[("Class", false), ("Hosts", false), ("Address", false), ("Ports", false), ("Age", false)],
        "HorizontalPodAutoscaler" => &gateway::AUTOSCALER,
        "Endpoints" => &[("Endpoints", false), ("Age", false)],
        "EndpointSlice" => &[("AddressType", false), ("Ports", false), ("Endpoints", false), ("Age", false)],
        "ControllerRevision" => &[("Controller", false), ("Revision", false), ("Age", false)],
        _ => &[("Age", false)],
    }
}

/// What a row has besides its cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Include {
    Nothing,
    Metadata,
    Object,
}

/// The table of one object.
pub fn table(kind: &Kind, object: &Value, include: Include, version: &str, now: Timestamp) -> Value {
    json!({"kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": {"resourceVersion": version},
        "columnDefinitions": titles(kind), "rows": [row(kind, object, include, now)]})
}

/// The columns of a table, the same with and without rows.
pub fn titles(kind: &Kind) -> Value {
    let column = |name: &str, is_wide: bool| {
        let format = if name == "Name" { "name" } else { "" };
        json!({"name": name, "type": "string", "format": format, "description": "", "priority": i32::from(is_wide)})
    };
    if let Some(columns) = custom::columns(kind) {
        return [column("Name", false)].into_iter().chain(columns.iter().map(custom::title)).collect();
    }
    // Event names are not meaningful.
    match kind.kind {
        "Event" => {
            ["Last Seen", "Type", "Reason", "Object", "Message"].iter().map(|name| column(name, false)).collect()
        }
        name => [column("Name", false)].into_iter().chain(columns(name).iter().map(|(n, w)| column(n, *w))).collect(),
    }
}

pub fn row(kind: &Kind, object: &Value, include: Include, now: Timestamp) -> Value {
    let of_custom = |columns: &[_]| columns.iter().map(|column| custom::cell(column, object, now)).collect();
    let mut cells = custom::columns(kind).map_or_else(|| cells(kind.kind, object, now), of_custom);
    if kind.kind != "Event" {
        cells.insert(0, object["metadata"]["name"].clone());
    }
    match include {
        Include::Nothing => json!({"cells": cells}),
        Include::Object => json!({"cells": cells, "object": object}),
        Include::Metadata => json!({"cells": cells, "object": metadata_of(object)}),
    }
}

pub fn metadata_of(object: &Value) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": object["metadata"]})
}

fn cells(kind: &str, object: &Value, now: Timestamp) -> Vec<Value> {
    let status = &object["status"];
    let age = json!(age(&object["metadata"]["creationTimestamp"], now));
    let size = |value: &Value| value.as_object().map_or(0, serde_json::Map::len);
    match kind {
        "Pod" => workload::pod(object, now, age),
        "Job" | "CronJob" => workload::job(kind, object, now, age),
        _ if crate::kinds::named(kind).is_some_and(|kind| kind.is_workload()) => {
            workload::controller(kind, object, age)
        }
        "Service" => service(object, age),
        "Ingress" => gateway::ingress(object, age),
        "HorizontalPodAutoscaler" => gateway::autoscaler(object, age),
        "Node" => node(object, age),
        "PersistentVolumeClaim" => claim(object, age),
        "EndpointSlice" => slice(object, age),
        "NetworkPolicy" => vec![json!(pairs(&object["spec"]["podSelector"]["matchLabels"])), age],
        "PodDisruptionBudget" => {
            let limit = |key| object["spec"].get(key).cloned().unwrap_or_else(|| json!("N/A"));
            vec![limit("minAvailable"), limit("maxUnavailable"), status["disruptionsAllowed"].clone(), age]
        }
        "Namespace" => vec![status["phase"].clone(), age],
        "ConfigMap" => vec![json!(size(&object["data"]) + size(&object["binaryData"])), age],
        "Secret" => vec![object["type"].clone(), json!(size(&object["data"])), age],
        "Endpoints" => vec![json!(endpoints(object)), age],
        "ControllerRevision" => {
            let owner = &object["metadata"]["ownerReferences"][0];
            vec![
                json!(format!("{}.apps/{}", text(&owner["kind"]).to_lowercase(), text(&owner["name"]))),
                object["revision"].clone(),
                age,
            ]
        }
        "Event" => {
            let mut event = object.clone();
            crate::view::event::convert(crate::kinds::known("Event"), &mut event);
            let of = &event["involvedObject"];
            let name = format!("{}/{}", text(&of["kind"]).to_lowercase(), text(&of["name"]));
            let times = [&event["series"]["lastObservedTime"], &event["lastTimestamp"], &event["eventTime"]];
            let seen = times.into_iter().find_map(moment).map_or(age, |at| json!(short_age(now.since(at).as_secs())));
            vec![
                seen,
                json!(text(&event["type"])),
                json!(text(&event["reason"])),
                json!(name),
                json!(text(&event["message"])),
            ]
        }
        _ => vec![age],
    }
}

fn node(object: &Value, age: Value) -> Vec<Value> {
    let spec = &object["spec"];
    let status = &object["status"];
    let mut state = match status["conditions"][0]["status"].as_str() {
        Some("True") => "Ready".to_owned(),
        _ => "NotReady".to_owned(),
    };
    if spec["unschedulable"] == true {
        state.push_str(",SchedulingDisabled");
    }
    let labels = object["metadata"]["labels"].as_object().into_iter().flat_map(|labels| labels.keys());
    let roles = labels.filter_map(|key| key.strip_prefix("node-role.kubernetes.io/")).collect::<Vec<_>>().join(",");
    let address = status["addresses"].as_array().into_iter().flatten().find(|a| a["type"] == "InternalIP");
    let address = address.map_or_else(|| "<none>".to_owned(), |address| text(&address["address"]));
    vec![
        json!(state),
        json!(if roles.is_empty() { "<none>" } else { &roles }),
        age,
        status["nodeInfo"]["kubeletVersion"].clone(),
        json!(address),
        json!("<none>"),
        json!("<unknown>"),
        json!("<unknown>"),
        status["nodeInfo"]["containerRuntimeVersion"].clone(),
    ]
}

fn claim(object: &Value, age: Value) -> Vec<Value> {
    let spec = &object["spec"];
    let status = &object["status"];
    let modes: Vec<&str> =
        spec["accessModes"].as_array().into_iter().flatten().filter_map(Value::as_str).map(short_mode).collect();
    vec![
        json!(text(&status["phase"])),
        json!(text(&spec["volumeName"])),
        json!(text(&spec["resources"]["requests"]["storage"])),
        json!(modes.join(",")),
        json!(text(&spec["storageClassName"])),
        age,
    ]
}

fn slice(object: &Value, age: Value) -> Vec<Value> {
    let list = |key: &str, of: fn(&Value) -> String| {
        let all: Vec<String> = object[key].as_array().into_iter().flatten().map(of).collect();
        if all.is_empty() { "<unset>".to_owned() } else { all.join(",") }
    };
    vec![
        object["addressType"].clone(),
        json!(list("ports", |port| port["port"].to_string())),
        json!(list("endpoints", |endpoint| endpoint["addresses"][0].as_str().unwrap_or_default().to_owned())),
        age,
    ]
}

fn service(object: &Value, age: Value) -> Vec<Value> {
    let spec = &object["spec"];
    let port = |port: &Value| {
        let protocol = port["protocol"].as_str().unwrap_or("TCP");
        match port["nodePort"].as_u64() {
            Some(node) => format!("{}:{node}/{protocol}", port["port"]),
            None => format!("{}/{protocol}", port["port"]),
        }
    };
    let ports: Vec<String> = spec["ports"].as_array().into_iter().flatten().map(port).collect();
    let ingress = object["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
    let mut outside: Vec<&str> = ingress.filter_map(|one| one["ip"].as_str()).collect();
    outside.extend(spec["externalName"].as_str());
    if outside.is_empty() && spec["type"] == "LoadBalancer" {
        outside.push("<pending>");
    }
    let or_none = |text: String| if text.is_empty() { "<none>".to_owned() } else { text };
    vec![
        spec["type"].clone(),
        json!(or_none(spec["clusterIP"].as_str().unwrap_or_default().to_owned())),
        json!(or_none(outside.join(","))),
        json!(or_none(ports.join(","))),
        age,
        json!(pairs(&spec["selector"])),
    ]
}

fn endpoints(object: &Value) -> String {
    let subsets = object["subsets"].as_array().into_iter().flatten();
    let of_subset = |subset: &Value| -> Vec<String> {
        let ports: Vec<String> =
            subset["ports"].as_array().into_iter().flatten().map(|port| port["port"].to_string()).collect();
        let addresses =
            subset["addresses"].as_array().into_iter().flatten().filter_map(|address| address["ip"].as_str());
        addresses.flat_map(|ip| ports.iter().map(move |port| format!("{ip}:{port}"))).collect()
    };
    let all: Vec<String> = subsets.flat_map(of_subset).collect();
    match all.len() {
        0 => "<none>".to_owned(),
        1..=3 => all.join(","),
        more => format!("{} + {} more...", all[..3].join(","), more - 3),
    }
}

fn short_mode(mode: &str) -> &str {
    match mode {
        "ReadWriteOnce" => "RWO",
        "ReadOnlyMany" => "ROX",
        "ReadWriteMany" => "RWX",
        "ReadWriteOncePod" => "RWOP",
        other => other,
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn pairs(labels: &Value) -> String {
    let pairs = labels.as_object().into_iter().flatten();
    let pairs: Vec<String> =
        pairs.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    if pairs.is_empty() { "<none>".to_owned() } else { pairs.join(",") }
}

fn moment(value: &Value) -> Option<Timestamp> {
    let time: jiff::Timestamp = value.as_str()?.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().map(Timestamp)
}

fn age(created: &Value, now: Timestamp) -> String {
    moment(created).map_or_else(|| "<unknown>".to_owned(), |at| short_age(now.since(at).as_secs()))
}

/// A duration as kubectl writes it (apimachinery `duration.HumanDuration`).
fn short_age(seconds: u64) -> String {
    let two = |big: u64, unit: &str, small: u64, of: &str| {
        if small == 0 { format!("{big}{unit}") } else { format!("{big}{unit}{small}{of}") }
    };
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86_400;
    match seconds {
        0..120 => format!("{seconds}s"),
        120..600 => two(minutes, "m", seconds % 60, "s"),
        600..10_800 => format!("{minutes}m"),
        10_800..28_800 => two(hours, "h", minutes % 60, "m"),
        28_800..172_800 => format!("{hours}h"),
        172_800..691_200 => two(days, "d", hours % 24, "h"),
        691_200..63_072_000 => format!("{days}d"),
        _ => two(days / 365, "y", days % 365, "d"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::KINDS;

    #[test]
    fn every_row_has_a_cell_for_each_column() {
        for kind in KINDS {
            let object = json!({"metadata": {"name": "a", "creationTimestamp": "1970-01-01T00:00:10Z"}});
            let table = table(kind, &object, Include::Metadata, "1", Timestamp(70_000));
            let columns = table["columnDefinitions"].as_array().unwrap().len();
            assert_eq!(table["rows"][0]["cells"].as_array().unwrap().len(), columns, "{}", kind.kind);
        }
    }

    #[test]
    fn durations_are_those_of_kubectl() {
        let cases = [
            (5, "5s"),
            (119, "119s"),
            (125, "2m5s"),
            (180, "3m"),
            (3600, "60m"),
            (11_000, "3h3m"),
            (90_000, "25h"),
            (200_000, "2d7h"),
        ];
        for (seconds, expected) in cases {
            assert_eq!(short_age(seconds), expected);
        }
    }
}
