//! What `skep apply` adds to a namespace. Its workloads are services without stored objects, so the planner of the
//! Kubernetes API finds their labels, Services and policies here.

use serde::{Deserialize, Serialize};

use super::namespace::{KubeService, NetworkPolicy, Workload};
use crate::model::Labels;
use crate::model::document::{Kind, Stored};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedPods {
    pub stack: String,
    /// Of the Namespace in the files.
    pub labels: Labels,
    pub workloads: Vec<Workload>,
    pub services: Vec<AppliedService>,
    pub policies: Vec<NetworkPolicy>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedService {
    /// Its address is the one that the file asks for.
    pub service: KubeService,
    pub needs_address: bool,
}

impl Stored for AppliedPods {
    const KIND: Kind = Kind::Applied;
}

impl AppliedPods {
    pub fn path(namespace: &str) -> String {
        Self::KIND.path(namespace, "pods")
    }
}
