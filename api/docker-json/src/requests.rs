//! Specs as the API's JSON, for clients.

use serde_json::{Value, json};
use skep_proto::model::FileKind;
use skep_proto::model::{ConfigId, NetworkSpec, SecretId, ServiceSpec};

use crate::{RequestError, decode, spec};

/// A service's spec (Engine API, `ServiceSpec`).
pub fn service_spec(spec: &ServiceSpec) -> Value {
    serde_json::to_value(spec::service::show(spec)).expect("a spec has no key that is not text")
}

/// Reads a service's spec. References to secrets and configs may lack ids.
///
/// # Errors
/// What is invalid, as text for the user.
pub fn read_service_spec(mut shown: Value) -> Result<ServiceSpec, RequestError> {
    each_reference(&mut shown, |kind, reference, _, id| {
        if reference.is_object() && reference.get(id).is_none_or(Value::is_null) {
            let none = if kind == FileKind::Secret { SecretId(0).to_string() } else { ConfigId(0).to_string() };
            reference[id] = Value::from(none);
        }
    });
    let shape = decode::read(shown)?;
    spec::service::read(shape)
}

/// Reads the body of `POST /networks/create` as a network of the cluster.
///
/// # Errors
/// What is invalid, as text for the user.
pub fn read_network(name: &str, mut body: Value) -> Result<NetworkSpec, RequestError> {
    if let Some(map) = body.as_object_mut() {
        map.insert("Name".to_owned(), Value::from(name));
        map.entry("Driver").or_insert_with(|| Value::from("overlay"));
    }
    let shape = decode::read(body)?;
    match spec::network::read(shape)? {
        spec::network::NewNetwork::Cluster(spec) => Ok(spec),
        spec::network::NewNetwork::Local(_) => Err(RequestError::bad_request("a network of a stack is an overlay")),
    }
}

/// The body of `POST /networks/create`.
pub fn network_create(spec: &NetworkSpec) -> Value {
    let subnet = |config: &skep_proto::model::network::IpamConfig| {
        let mut entry = serde_json::Map::new();
        let mut put = |key: &str, value: Option<String>| {
            if let Some(value) = value {
                entry.insert(key.to_owned(), Value::String(value));
            }
        };
        put("Subnet", config.subnet.map(|s| s.to_string()));
        put("IPRange", config.range.map(|r| r.to_string()));
        put("Gateway", config.gateway.map(|g| g.to_string()));
        if !config.reserved.is_empty() {
            entry.insert("AuxiliaryAddresses".to_owned(), json!(config.reserved));
        }
        Value::Object(entry)
    };
    json!({
        "Name": spec.annotations.name,
        "Labels": spec.annotations.labels,
        "Driver": if spec.driver.name.is_empty() { "overlay" } else { &spec.driver.name },
        "Options": spec.driver.options,
        "Attachable": spec.attachable,
        "Internal": spec.internal,
        "EnableIPv6": spec.ipv6,
        "IPAM": {"Driver": "default", "Config": spec.ipam.iter().map(subnet).collect::<Vec<_>>()},
    })
}

/// Calls `act` for each reference to a secret or config in a service's spec, with the keys of its name and id. The
/// first container has the API's format, further containers that of the model.
pub fn each_reference(spec: &mut Value, mut act: impl FnMut(FileKind, &mut Value, &str, &str)) {
    // Routes name their secrets in labels.
    for (key, value) in spec.get_mut("Labels").and_then(Value::as_object_mut).into_iter().flatten() {
        if let Some(name) = value.as_str().and_then(|value| skep_proto::model::route::secret_in(key, value)) {
            let mut reference = serde_json::json!({"SecretName": name});
            act(FileKind::Secret, &mut reference, "SecretName", "SecretID");
            *value = reference["SecretName"].take();
        }
    }
    // `get_mut` instead of indexing, which would insert missing keys.
    let Some(task) = spec.get_mut("TaskTemplate") else { return };
    for (kind, list, name, id) in [
        (FileKind::Secret, "Secrets", "SecretName", "SecretID"),
        (FileKind::Config, "Configs", "ConfigName", "ConfigID"),
    ] {
        let first = task.get_mut("ContainerSpec").and_then(|c| c.get_mut(list)).and_then(Value::as_array_mut);
        first.into_iter().flatten().for_each(|reference| act(kind, reference, name, id));
        let further = task.get_mut("Pod").and_then(|pod| pod.get_mut("Containers")).and_then(Value::as_array_mut);
        for container in further.into_iter().flatten() {
            let references = container.get_mut(list.to_lowercase()).and_then(Value::as_array_mut);
            references.into_iter().flatten().for_each(|reference| act(kind, reference, "name", "id"));
        }
    }
}
