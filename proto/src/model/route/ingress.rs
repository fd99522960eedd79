//! The routes of an Ingress as a stored object. It does not depend on workloads or Secrets, so a rule keeps its host and
//! path while it lacks them: the gateway answers 503 there, and no broader rule gets its requests.

use serde::{Deserialize, Serialize};

use super::RouteAddress;
use crate::model::document::{Kind, Stored};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressRoutes {
    pub rules: Vec<IngressRule>,
    /// Why a guard of the Ingress has no effect; empty if all have. Only earlier releases have stored such an Ingress.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ignored_guard: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressRule {
    #[serde(flatten)]
    pub address: RouteAddress,
    /// What it lacks; empty if a workload is to serve it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

impl Stored for IngressRoutes {
    const KIND: Kind = Kind::Routes;
}
