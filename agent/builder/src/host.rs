//! What a build needs from the node beyond the runner.

use std::net::IpAddr;

use async_trait::async_trait;
use skep_backend::EngineError;

use skep_proto::model::ContainerId;
use skep_proto::model::engine::Container;
use skep_runner::Start;

/// The containers of steps use the networks of plain containers, and Docker's API shows them. `skep-containers`
/// implements this.
#[async_trait]
pub trait BuildHost: Send + Sync {
    /// Attaches the container of a step to its networks.
    async fn connect(&self, container: &Container) -> Result<Start, EngineError>;

    /// Removes the container of a step with its processes and anonymous volumes.
    async fn discard(&self, id: ContainerId) -> Result<(), EngineError>;

    /// The node's address on the default bridge.
    async fn gateway(&self) -> Option<IpAddr>;

    /// Whether a step may ask for every capability and device.
    fn allows_privileged(&self) -> bool;

    /// Publishes an event of an image, such as `tag`.
    fn report_image(&self, action: &str, reference: &str);
}
