//! Bodies of skep's own routes under `/skep/` that are not types of the model.
//!
//! A request with an unknown field is refused: a mistyped `Stacks` would create a token without its limit.

use serde::{Deserialize, Serialize};
use skep_proto::model::role::Role;

/// `POST /skep/tokens`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct NewToken {
    pub name: String,
    pub role: Role,
    /// Seconds; absent for a token that does not expire.
    #[serde(default)]
    pub valid: Option<u64>,
    /// Limits it to deploying these, whatever its role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stacks: Vec<String>,
    /// It is for a person who works on `Stacks`, which are patterns then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub developer: bool,
}

/// `DELETE /skep/tokens/{name}`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RemovedToken {
    /// The names of the variables whose values it could read, by stack.
    pub readable: std::collections::BTreeMap<String, Vec<String>>,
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
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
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
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct NewWebhook {
    pub name: String,
    pub url: String,
    /// Seconds between two regular messages; 0 for none.
    #[serde(default)]
    pub every: u64,
    /// It also gets a message for each finished release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub releases: bool,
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
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct Deliver {
    pub image: String,
    /// Names or ids.
    pub nodes: Vec<String>,
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn check<T: DeserializeOwned>(mut body: Value) {
        assert!(serde_json::from_value::<T>(body.clone()).is_ok());
        body["Stack"] = json!("shop");
        let error = serde_json::from_value::<T>(body).err().unwrap();
        assert!(error.to_string().contains("unknown field `Stack`"), "{error}");
    }

    #[test]
    fn a_request_with_an_unknown_field_is_refused() {
        check::<NewToken>(json!({"Name": "ci", "Role": Role::Admin}));
        check::<Grant>(json!({"Name": "alice", "Role": Role::Admin, "Valid": 60}));
        check::<NewWebhook>(json!({"Name": "chat", "Url": "https://chat.test"}));
        check::<Deliver>(json!({"Image": "web", "Nodes": ["w1"]}));
    }
}
