//! Bodies of skep's own routes under `/skep/` that are not types of the model.

use serde::{Deserialize, Serialize};
use skep_proto::model::role::Role;

/// `POST /skep/tokens`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NewToken {
    pub name: String,
    pub role: Role,
    /// Seconds; absent for a token that does not expire.
    #[serde(default)]
    pub valid: Option<u64>,
    /// Limits it to deploying these, whatever its role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stacks: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CreatedToken {
    pub token: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stacks: Vec<String>,
}

/// `POST /skep/dashboard/links`: the session that a login link creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Grant {
    pub name: String,
    pub role: Role,
    /// Seconds that the session lasts.
    pub valid: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct LoginLink {
    pub secret: String,
}

/// `POST /skep/webhooks`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NewWebhook {
    pub name: String,
    pub url: String,
    /// Seconds between two regular messages; 0 for none.
    #[serde(default)]
    pub every: u64,
}

/// An element of `GET /skep/webhooks`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct WebhookSummary {
    pub name: String,
    /// The host of its address. The rest may be a secret.
    pub server: Option<String>,
    /// Problems that it has received and that are not resolved.
    pub open: usize,
    pub every: u64,
}

/// `POST /skep/images/deliver`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Deliver {
    pub image: String,
    /// Names or ids.
    pub nodes: Vec<String>,
}
