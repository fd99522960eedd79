//! The Kubernetes objects that a revision keeps for files that are applied later.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::labels::FILES_ANNOTATION;
use crate::model::FileKind;

/// An object as it was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The file's absolute path; empty for standard input.
    pub file: String,
    /// The service of a workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Secrets are stored without content.
    pub document: Value,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Object {
    pub fn key(&self) -> ObjectKey {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let meta = &self.document["metadata"];
        let namespace = namespace_of(&self.document).to_owned();
        ObjectKey { kind: text(&self.document["kind"]), namespace, name: text(&meta["name"]) }
    }

    /// Names of the secrets in the cluster, by key.
    pub fn secrets(&self) -> BTreeMap<String, String> {
        let names = self.document["metadata"]["annotations"][FILES_ANNOTATION].as_str().unwrap_or_default();
        if self.document["kind"] == "Secret" {
            serde_json::from_str(names).unwrap_or_default()
        } else {
            BTreeMap::new()
        }
    }

    /// The secrets in the cluster with its content.
    pub fn references(&self) -> impl Iterator<Item = (FileKind, String)> {
        self.secrets().into_values().map(|name| (FileKind::Secret, name))
    }

    /// Replaces the names of secrets by those in the cluster.
    #[must_use]
    pub fn resolved(&self, names: &BTreeMap<(FileKind, String), String>) -> Self {
        let mut secrets = self.secrets();
        if secrets.is_empty() {
            return self.clone();
        }
        for name in secrets.values_mut() {
            if let Some(in_cluster) = names.get(&(FileKind::Secret, name.clone())) {
                name.clone_from(in_cluster);
            }
        }
        let mut resolved = self.clone();
        resolved.document["metadata"]["annotations"][FILES_ANNOTATION] = json!(json!(secrets).to_string());
        resolved
    }
}

pub fn namespace_of(document: &Value) -> &str {
    document["metadata"]["namespace"].as_str().filter(|name| !name.is_empty()).unwrap_or("default")
}
