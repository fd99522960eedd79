//! The transport of messages to managers: gRPC, or channels in simulations.

use std::net::SocketAddr;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use skep_backend::BoxDuplex;
use skep_proto::model::session::{AgentMessage, Hello, ManagerMessage};
use skep_wire::convert::DecodeError;
use tokio::sync::mpsc;

#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Connects to a manager, which learns nothing of the node yet.
    ///
    /// # Errors
    /// When the manager cannot be reached.
    async fn connect(&self, manager: SocketAddr) -> Result<Connection, TransportError>;

    /// Opens the byte stream that the manager requested with `nonce`.
    ///
    /// # Errors
    /// When the manager cannot be reached or does not speak the protocol.
    async fn attach(&self, manager: SocketAddr, nonce: [u8; 16]) -> Result<BoxDuplex, TransportError>;
}

/// Opens a session with a hello.
pub type Connection = Box<dyn FnOnce(Hello) -> BoxFuture<'static, Result<Link, TransportError>> + Send>;

/// An open session, which ends when this is dropped.
pub struct Link {
    pub to_manager: mpsc::Sender<AgentMessage>,
    /// An error is the last item.
    pub from_manager: BoxStream<'static, Result<ManagerMessage, TransportError>>,
}

#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("cannot connect to the manager at {manager}")]
    Connect { manager: SocketAddr, source: Box<dyn std::error::Error + Send + Sync> },
    /// The manager refused the call, or the connection broke.
    #[error("the manager at {manager} answers {code:?}: {message}")]
    Call { manager: SocketAddr, code: tonic::Code, message: String },
    #[error("this node was removed from the cluster: run `docker swarm leave --force`, and join again")]
    Removed,
    #[error("the manager sent an invalid message")]
    Invalid(#[from] DecodeError),
}
