//! Objects that Kubernetes creates by itself: the Service of its API, and the account `default` of each namespace.
//! A stored object of the same name takes the place of one.

use serde_json::{Value, json};
use skep_proto::model::kube::namespace::{API_PORT, api_address};

use super::World;
use super::meta::uid_of_name;
use super::origin::DEFAULT;
use crate::kinds::Kind;

pub const DEFAULT_ACCOUNT: &str = "default";
const API_SERVICE: &str = "kubernetes";

/// Whether an object of this name exists without a document.
pub fn is_builtin(kind: &Kind, namespace: &str, name: &str) -> bool {
    matches!((kind.kind, namespace, name), ("Service", DEFAULT, API_SERVICE) | ("ServiceAccount", _, DEFAULT_ACCOUNT))
}

impl World {
    /// Those of a kind, in one namespace or all.
    pub(super) fn builtin(&self, kind: &Kind, namespace: Option<&str>) -> Vec<Value> {
        let name = match kind.kind {
            "Service" => API_SERVICE,
            "ServiceAccount" => DEFAULT_ACCOUNT,
            _ => return Vec::new(),
        };
        let show = |home: Value| {
            let within = home["metadata"]["name"].as_str().filter(|own| namespace.is_none_or(|asked| asked == *own))?;
            let metadata = json!({"name": name, "namespace": within, "uid": uid_of_name(&format!("{within}/{name}")),
                "resourceVersion": "1", "creationTimestamp": home["metadata"]["creationTimestamp"]});
            let object = is_builtin(kind, within, name).then(|| json!({"metadata": metadata}))?;
            if kind.kind == "Service" { self.api_service(object) } else { Some(object) }
        };
        self.namespaces().into_iter().filter_map(show).collect()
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
