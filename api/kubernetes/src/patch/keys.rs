//! How lists and maps of Kubernetes' objects are merged (`patchMergeKey` and `x-kubernetes-list-map-keys` of the public
//! API types).

use std::sync::LazyLock;

use serde_json::{Value, json};

/// The fields that identify a list's items; none for an atomic list. A strategic merge patch uses the first,
/// server-side apply uses all of them.
pub fn keys(list: &str, item: &Value) -> &'static [&'static str] {
    match list {
        "containers" | "initContainers" | "ephemeralContainers" | "env" | "volumes" | "imagePullSecrets" => &["name"],
        "ports" if item.get("containerPort").is_some() => &["containerPort", "protocol"],
        "ports" if item.get("port").is_some() => &["port", "protocol"],
        "volumeMounts" => &["mountPath"],
        "volumeDevices" => &["devicePath"],
        "hostAliases" => &["ip"],
        "topologySpreadConstraints" => &["topologyKey", "whenUnsatisfiable"],
        "conditions" => &["type"],
        "ownerReferences" => &["uid"],
        _ => &[],
    }
}

/// Maps that an apply replaces as a whole: a selector of two owners would select nothing.
pub fn is_atomic(map: &str) -> bool {
    ["selector", "labelSelector", "nodeSelector", "fieldRef", "secretKeyRef", "configMapKeyRef"].contains(&map)
}

/// The value of a key; a port's protocol defaults to TCP.
pub fn key_value<'a>(item: &'a Value, key: &str) -> Option<&'a Value> {
    static TCP: LazyLock<Value> = LazyLock::new(|| json!("TCP"));
    item.get(key).or_else(|| (key == "protocol").then(|| &*TCP))
}

pub fn is_same_item(keys: &[&str], a: &Value, b: &Value) -> bool {
    keys.iter().all(|key| key_value(a, key).is_some() && key_value(a, key) == key_value(b, key))
}
