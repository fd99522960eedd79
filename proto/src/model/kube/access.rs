//! Request and answer of `POST /skep/kubeconfig`.

use serde::{Deserialize, Serialize};

use crate::model::role::Role;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AccessRequest {
    pub role: Role,
    /// Becomes part of the token's name.
    pub user: String,
    /// Validity in seconds.
    pub ttl: u64,
    /// The only namespace that the user may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Access {
    /// `skep token` lists and removes it by this name.
    pub name: String,
    pub token: String,
    /// The CA certificates that sign the managers' certificates, as PEM.
    pub roots: String,
    /// `https://ADDRESS:PORT` of managers by name, this one first.
    pub servers: Vec<(String, String)>,
    pub server_name: String,
    /// The one to which the token is limited; `name` is then that of its service account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
