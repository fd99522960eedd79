//! The rows of Ingresses and HorizontalPodAutoscalers.

use serde_json::{Value, json};

use super::{Column, text};

pub const AUTOSCALER: [Column; 6] = [
    ("Reference", false),
    ("Targets", false),
    ("MinPods", false),
    ("MaxPods", false),
    ("Replicas", false),
    ("Age", false),
];

pub fn ingress(object: &Value, age: Value) -> Vec<Value> {
    let spec = &object["spec"];
    let joined = |list: &Value, key: &str| {
        list.as_array().into_iter().flatten().filter_map(|one| one[key].as_str()).collect::<Vec<_>>().join(",")
    };
    let hosts = joined(&spec["rules"], "host");
    vec![
        json!(spec["ingressClassName"].as_str().unwrap_or("<none>")),
        json!(if hosts.is_empty() { "*" } else { &hosts }),
        json!(joined(&object["status"]["loadBalancer"]["ingress"], "ip")),
        json!(if spec["tls"][0].is_null() { "80" } else { "80, 443" }),
        age,
    ]
}

/// Without the present values, which only the leader has.
pub fn autoscaler(object: &Value, age: Value) -> Vec<Value> {
    let spec = &object["spec"];
    let workload = &object["spec"]["scaleTargetRef"];
    let describe = |metric: &Value| {
        let source = metric.get("resource").unwrap_or(&metric["pods"]);
        let name = source.get("name").unwrap_or(&source["metric"]["name"]);
        let target = &source["target"];
        let share = target["averageUtilization"].as_u64().map(|percent| format!("{percent}%"));
        format!("{}: {}", text(name), share.unwrap_or_else(|| text(&target["averageValue"])))
    };
    let targets = spec["metrics"].as_array().into_iter().flatten().map(describe).collect::<Vec<_>>().join(", ");
    vec![
        json!(format!("{}/{}", text(&workload["kind"]), text(&workload["name"]))),
        json!(if targets.is_empty() { "cpu: 80%" } else { &targets }),
        json!(spec["minReplicas"].as_u64().unwrap_or(1)),
        spec["maxReplicas"].clone(),
        json!(object["status"]["currentReplicas"].as_u64().unwrap_or(0)),
        age,
    ]
}
