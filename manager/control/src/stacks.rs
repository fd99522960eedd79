//! What the leader needs from the daemon to write the services of stacks.

use async_trait::async_trait;
use skep_core::stacks::Resolve;
use skep_proto::model::{ServiceId, ServiceSpec};

/// Adds digests to the images of services. That takes requests to nodes and registries, so no planner can do it.
#[async_trait]
pub trait PinImages: Send + Sync + 'static {
    /// `service` is the service to be changed. An image that cannot be found stays as it is.
    async fn pin(&self, spec: &mut ServiceSpec, service: Option<ServiceId>, resolve: Resolve);
}
