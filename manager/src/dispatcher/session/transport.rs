//! The two directions of a session, independent of their implementation.

use async_trait::async_trait;
use skep_proto::model::session::AgentMessage;
use skep_wire::convert::DecodeError;
use skep_wire::session as wire;

/// Messages from an agent.
#[async_trait]
pub trait Inbound: Send {
    /// The next message; `None` when the agent has closed the session.
    ///
    /// # Errors
    /// When the connection is broken or a message is invalid. The session then ends.
    ///
    /// # Cancel safety
    /// Must be safe.
    async fn recv(&mut self) -> Result<Option<AgentMessage>, TransportError>;
}

/// Messages to an agent.
#[async_trait]
pub trait Outbound: Send {
    /// Sends the parts of a message. Waits while the agent is slow.
    ///
    /// # Errors
    /// When the connection is broken.
    async fn send(&mut self, parts: Vec<wire::ManagerMessage>) -> Result<(), TransportError>;
}

pub struct Transport {
    pub inbound: Box<dyn Inbound>,
    pub outbound: Box<dyn Outbound>,
}

#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("the connection to the agent broke: {reason}")]
    Broken { reason: String },
    #[error("the agent sent an invalid message")]
    Invalid(#[from] DecodeError),
}
