//! Namespaces: stacks of docker, and those that were made here.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use skep_proto::model::{Document, Timestamp};

use super::World;
use super::meta::{self, time, uid_of_name};
use super::origin::{DEFAULT, Origin};
use crate::kinds::known;
use crate::metadata::Metadata;

/// Namespaces that always exist; all but the first stay empty.
pub const ALWAYS: [&str; 4] = [DEFAULT, "kube-node-lease", "kube-public", "kube-system"];
/// Objects that a condition names.
const MAX_NAMED: usize = 5;

impl World {
    pub fn namespaces(&self) -> Vec<Value> {
        let began = self.0.cluster().map_or(Timestamp(0), |cluster| cluster.meta.created_at);
        let mut found: BTreeMap<String, Value> =
            ALWAYS.iter().map(|name| ((*name).to_owned(), show(name, began))).collect();
        for service in self.0.services() {
            let name = Origin::of(&service).namespace;
            found.entry(name.clone()).or_insert_with(|| show(&name, service.meta.created_at));
        }
        for document in self.documents(known("Namespace"), None) {
            found.insert(document.name().to_owned(), self.stored_namespace(&document));
        }
        found.into_values().collect()
    }

    pub fn namespace(&self, name: &str) -> Option<Value> {
        let stored = self.document(known("Namespace"), "", name).map(|document| self.stored_namespace(&document));
        stored.or_else(|| self.namespaces().into_iter().find(|namespace| namespace["metadata"]["name"] == name))
    }

    pub(super) fn stored_namespace(&self, document: &Document) -> Value {
        let mut object = meta::stored(document);
        // A stack has no record until it is changed here, and stays the same namespace then.
        object["metadata"]["uid"] = json!(uid_of_name(document.name()));
        object["metadata"]["labels"]["kubernetes.io/metadata.name"] = json!(document.name());
        object["spec"] = json!({"finalizers": ["kubernetes"]});
        object["status"] = match Metadata::read(&object).is_terminating() {
            true => json!({"phase": "Terminating", "conditions": [self.remaining_finalizers(document)]}),
            false => json!({"phase": "Active"}),
        };
        object
    }

    /// The condition that says what a terminating namespace waits for.
    fn remaining_finalizers(&self, namespace: &Document) -> Value {
        let waiting = self.contents(namespace.name()).into_iter().filter_map(|document| {
            let finalizer = Metadata::of(&document).finalizers.into_iter().next()?;
            Some(format!("{}/{} has the finalizer {finalizer}", document.resource(), document.name()))
        });
        let waiting: Vec<_> = waiting.take(MAX_NAMED).collect();
        let (status, reason) =
            if waiting.is_empty() { ("False", "ContentHasNoFinalizers") } else { ("True", "SomeFinalizersRemain") };
        json!({"type": "NamespaceFinalizersRemaining", "status": status, "reason": reason, "message": waiting.join(", "),
            "lastTransitionTime": time(namespace.meta.updated_at)})
    }

    /// The stored objects of all kinds in a namespace.
    pub fn contents(&self, namespace: &str) -> Vec<Arc<Document>> {
        let mut all = self.0.documents("");
        all.retain(|document| document.namespace() == namespace && !document.is_own());
        all
    }

    pub fn is_ending(&self, namespace: &str) -> bool {
        self.document(known("Namespace"), "", namespace).is_some_and(|record| Metadata::of(&record).is_terminating())
    }

    /// Whether objects can be made in the namespace.
    pub fn has_namespace(&self, name: &str) -> bool {
        ALWAYS.contains(&name)
            || self.document(known("Namespace"), "", name).is_some()
            || self.namespace(name).is_some()
    }
}

/// Whether the namespace exists without anything in it.
pub fn is_permanent(name: &str) -> bool {
    ALWAYS.contains(&name)
}

fn show(name: &str, at: Timestamp) -> Value {
    json!({"metadata": {"name": name, "uid": uid_of_name(name), "resourceVersion": "1", "creationTimestamp": time(at),
        "labels": {"kubernetes.io/metadata.name": name}}, "spec": {"finalizers": ["kubernetes"]},
        "status": {"phase": "Active"}})
}
