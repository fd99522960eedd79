//! How a container is connected.

use skep_proto::model::ContainerId;
use skep_proto::model::engine::NetworkMode;

use super::Runner;
use super::network::{Sandbox, SandboxError, SandboxRequest};

/// How a container is connected: with a [`SandboxRequest`] as a plan, with a [`Sandbox`] once that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Connection<S = Sandbox> {
    /// A sandbox of its owner.
    Sandbox(S),
    /// The node's own network.
    Host,
    /// Only a loopback device.
    None,
    /// The network of another container, which must run.
    Container(ContainerId),
}

impl Connection {
    pub fn sandbox(&self) -> Option<&Sandbox> {
        match self {
            Self::Sandbox(sandbox) => Some(sandbox),
            Self::Host | Self::None | Self::Container(_) => None,
        }
    }

    /// The form that the engine's containers take.
    pub fn mode(&self) -> NetworkMode {
        match self {
            Self::Sandbox(sandbox) => NetworkMode::Sandbox(sandbox.netns.clone()),
            Self::Host => NetworkMode::Host,
            Self::None => NetworkMode::None,
            Self::Container(other) => NetworkMode::Container(*other),
        }
    }
}

impl Runner {
    /// Makes the sandbox that the plan asks for, or returns the one that its owner has.
    ///
    /// # Cancel safety
    /// A dropped call may have made the sandbox; [`Runner::release`] deletes it.
    pub async fn connect(&self, plan: Connection<SandboxRequest>) -> Result<Connection, SandboxError> {
        // A start usually follows, and the kernel's wait then passes while the sandbox is created.
        self.containers.warm_up();
        Ok(match plan {
            Connection::Sandbox(request) => Connection::Sandbox(self.network.create_sandbox(request).await?),
            Connection::Host => Connection::Host,
            Connection::None => Connection::None,
            Connection::Container(other) => Connection::Container(other),
        })
    }
}
