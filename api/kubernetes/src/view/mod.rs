//! The cluster's state as Kubernetes objects. Pure: each object is a function of one version of the state.
//!
//! | file | shows |
//! |---|---|
//! | `workload.rs`, `status.rs` | Deployments and their like, from their documents and from services of docker |
//! | `revision.rs` | earlier templates of workloads, for `kubectl rollout undo` |
//! | `run.rs` | runs of CronJobs as Jobs |
//! | `pod.rs`, `template.rs`, `applied.rs`, `record.rs` | tasks as pods, with what clients have written to them |
//! | `claim.rs` | claims, those of StatefulSets' members included |
//! | `generation.rs` | which volume a claim has |
//! | `service.rs`, `endpoints.rs` | Services, and the pods behind them |
//! | `gateway.rs` | the statuses of Ingresses and autoscalers |
//! | `builtin.rs` | the Service `kubernetes` and the accounts `default` |
//! | `node.rs`, `namespace.rs`, `event.rs` | nodes, stacks, and what happened |

mod addresses;
mod applied;
pub mod budget;
pub mod builtin;
pub mod claim;
pub mod endpoints;
pub mod event;
pub mod gateway;
mod generation;
pub mod guest;
pub mod hidden;
pub mod image;
pub mod meta;
pub mod namespace;
pub mod node;
pub mod origin;
pub mod pod;
mod pod_status;
pub mod ports;
pub mod record;
pub mod revision;
pub mod run;
pub mod service;
mod status;
pub mod template;
pub mod workload;

use std::sync::Arc;

use serde_json::{Value, json};
use skep_proto::model::{Document, NodeState, Service, Task};

use crate::kinds::{self, Class, Kind};
use crate::rbac;
use crate::selector::Selector;
use origin::{Origin, service_names};
use skep_core::view::View;

/// The namespace of the nodes' leases.
pub const LEASES: &str = "kube-node-lease";

/// One version of the state.
#[derive(Clone)]
pub struct World(pub Arc<View>);

impl World {
    pub fn document(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Arc<Document>> {
        self.0.document(&Document::path(&kind.stored_as(), namespace, name))
    }

    /// The documents of a kind, of one namespace or all.
    pub fn documents(&self, kind: &Kind, namespace: Option<&str>) -> Vec<Arc<Document>> {
        let prefix = match namespace {
            Some(namespace) => format!("{}/{namespace}/", kind.stored_as()),
            None => format!("{}/", kind.stored_as()),
        };
        self.0.documents(&prefix)
    }

    /// The service that was made from a workload's document.
    pub fn service_of(&self, document: &Document) -> Option<Arc<Service>> {
        let kind = kinds::of(document).filter(|kind| kind.is_workload())?;
        let names = service_names(kind.kind, document.namespace(), document.name());
        let mut services = names.iter().filter_map(|name| self.0.service_named(name));
        services.find(|service| Origin::of(service).document == Some(document.id))
    }

    /// Whether a pod of a stored workload may still run, also after its service was removed.
    pub fn has_running_pods(&self, document: &Document) -> bool {
        let is_own = |service: &Arc<Service>| Origin::of(service).document == Some(document.id);
        let service = self.service_of(document).or_else(|| self.0.services_being_removed().into_iter().find(is_own));
        let may_run = |task: &Task| {
            let node = task.node.and_then(|id| self.0.node(id));
            !task.status.state.is_terminal() && node.is_some_and(|node| node.state != NodeState::Down)
        };
        service.is_some_and(|service| self.0.tasks_of(service.id).iter().any(may_run))
    }

    /// The object of a document, which need not be this version's.
    pub fn show(&self, kind: &Kind, document: &Document) -> Value {
        let object = match (kind.kind, kind.class) {
            ("Pod", _) => self.bare_pod(document),
            ("Namespace", _) => self.stored_namespace(document),
            ("Service", _) => self.stored_service(document),
            ("PersistentVolumeClaim", _) => self.bound(meta::stored(document)),
            (_, Class::Workload) => self.stored_workload(kind, document),
            _ => self.with_status(kind, document),
        };
        finished(kind, object)
    }

    pub fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Value> {
        let found = match (kind.kind, kind.class) {
            ("Pod", _) => self.pod(namespace, name),
            ("Namespace", _) => self.namespace(name),
            ("Node", _) => self.node(name),
            ("Service", _) => self.service(namespace, name),
            ("Event", _) if self.document(kind, namespace, name).is_some() => {
                self.document(kind, namespace, name).map(|document| meta::stored(&document))
            }
            ("Event" | "Endpoints" | "EndpointSlice" | "PersistentVolumeClaim", _) => {
                self.list(kind, Some(namespace)).into_iter().find(|object| object["metadata"]["name"] == name)
            }
            ("Lease", _) if namespace == LEASES => self.node_named(name).map(|node| node::lease(&node)),
            ("Job", _) => self.workload(kind, namespace, name).or_else(|| self.run(namespace, name)),
            (_, Class::Workload) => self.workload(kind, namespace, name),
            _ => self.document(kind, namespace, name).map(|document| self.with_status(kind, &document)),
        };
        let is_builtin = builtin::is_builtin(kind, namespace, name);
        let found = found.or_else(|| is_builtin.then(|| self.builtin(kind, Some(namespace)).pop()).flatten());
        found.map(|object| finished(kind, object))
    }

    /// Objects of a kind by namespace and name.
    pub fn some<'a>(&self, kind: &Kind, keys: impl Iterator<Item = &'a (String, String)>) -> Vec<Value> {
        if kind.kind == "Pod" {
            return self.named_pods(keys).into_iter().map(|pod| finished(kind, pod)).collect();
        }
        keys.filter_map(|(namespace, name)| self.get(kind, namespace, name)).collect()
    }

    /// The objects that a client wants to see.
    pub fn matching(&self, kind: &Kind, namespace: Option<&str>, selector: &Selector) -> Vec<Value> {
        let mut objects = match (selector.name(), namespace) {
            (Some(name), Some(namespace)) => self.get(kind, namespace, name).into_iter().collect(),
            (Some(name), None) if !kind.namespaced => self.get(kind, "", name).into_iter().collect(),
            _ => self.list(kind, namespace),
        };
        objects.retain(|object| selector.matches(object));
        objects
    }

    /// The objects of a kind, of one namespace or all, sorted by namespace and name.
    pub fn list(&self, kind: &Kind, namespace: Option<&str>) -> Vec<Value> {
        let stored = || self.documents(kind, namespace).into_iter().map(|document| self.with_status(kind, &document));
        let mut found = match (kind.kind, kind.class) {
            ("Pod", _) => self.pods(namespace),
            ("Namespace", _) => self.namespaces(),
            ("Node", _) => self.nodes(),
            ("Service", _) => self.services(namespace),
            ("Event", _) => self.events(namespace).into_iter().chain(stored()).collect(),
            ("Endpoints", _) => self.endpoints(namespace).into_iter().chain(stored()).collect(),
            ("EndpointSlice", _) => self.endpoint_slices(namespace).into_iter().chain(stored()).collect(),
            ("PersistentVolumeClaim", _) => self.claims(namespace),
            ("Lease", _) if namespace == Some(LEASES) => self.0.nodes().iter().map(|node| node::lease(node)).collect(),
            ("Job", _) => self.workloads(kind, namespace).into_iter().chain(self.runs(namespace)).collect(),
            (_, Class::Workload) => self.workloads(kind, namespace),
            _ => stored().collect(),
        };
        found.extend(self.builtin(kind, namespace));
        // The sort is stable, so of two objects with one name the first stays.
        found.sort_by_cached_key(key);
        if matches!(kind.kind, "Service" | "ServiceAccount" | "Endpoints" | "EndpointSlice") {
            found.dedup_by_key(|object| key(object));
        }
        found.into_iter().map(|object| finished(kind, object)).collect()
    }
}

/// Namespace and name.
pub type Key = (String, String);

pub fn key(object: &Value) -> Key {
    let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default().to_owned();
    (text("namespace"), text("name"))
}

/// Adds the fields common to all objects.
pub fn finished(kind: &Kind, mut object: Value) -> Value {
    event::convert(kind, &mut object);
    object["apiVersion"] = json!(kind.api_version());
    object["kind"] = json!(kind.name());
    if let Some(metadata) = object["metadata"].as_object_mut()
        && !kind.shows_generation()
    {
        metadata.remove("generation");
    }
    // Programs that compare an object with their files would remove the mark again and again.
    if kind.custom().is_none() && rbac::is_enforced(&object) {
        let is_alone = object["metadata"]["annotations"].as_object().is_some_and(|all| all.len() == 1);
        let rest = if is_alone { Value::Null } else { json!({rbac::ENFORCED: null}) };
        crate::patch::merge(&mut object["metadata"], &json!({"annotations": rest}));
    }
    // Typed clients fail where a status is missing.
    if kind.sub.contains(&"status") && kind.class != Class::Custom && object["status"].is_null() {
        object["status"] = json!({});
    }
    object
}
