//! The stored webhooks (admissionregistration.k8s.io/v1), and the requests that they match.

use serde::Deserialize;
use serde_json::Value;
use skep_proto::model::document::{Cause, Unreadable};

use crate::kinds::{ADMISSION, Kind, known};
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::types;
use crate::view::World;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Configuration {
    pub webhooks: Vec<Webhook>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Webhook {
    pub name: String,
    pub client_config: ClientConfig,
    pub rules: Vec<Rule>,
    pub failure_policy: String,
    pub match_policy: String,
    pub namespace_selector: Value,
    pub object_selector: Value,
    pub match_conditions: Vec<Condition>,
    pub timeout_seconds: u64,
    pub admission_review_versions: Vec<String>,
    pub reinvocation_policy: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClientConfig {
    pub url: Option<String>,
    pub service: Option<ServiceReference>,
    /// PEM in base64; empty for the roots of the system.
    pub ca_bundle: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceReference {
    pub namespace: String,
    pub name: String,
    pub path: String,
    pub port: u16,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    operations: Vec<String>,
    api_groups: Vec<String>,
    api_versions: Vec<String>,
    resources: Vec<String>,
    scope: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Condition {
    pub expression: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    Connect,
}

impl Operation {
    pub const ALL: [Self; 4] = [Self::Create, Self::Update, Self::Delete, Self::Connect];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The webhooks of one kind of configuration with a rule for the target, in the order of their calls. As in Kubernetes,
/// none is asked about configurations, so each can be removed.
///
/// # Errors
/// While a configuration cannot be read: it may be a guard.
pub fn concerning(world: &World, kind: &str, target: &RequestTarget) -> Result<Vec<Webhook>, Refusal> {
    let mut all = Vec::new();
    if target.kind.group() == ADMISSION {
        return Ok(all);
    }
    for document in world.documents(known(kind), None) {
        let damaged = |_| Unreadable { path: document.path.clone(), cause: Cause::Damaged };
        all.extend(types::read::<Configuration>(&document.object()?).map_err(damaged)?.webhooks);
    }
    all.retain(|hook| Operation::ALL.iter().any(|operation| hook.version_for(*operation, target).is_some()));
    Ok(all)
}

impl Webhook {
    /// The kind in the version that the webhook wants; `None` if no rule matches.
    pub fn version_for(&self, operation: Operation, target: &RequestTarget) -> Option<Kind> {
        let others = match target.kind.custom() {
            _ if self.match_policy == "Exact" => Vec::new(),
            Some(custom) => custom.versions().collect(),
            None => {
                crate::kinds::KINDS.iter().filter(|kind| kind.kind == target.kind.kind).cloned().collect::<Vec<_>>()
            }
        };
        [target.kind.clone()]
            .into_iter()
            .chain(others)
            .find(|kind| self.matches(operation, kind, kind.version(), &target.sub))
    }

    pub fn matches(&self, operation: Operation, kind: &Kind, version: &str, sub: &str) -> bool {
        let covers = |pattern: &str, name: &str| pattern == "*" || pattern == name;
        let has = |list: &[String], name: &str| list.iter().any(|pattern| covers(pattern, name));
        self.rules.iter().any(|rule| {
            let mut resources = rule.resources.iter().map(|text| text.split_once('/').unwrap_or((text, "")));
            has(&rule.operations, operation.as_str())
                && has(&rule.api_groups, kind.group())
                && has(&rule.api_versions, version)
                && covers(&rule.scope, if kind.namespaced { "Namespaced" } else { "Cluster" })
                && resources.any(|(plural, own)| covers(plural, kind.plural()) && covers(own, sub))
        })
    }
}
