//! The certificate of a host and the state of its order: a [`Document`] of the store, so that any leader continues it.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::repository::Confidential;
use super::{Document, Timestamp};

/// The beginning of the documents' paths; the host follows.
pub const PREFIX: &str = "certificates.skep//";
/// The same for ACME accounts.
pub const ACCOUNTS: &str = "acme-accounts.skep//";

/// Format 1, as JSON; fields are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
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

impl CertificateRecord {
    pub fn path(host: &str) -> String {
        format!("{PREFIX}{host}")
    }

    /// What cannot be read is ordered again.
    pub fn of(document: &Document) -> Self {
        serde_json::from_slice(&document.content.0).unwrap_or_default()
    }
}

impl OrderFailure {
    pub fn explain(&self, host: &str) -> String {
        let addresses = Vec::from_iter(self.addresses.iter().map(IpAddr::to_string)).join(", ");
        let target = if addresses.is_empty() { "no address" } else { &addresses };
        format!("{} ({host} resolves to {target})", self.reason)
    }
}
