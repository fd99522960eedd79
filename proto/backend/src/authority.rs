//! A certificate authority that speaks ACME (RFC 8555), as the leader uses it. The daemon has the client.

use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use skep_proto::model::Timestamp;
pub use skep_proto::model::certificate::AuthorityError;
use skep_proto::model::certificate::{CertificateRecord, PendingOrder};
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::repository::Confidential;

/// All state is in the arguments, so that any manager can take the next step.
#[async_trait]
pub trait Authority: Send + Sync + 'static {
    /// Creates an account, and returns its credentials.
    async fn register(&self, settings: &GatewaySettings) -> Result<Confidential, AuthorityError>;

    /// Begins an order that replaces the record's certificate. Nothing is validated yet.
    async fn order(
        &self,
        account: &Account<'_>,
        host: &str,
        record: &CertificateRecord,
    ) -> Result<PendingOrder, AuthorityError>;

    /// Returns the chain as PEM. It can be repeated.
    async fn finish(&self, account: &Account<'_>, host: &str, order: &PendingOrder) -> Result<String, AuthorityError>;

    /// When to renew a certificate (RFC 9773); `None` if the authority does not say.
    async fn window(&self, account: &Account<'_>, pem: &str) -> Result<Option<Window>, AuthorityError>;

    /// Revokes the first certificate of a chain. It can be repeated.
    async fn revoke(&self, account: &Account<'_>, chain: &str) -> Result<(), AuthorityError>;
    /// The addresses of a host, sorted; none if it does not resolve.
    async fn look_up(&self, host: &str) -> Vec<IpAddr>;
}

pub struct Account<'a> {
    pub settings: &'a GatewaySettings,
    pub credentials: Confidential,
    /// The content of the DNS provider's secret; empty without one.
    pub dns_secret: Confidential,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub start: Timestamp,
    pub end: Timestamp,
    /// When to ask again.
    pub valid_for: Duration,
}
