//! Namespaces: stacks of docker, and those that were made here.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_proto::model::Timestamp;

use super::World;
use super::meta::{self, time, uid_of_name};
use super::origin::{DEFAULT, Origin};
use crate::kinds::known;

/// Namespaces that always exist; all but the first stay empty.
const ALWAYS: [&str; 4] = [DEFAULT, "kube-node-lease", "kube-public", "kube-system"];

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
            let mut object = meta::stored(&document);
            let is_ending = object["metadata"].get("deletionTimestamp").is_some();
            // A stack has no record until it is changed here, and stays the same namespace then.
            object["metadata"]["uid"] = json!(uid_of_name(document.name()));
            object["status"] = json!({"phase": if is_ending { "Terminating" } else { "Active" }});
            object["spec"] = json!({"finalizers": ["kubernetes"]});
            object["metadata"]["labels"]["kubernetes.io/metadata.name"] = json!(document.name());
            found.insert(document.name().to_owned(), object);
        }
        found.into_values().collect()
    }

    pub fn namespace(&self, name: &str) -> Option<Value> {
        self.namespaces().into_iter().find(|namespace| namespace["metadata"]["name"] == name)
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
