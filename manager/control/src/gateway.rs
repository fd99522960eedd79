//! Routes, autoscaling and canaries: what managers do for clients.

use async_trait::async_trait;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::ServiceSpec;
use skep_proto::model::certificate::Renewal;
use skep_proto::model::document::Kind;
use skep_proto::model::gateway::{GatewaySettings, LETS_ENCRYPT, RouteStatus};
use skep_proto::model::route::Tls;

/// A part of [`crate::ControlPlane`].
#[async_trait]
pub trait Routes: Send + Sync {
    /// By host and path. Their traffic is empty while the leader does not answer.
    async fn routes(&self) -> Result<Vec<RouteStatus>, ControlError>;

    /// Opens a path that the guarded route of a removed service keeps closed. `address` is as in [`RouteStatus::route`].
    async fn remove_route(&self, address: &str) -> Result<(), ControlError>;

    /// Returns the hosts whose certificates are now due.
    async fn renew_certificates(&self, renewal: Renewal) -> Result<Vec<String>, ControlError>;
    /// Ends the pause after a failed order of the host's certificate.
    async fn retry_certificate(&self, host: &str) -> Result<(), ControlError>;

    /// Lets the leader replace the address records that the host has, and a limited token give it a route.
    async fn adopt_host(&self, host: &str) -> Result<(), ControlError>;

    async fn set_gateway(&self, settings: GatewaySettings) -> Result<(), ControlError>;

    /// Ends a canary early: the update continues as usual.
    async fn promote_service(&self, reference: &str) -> Result<(), ControlError>;
}

/// What the user must know before the cluster's first order: it agrees to the authority's terms.
pub fn terms(spec: &ServiceSpec, state: &View) -> Option<String> {
    spec.routes().iter().find(|route| route.tls == Tls::Acme)?;
    let is_usual = state.cluster()?.gateway.as_ref().is_none_or(|settings| settings.acme_directory == LETS_ENCRYPT);
    (is_usual && state.documents(&Kind::AcmeAccount.prefix()).is_empty()).then(|| {
        "certificates are ordered from Let's Encrypt, which means agreeing to https://letsencrypt.org/repository/"
            .into()
    })
}
