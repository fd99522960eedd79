//! What clients have written to a pod of a workload. A bare pod needs no record: it is stored itself.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::model::document::{Kind, Stored};

/// Stored under the pod's namespace and name, from the first write to the pod until it has ended and has no finalizers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRecord {
    /// Members of a StatefulSet reuse their names, and a record is about one of them only.
    pub uid: String,
    /// The pod after the last write. While it has a task, only its metadata and the clients' part of its status count.
    pub pod: Map<String, Value>,
}

impl Stored for PodRecord {
    const KIND: Kind = Kind::Pod;
}
