//! Objects that Kubernetes creates by itself: the Services of its API and its resolver, and the account `default` of
//! each namespace. A stored object of the same name takes the place of one.

use serde_json::{Value, json};
use skep_proto::model::kube::namespace::{API_PORT, DNS_SERVICE, api_address, dns_address};

use super::World;
use super::meta::uid_of_name;
use super::origin::DEFAULT;
use crate::kinds::{Kind, known};

pub const DEFAULT_ACCOUNT: &str = "default";
const API_SERVICE: &str = "kubernetes";

/// Whether an object of this name exists without a document.
pub fn is_builtin(kind: &Kind, namespace: &str, name: &str) -> bool {
    name_in(kind, namespace) == Some(name)
}

fn name_in(kind: &Kind, namespace: &str) -> Option<&'static str> {
    match (kind.kind, namespace) {
        ("Service", DEFAULT) => Some(API_SERVICE),
        ("Service", _) => (namespace == DNS_SERVICE.0).then_some(DNS_SERVICE.1),
        ("ServiceAccount", _) => Some(DEFAULT_ACCOUNT),
        _ => None,
    }
}

impl World {
    /// Those of a kind, in one namespace or all.
    pub(super) fn builtin(&self, kind: &Kind, namespace: Option<&str>) -> Vec<Value> {
        if name_in(kind, DEFAULT).is_none() {
            return Vec::new();
        }
        let show = |home: Value| {
            let within = home["metadata"]["name"].as_str().filter(|own| namespace.is_none_or(|asked| asked == *own))?;
            let name = name_in(kind, within)?;
            let metadata = json!({"name": name, "namespace": within, "uid": uid_of_name(&format!("{within}/{name}")),
                "resourceVersion": "1", "creationTimestamp": home["metadata"]["creationTimestamp"]});
            let object = json!({"metadata": metadata});
            match name {
                API_SERVICE => self.api_service(object),
                DEFAULT_ACCOUNT => Some(object),
                _ => self.dns_service(object),
            }
        };
        self.namespaces().into_iter().filter_map(show).collect()
    }

    /// `None` while pods have no shared network, or if a stored Service has its name.
    fn dns_service(&self, mut object: Value) -> Option<Value> {
        let address = dns_address(self.pod_subnet()?)?;
        let port = |name, protocol| json!({"name": name, "protocol": protocol, "port": 53, "targetPort": 53});
        object["metadata"]["labels"] = json!({"k8s-app": DNS_SERVICE.1, "kubernetes.io/cluster-service": "true"});
        object["spec"] = json!({"type": "ClusterIP", "clusterIP": address, "clusterIPs": [address],
            "sessionAffinity": "None", "ports": [port("dns", "UDP"), port("dns-tcp", "TCP")]});
        object["status"] = json!({"loadBalancer": {}});
        self.document(known("Service"), DNS_SERVICE.0, DNS_SERVICE.1).is_none().then_some(object)
    }

    /// `None` while pods cannot reach the API.
    fn api_service(&self, mut object: Value) -> Option<Value> {
        let address = api_address(self.pod_subnet()?)?;
        object["metadata"]["labels"] = json!({"component": "apiserver", "provider": "kubernetes"});
        object["spec"] = json!({"type": "ClusterIP", "clusterIP": address, "clusterIPs": [address],
            "sessionAffinity": "None", "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": API_PORT}]});
        object["status"] = json!({"loadBalancer": {}});
        Some(object)
    }
}
