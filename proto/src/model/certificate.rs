//! The certificate of a host and the state of its order: a document of the store, so that any leader continues it.

use std::net::IpAddr;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Deserializer, Serialize};

use super::Timestamp;
use super::document::{Kind, Stored, Unreadable};
use super::repository::Confidential;

/// Why a call to an ACME authority fails. The texts are for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    #[error("the authority does not answer: {0}")]
    Unreachable(String),
    #[error("the authority could not validate the host: {0}")]
    NotValidated(String),
    /// With the time to wait.
    #[error("the authority limits the rate of orders: {0}")]
    Limited(String, Duration),
    #[error("the authority no longer knows the cluster's account")]
    NoAccount,
    #[error("the authority refuses: {0}")]
    Refused(String),
    #[error("no record for DNS-01 was set: {0}")]
    Dns(String),
    /// The stored account. The authority was not asked.
    #[error(transparent)]
    Unreadable(Unreadable),
}

/// An account at an ACME authority, in the form of the client's library.
#[derive(Clone, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// Its URL.
    id: String,
    #[serde(deserialize_with = "encoded_key")]
    key_pkcs8: Confidential,
    directory: Option<String>,
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CertificateRecord {
    /// Chain and key; empty before the first is issued.
    pub pem: Confidential,
    /// The URL of an ACME directory, or a digest of the cluster's root.
    pub issuer: String,
    pub expires: Timestamp,
    pub renew_at: Timestamp,
    /// When to ask the authority for its time of renewal (RFC 9773); `None` if it offers none.
    pub ask_at: Option<Timestamp>,
    pub order: Option<PendingOrder>,
    /// The next order uses TLS-ALPN-01, not HTTP-01.
    pub by_alpn: bool,
    pub failure: Option<OrderFailure>,
    /// Chains that are to be revoked once they are no longer served.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaked: Vec<String>,
}

/// Asks for new keys and certificates before they are due.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct Renewal {
    /// Empty for all.
    pub hosts: Vec<String>,
    /// The present certificates of an ACME authority are revoked afterwards.
    pub revoke: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingOrder {
    pub url: String,
    /// Stored before the order is finalised: a certificate whose key is lost still counts against the limits.
    pub key: Confidential,
    /// See [`super::gateway::HostCertificate`].
    pub thumbprint: String,
    pub digest: Option<[u8; 32]>,
    /// The content of the TXT record, if the order uses DNS-01.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub dns_value: String,
    /// A digest of the settings under which it was made.
    pub settings: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderFailure {
    pub reason: String,
    /// In a row, and the time of the first.
    pub count: u32,
    pub since: Timestamp,
    pub retry_at: Timestamp,
    /// The authority has named that time.
    pub is_limited: bool,
    /// Where the host resolved to, sorted.
    pub addresses: Vec<IpAddr>,
    /// See [`PendingOrder::settings`].
    pub settings: String,
}

/// The client takes an account whose key it cannot decode for one that has ended, which is then replaced.
fn encoded_key<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Confidential, D::Error> {
    let key = Confidential::deserialize(deserializer)?;
    BASE64_URL_SAFE_NO_PAD.decode(&key.0).map_err(<D::Error as serde::de::Error>::custom)?;
    Ok(key)
}

impl Stored for AcmeAccount {
    const KIND: Kind = Kind::AcmeAccount;
}

impl Stored for CertificateRecord {
    const KIND: Kind = Kind::Certificate;
}

impl OrderFailure {
    pub fn explain(&self, host: &str) -> String {
        if host.starts_with('*') {
            return self.reason.clone();
        }
        let addresses = self.addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
        let target = if addresses.is_empty() { "no address" } else { &addresses };
        format!("{} ({host} resolves to {target})", self.reason)
    }
}
