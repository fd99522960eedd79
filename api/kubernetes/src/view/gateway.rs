//! The statuses of stored objects that are no workloads, above all Ingresses and HorizontalPodAutoscalers.

use serde_json::{Value, json};
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::{Document, NodeState, ServiceMode};

use super::{World, meta};
use crate::kinds::{self, Kind};

/// Addresses in the status of an Ingress at most.
const MAX_ADDRESSES: usize = 16;

impl World {
    /// A stored object, with its status if skep computes one.
    pub(super) fn with_status(&self, kind: &Kind, document: &Document) -> Value {
        let mut object = meta::shown(kind, document);
        let status = match kind.kind {
            "Ingress" => Some(self.ingress_status(&object)),
            "HorizontalPodAutoscaler" => Some(self.autoscaler_status(document, &object).unwrap_or_else(|| {
                let idle = json!({"type": "ScalingActive", "status": "False", "reason": "FailedGetScale",
                    "message": "the workload is missing, or needs an Ingress for this autoscaler"});
                json!({"desiredReplicas": 0, "conditions": [idle]})
            })),
            "PodDisruptionBudget" => {
                Some(self.budget(document.namespace(), &object["spec"]).status(&object["metadata"]["generation"]))
            }
            "PersistentVolume" => Some(json!({"phase": self.phase_of_volume(&object)})),
            _ => None,
        };
        if let Some(status) = status {
            object["status"] = status;
        }
        object
    }

    fn ingress_status(&self, object: &Value) -> Value {
        let class = object["spec"]["ingressClassName"].as_str();
        let class = class.or(object["metadata"]["annotations"]["kubernetes.io/ingress.class"].as_str());
        if !skep_manifest::kube::is_served_class(class.unwrap_or_default()) {
            // Its own controller writes it.
            return object.get("status").cloned().unwrap_or_else(|| json!({"loadBalancer": {}}));
        }
        let nodes = self.0.nodes();
        let up =
            nodes.iter().filter(|node| node.state == NodeState::Ready && node.description.gateway_error.is_empty());
        let addresses = std::collections::BTreeSet::from_iter(up.filter_map(|node| node.address));
        json!({"loadBalancer": {"ingress": Vec::from_iter(addresses.iter().take(MAX_ADDRESSES).map(|ip| json!({"ip": ip})))}})
    }

    fn autoscaler_status(&self, document: &Document, object: &Value) -> Option<Value> {
        let target = &object["spec"]["scaleTargetRef"];
        let workload =
            self.document(kinds::named(target["kind"].as_str()?)?, document.namespace(), target["name"].as_str()?)?;
        let service = self.service_of(&workload).filter(|service| Autoscale::of(&service.spec).is_some())?;
        let ServiceMode::Replicated { replicas } = service.spec.mode else { return None };
        let message = service.decision.as_ref().map_or("no scaling was needed yet", |decision| &decision.text);
        Some(json!({
            "currentReplicas": self.0.task_counts(service.id).running,
            "desiredReplicas": replicas,
            "conditions": [{"type": "ScalingActive", "status": "True", "reason": "ValidMetricFound", "message": message}],
        }))
    }
}
