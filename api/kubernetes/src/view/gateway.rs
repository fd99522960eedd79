//! The statuses of stored objects that are no workloads, above all Ingresses and HorizontalPodAutoscalers.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::{Document, NodeState, ServiceMode};

use super::{World, meta};
use crate::kinds::{self, Kind};

/// Addresses in the status of an Ingress at most.
const MAX_ADDRESSES: usize = 16;
/// The controller of an IngressClass that the gateway serves.
pub const CONTROLLER: &str = "skep/gateway";

pub fn class_of(ingress: &Value) -> &str {
    let class = ingress["spec"]["ingressClassName"].as_str();
    class.or(ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"].as_str()).unwrap_or_default()
}

/// Its own, and for the default class the empty one.
pub fn names_of_class(class: &Value) -> impl Iterator<Item = &str> {
    let is_default = class["metadata"]["annotations"]["ingressclass.kubernetes.io/is-default-class"] == "true";
    class["metadata"]["name"].as_str().into_iter().chain(is_default.then_some(""))
}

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
            "ResourceQuota" if object["status"].get("hard").is_none() => Some(json!({"hard": object["spec"]["hard"]})),
            _ => None,
        };
        if let Some(status) = status {
            object["status"] = status;
        }
        object
    }

    /// See `ClusterContext::ingress_classes`. One that is not marked as enforced takes no site from the gateway.
    pub fn ingress_classes(&self) -> BTreeMap<String, bool> {
        let mut documents = self.documents(kinds::known("IngressClass"), None);
        let mut all = BTreeMap::new();
        documents.sort_by_key(|document| document.meta.created_at);
        for class in documents.iter().map(|document| meta::content(document)).filter(crate::rbac::is_enforced) {
            all.extend(names_of_class(&class).map(|name| (name.to_owned(), class["spec"]["controller"] == CONTROLLER)));
        }
        all
    }

    pub fn serves(&self, ingress: &Value) -> bool {
        skep_manifest::kube::is_served_class(class_of(ingress), &self.ingress_classes())
    }

    fn ingress_status(&self, object: &Value) -> Value {
        if !self.serves(object) {
            // Its own controller writes it.
            return object.get("status").cloned().unwrap_or_else(|| json!({"loadBalancer": {}}));
        }
        let nodes = self.0.nodes();
        let up =
            nodes.iter().filter(|node| node.state == NodeState::Ready && node.description.gateway_error.is_empty());
        let addresses: std::collections::BTreeSet<_> = up.filter_map(|node| node.address).collect();
        let ingress: Vec<_> = addresses.iter().take(MAX_ADDRESSES).map(|ip| json!({"ip": ip})).collect();
        json!({"loadBalancer": {"ingress": ingress}})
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
