//! What clients have written to pods. A bare pod has it in its document, a workload's pod in a record of its own.

use std::sync::Arc;

use serde_json::{Value, json};
use skep_proto::model::Document;
use skep_proto::model::document::Kind;
use skep_proto::model::kube::record::PodRecord;

use super::World;
use super::meta::{self, time};
use crate::metadata::Metadata;

/// The metadata that clients write.
const METADATA: [&str; 5] = ["labels", "annotations", "ownerReferences", "finalizers", "managedFields"];
/// The conditions that skep sets.
const OWN_CONDITIONS: [&str; 4] = ["Initialized", "Ready", "ContainersReady", "PodScheduled"];

pub struct Record {
    pub document: Arc<Document>,
    pub uid: String,
    pub pod: Value,
}

impl World {
    /// It may be about an earlier pod of this name.
    pub fn record(&self, namespace: &str, name: &str) -> Option<Record> {
        self.0.document(&Kind::Pod.path(namespace, name)).and_then(Record::read)
    }

    pub fn records(&self, namespace: Option<&str>) -> Vec<Record> {
        let prefix = namespace.map_or_else(|| Kind::Pod.prefix(), |namespace| Kind::Pod.path(namespace, ""));
        self.0.documents(&prefix).into_iter().filter_map(Record::read).collect()
    }
}

impl Record {
    fn read(document: Arc<Document>) -> Option<Self> {
        let PodRecord { uid, pod } = document.read().ok()?;
        Some(Self { document, uid, pod: Value::Object(pod) })
    }

    /// Adds it to the pod of a task.
    pub(super) fn add_to(&self, pod: &mut Value) {
        let version = meta::version_of(pod).max(self.document.meta.version.0);
        let Some(metadata) = pod["metadata"].as_object_mut().filter(|metadata| metadata["uid"] == self.uid) else {
            return;
        };
        metadata.retain(|key, _| !METADATA.contains(&key.as_str()));
        metadata.extend(
            METADATA.iter().filter_map(|key| Some(((*key).to_owned(), self.pod["metadata"].get(key)?.clone()))),
        );
        metadata.insert("resourceVersion".to_owned(), json!(version.to_string()));
        add_status(&self.pod["status"], &mut pod["status"]);
    }

    /// The pod after the end of its task; `None` unless it has finalizers.
    pub fn ended_pod(&self) -> Option<Value> {
        let mut pod = Some(&self.pod).filter(|pod| !Metadata::read(pod).finalizers.is_empty())?.clone();
        let metadata = &mut pod["metadata"];
        let stored = self.document.meta;
        metadata["uid"] = json!(self.uid);
        metadata["resourceVersion"] = json!(stored.version.0.to_string());
        metadata["creationTimestamp"] = json!(time(stored.created_at));
        metadata["deletionTimestamp"] = json!(time(stored.updated_at));
        pod["status"] = json!({"phase": "Unknown"});
        Some(pod)
    }
}

/// The part of a pod's status that clients write; null if it is empty. `shown` is the status before the write, and
/// `stored` this part of it.
pub fn status_of_clients(asked: &Value, shown: &Value, stored: &Value) -> Value {
    let is_foreign = |condition: &&Value| !OWN_CONDITIONS.iter().any(|own| condition["type"] == *own);
    let conditions: Vec<_> = asked["conditions"].as_array().into_iter().flatten().filter(is_foreign).collect();
    let text = |key: &str| if asked[key] == shown[key] { &stored[key] } else { &asked[key] };
    let status = super::revision::without_empty(
        &json!({"conditions": conditions, "message": text("message"), "reason": text("reason")}),
    );
    if status == json!({}) { Value::Null } else { status }
}

/// Adds the clients' part to a computed status.
pub(super) fn add_status(of_clients: &Value, status: &mut Value) {
    for (key, value) in of_clients.as_object().into_iter().flatten() {
        match (&mut status[key], value) {
            (Value::Array(own), Value::Array(more)) => own.extend_from_slice(more),
            (own, _) => own.clone_from(value),
        }
    }
}
