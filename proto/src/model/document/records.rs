//! The contents of the small kinds of documents. Certificates and namespaces have modules of their own.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Kind, Stored};
use crate::model::Timestamp;
use crate::model::repository::Confidential;
use crate::model::role::Role;

/// Its presence is the setting, such as that an API is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiSetting {}

/// How 0.3.0 to 0.5.0 stored an apply, beside a target for each object. Only the migration reads it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ApplyRecord {
    pub stage: ApplyStage,
    pub author: Option<String>,
    pub targets: usize,
    /// The services of the files. If one of them is removed during the apply, the stack is being taken down.
    pub services: BTreeSet<String>,
    pub failures: Vec<String>,
    /// The phase in which a target failed. No later one begins.
    pub failed_phase: Option<usize>,
    /// The failed release whose earlier specs it writes, in place of targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<u64>,
    /// By service: the version of the spec that it replaces for that.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub undone_versions: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApplyStage {
    /// Its targets are being written.
    Storing,
    Running,
    #[default]
    Ended,
}

/// The claims that have had one name in a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClaimRecord {
    /// The id of the last claim's document.
    pub claim: String,
    /// The highest generation that a claim of this name has had.
    pub highest: u32,
    /// The volume of the last claim; empty if a release up to 0.5.0 wrote the record.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub volume: String,
}

/// The keys that open the encrypted secrets of stacks are derived from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealingKey {
    /// Hexadecimal digits.
    pub key: Confidential,
}

/// Signs the sessions of the dashboard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionKey {
    /// Hexadecimal digits.
    pub key: Confidential,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// SHA-256 of the whole token in hexadecimal digits.
    pub hash: String,
    pub role: Role,
    /// `None` for a token that does not expire.
    #[serde(default)]
    pub expires: Option<Timestamp>,
    /// Not empty for a token that is limited to these. Its `hash` then begins with `limited:`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stacks: Vec<String>,
    /// Its `stacks` are patterns, and its `hash` begins with `developer:`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_developer: bool,
}

/// Something that a client has done, and that has changed no object of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    pub kind: ActivityKind,
    /// The name of a service, a container or a volume.
    pub object: String,
    pub author: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ActivityKind {
    Console,
    PortForward,
    VolumeRemoval,
}

impl Stored for Activity {
    const KIND: Kind = Kind::Activity;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Webhook {
    pub url: String,
    /// Problems that were reported and are not over, by their key.
    #[serde(default)]
    pub open: BTreeMap<String, String>,
    /// Seconds between two messages that say that the cluster is alive; 0 for none.
    #[serde(default)]
    pub every: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undelivered: Option<Undelivered>,
    /// For a webhook that also gets finished releases: the last one that it knows, by stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub releases: Option<BTreeMap<String, String>>,
}

/// The messages for a webhook do not arrive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Undelivered {
    pub since: Timestamp,
    /// Of the first attempt. It does not name the address, which may contain a secret.
    pub error: String,
}

/// Why a workload of Kubernetes has no service, or an outdated one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadProblem {
    pub kind: String,
    pub name: String,
    pub message: String,
    /// The generation that stays held for a missing ConfigMap or Secret, because a release up to 0.5.0 has held it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<u64>,
}

impl Stored for ApiSetting {
    const KIND: Kind = Kind::Setting;
}

impl Stored for ApplyRecord {
    const KIND: Kind = Kind::Apply;
}

impl Stored for ClaimRecord {
    const KIND: Kind = Kind::Claim;
}

impl Stored for SealingKey {
    const KIND: Kind = Kind::SealingKey;
}

impl Stored for SessionKey {
    const KIND: Kind = Kind::SessionKey;
}

impl Stored for TokenRecord {
    const KIND: Kind = Kind::Token;
}

impl Stored for Webhook {
    const KIND: Kind = Kind::Webhook;
}

impl Stored for WorkloadProblem {
    const KIND: Kind = Kind::Problem;
}
