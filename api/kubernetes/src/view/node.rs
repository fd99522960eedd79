//! Nodes of the cluster.

use serde_json::{Value, json};
use skep_proto::model::kube::placement;
use skep_proto::model::{Availability, Node, NodeState};

use super::World;
use super::meta::{dns_label, time, uid};

/// The version of Kubernetes whose schemas are served.
pub const VERSION: KubernetesVersion = KubernetesVersion { major: "1", minor: "36" };

pub struct KubernetesVersion {
    pub major: &'static str,
    pub minor: &'static str,
}

/// The node's host name.
pub fn name(node: &Node) -> String {
    let name = &node.description.hostname;
    if name.is_empty() { dns_label(&node.id.to_string()) } else { name.to_ascii_lowercase() }
}

impl World {
    pub fn nodes(&self) -> Vec<Value> {
        self.0.nodes().iter().map(|node| show(node)).collect()
    }

    pub fn node(&self, wanted: &str) -> Option<Value> {
        self.node_named(wanted).map(|node| show(&node))
    }

    pub fn node_named(&self, wanted: &str) -> Option<std::sync::Arc<Node>> {
        self.0.nodes().into_iter().find(|node| name(node) == wanted)
    }
}

/// `kubectl describe node` shows who holds it. Heartbeats are never stored.
pub fn lease(node: &Node) -> Value {
    json!({
        "metadata": {"name": name(node), "namespace": super::LEASES, "uid": uid(node.id.0 ^ 1),
            "resourceVersion": node.meta.version.0.to_string(), "creationTimestamp": time(node.meta.created_at)},
        "spec": {"holderIdentity": name(node)},
    })
}

/// Whether skep sets this label.
pub fn is_own_label(key: &str) -> bool {
    ["kubernetes.io/hostname", "kubernetes.io/os", "kubernetes.io/arch", "node-role.kubernetes.io/control-plane"]
        .contains(&key)
}

fn show(node: &Node) -> Value {
    let description = &node.description;
    let all = json!(placement::labels(node));
    let is_ready = node.state == NodeState::Ready;
    let at = time(node.meta.updated_at);
    let (reason, message) = if is_ready {
        ("KubeletReady", "the daemon has a session with the managers".to_owned())
    } else {
        (
            "NodeStatusUnknown",
            if node.message.is_empty() { "the node has no session".to_owned() } else { node.message.clone() },
        )
    };
    let condition = |kind: &str, status: &str, reason: &str, message: &str| {
        json!({"type": kind, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": at,
            "lastTransitionTime": at})
    };
    let cpus = format!("{}m", description.nano_cpus / 1_000_000);
    let resources = json!({"cpu": cpus, "memory": format!("{}Ki", description.memory / 1024), "pods": "10000"});
    let address = node.address.or_else(|| description.data_path.first().copied());
    let addresses = address.map(|address| json!({"type": "InternalIP", "address": address.to_string()}));
    let addresses = addresses.into_iter().chain([json!({"type": "Hostname", "address": name(node)})]);
    let mut spec = json!({});
    let mut taints: Vec<_> = placement::taints(node)
        .map(|taint| json!({"key": taint.key, "value": taint.value, "effect": taint.effect}))
        .collect();
    if node.spec.availability != Availability::Active {
        spec["unschedulable"] = json!(true);
        taints.push(json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}));
    }
    if !taints.is_empty() {
        spec["taints"] = json!(taints);
    }
    json!({
        "metadata": {"name": name(node), "uid": uid(node.id.0), "resourceVersion": node.meta.version.0.to_string(),
            "creationTimestamp": time(node.meta.created_at), "labels": all, "annotations": {}},
        "spec": spec,
        "status": {
            "addresses": addresses.collect::<Vec<_>>(), "allocatable": resources, "capacity": resources,
            "conditions": [condition("Ready", if is_ready { "True" } else { "Unknown" }, reason, &message)],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 0}},
            "nodeInfo": {"architecture": all["kubernetes.io/arch"], "operatingSystem": description.platform.os,
                "kubeletVersion": format!("v{}.{}.0+skep-{}", VERSION.major, VERSION.minor, description.engine_version),
                "kubeProxyVersion": "", "containerRuntimeVersion": format!("skep://{}", description.engine_version),
                "kernelVersion": "", "osImage": "", "machineID": "", "systemUUID": "", "bootID": ""},
        },
    })
}
