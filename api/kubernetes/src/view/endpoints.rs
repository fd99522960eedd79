//! Endpoints and EndpointSlices: the pods behind each Service.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::World;
use super::budget::is_healthy;
use crate::selector::selects;

/// A Service, with the ready and the other pods that it selects.
struct Selected {
    service: Value,
    ready: Vec<Value>,
    waiting: Vec<Value>,
}

impl World {
    fn selected_pods(&self, namespace: Option<&str>) -> Vec<Selected> {
        let mut services = self.services(namespace);
        services.retain(|service| service["spec"]["selector"].is_object() && service["spec"]["type"] != "ExternalName");
        let pods = if services.is_empty() { Vec::new() } else { self.pods(namespace) };
        let select = |service: Value| {
            let namespace = &service["metadata"]["namespace"];
            let is_selected = |pod: &&Value| {
                pod["metadata"]["namespace"] == *namespace
                    && pod["status"].get("podIP").is_some()
                    && !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
                    && selects(&service["spec"]["selector"], &pod["metadata"]["labels"])
            };
            let is_ready = |pod: &Value| is_healthy(pod) || service["spec"]["publishNotReadyAddresses"] == true;
            let (ready, waiting) = pods.iter().filter(is_selected).cloned().partition(is_ready);
            Selected { service, ready, waiting }
        };
        services.into_iter().map(select).collect()
    }

    pub fn endpoints(&self, namespace: Option<&str>) -> Vec<Value> {
        let show = |Selected { service, ready, waiting }: Selected| {
            let address = |pod: &Value| json!({"ip": pod["status"]["podIP"], "nodeName": pod["spec"]["nodeName"], "targetRef": reference(pod)});
            // Pods may have different numbers for a named port.
            let mut subsets: BTreeMap<String, Value> = BTreeMap::new();
            for (list, pod) in
                ready.iter().map(|pod| ("addresses", pod)).chain(waiting.iter().map(|pod| ("notReadyAddresses", pod)))
            {
                let ports = json!(ports(&service, Some(pod)));
                if ports.get(0).is_none() && service["spec"]["ports"].get(0).is_some() {
                    continue;
                }
                let subset = subsets.entry(ports.to_string()).or_insert_with(|| json!({"ports": ports}));
                match &mut subset[list] {
                    Value::Array(known) => known.push(address(pod)),
                    none => *none = json!([address(pod)]),
                }
            }
            let subsets = Vec::from_iter(subsets.into_values());
            json!({"metadata": metadata(&service, &service["metadata"]["name"]), "subsets": subsets})
        };
        self.selected_pods(namespace).into_iter().map(show).collect()
    }

    pub fn endpoint_slices(&self, namespace: Option<&str>) -> Vec<Value> {
        let show = |Selected { service, ready, waiting }: Selected| {
            let endpoint = |pod: &Value, is_ready: bool| {
                json!({"addresses": [pod["status"]["podIP"]], "nodeName": pod["spec"]["nodeName"], "targetRef": reference(pod),
                    "conditions": {"ready": is_ready, "serving": is_ready, "terminating": false}})
            };
            let endpoints: Vec<Value> = ready
                .iter()
                .map(|pod| endpoint(pod, true))
                .chain(waiting.iter().map(|pod| endpoint(pod, false)))
                .collect();
            let name = &service["metadata"]["name"];
            let mut metadata = metadata(&service, &json!(format!("{}-skep", name.as_str().unwrap_or_default())));
            metadata["labels"]["kubernetes.io/service-name"] = name.clone();
            json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints,
                "ports": ports(&service, ready.iter().chain(&waiting).next())})
        };
        self.selected_pods(namespace).into_iter().map(show).collect()
    }
}

fn metadata(service: &Value, name: &Value) -> Value {
    let meta = &service["metadata"];
    json!({"name": name, "namespace": meta["namespace"], "uid": meta["uid"], "resourceVersion": meta["resourceVersion"],
        "creationTimestamp": meta["creationTimestamp"], "labels": meta["labels"]})
}

fn reference(pod: &Value) -> Value {
    json!({"kind": "Pod", "name": pod["metadata"]["name"], "namespace": pod["metadata"]["namespace"],
        "uid": pod["metadata"]["uid"]})
}

/// The ports of the pods. One that the Service names is looked up in a pod.
fn ports(service: &Value, pod: Option<&Value>) -> Vec<Value> {
    let of_pod = |name: &str| {
        let containers = pod?["spec"]["containers"].as_array()?;
        let mut ports = containers.iter().filter_map(|container| container["ports"].as_array()).flatten();
        ports.find(|port| port["name"] == name).map(|port| port["containerPort"].clone())
    };
    let ports = service["spec"]["ports"].as_array().into_iter().flatten();
    let show = |port: &Value| {
        let target = match &port["targetPort"] {
            Value::String(name) => of_pod(name)?,
            Value::Null => port["port"].clone(),
            number => number.clone(),
        };
        // kubectl dereferences the name without checking that it is set.
        let name = port["name"].as_str().unwrap_or_default();
        let protocol = port["protocol"].as_str().unwrap_or("TCP");
        Some(json!({"name": name, "port": target, "protocol": protocol}))
    };
    ports.filter_map(show).collect()
}
