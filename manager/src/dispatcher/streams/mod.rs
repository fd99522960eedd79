//! Streams that nodes open to a manager on its request. They are the only way to a worker, which listens on no port.
//!
//! A request names a node and a nonce, which is valid once and for ten seconds. The node presents the nonce on
//! `Streams.Attach` with its certificate. On the stream it then serves its own engine, and the manager is the client.

pub mod byte_stream;
pub mod relay;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysRng;
use skep_backend::BoxDuplex;
use skep_proto::model::NodeId;
use skep_proto::model::session::OpenStream;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

pub use relay::Relay;
use skep_control::remote::EngineStreams;
use skep_proto::ControlError;

/// How long a node may take to open a stream.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Random bytes that identify one request.
pub type Nonce = [u8; 16];

/// Sends a node the request to open a stream.
#[async_trait]
pub trait RequestStream: Send + Sync + 'static {
    /// Sends the request.
    ///
    /// # Errors
    /// When the node cannot be reached.
    async fn request_stream(&self, node: NodeId, open: OpenStream) -> Result<(), StreamError>;
}

/// A stream to a node could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    #[error("node {node} is not connected: it is down, or reconnecting")]
    NotConnected { node: NodeId },
    #[error("node {node} is too busy to open another stream")]
    Busy { node: NodeId },
    #[error("no manager leads the cluster now, so no node can be asked for a stream")]
    NoLeader,
    #[error("the manager of node {node} cannot reach it: {message}")]
    Manager {
        node: NodeId,
        /// That manager's answer.
        message: String,
    },
    #[error("node {node} did not open a stream within {OPEN_TIMEOUT:?}")]
    Timeout { node: NodeId },
    #[error("the system provides no random numbers")]
    NoRandomness,
}

/// The requested streams of one manager. Cheap to clone.
#[derive(Clone)]
pub struct Streams {
    own_address: watch::Receiver<SocketAddr>,
    requests: Arc<dyn RequestStream>,
    pending: Arc<Mutex<HashMap<Nonce, Pending>>>,
}

struct Pending {
    node: NodeId,
    receiver: oneshot::Sender<BoxDuplex>,
}

impl Streams {
    /// `requests` sends requests to nodes; they connect to `own_address`, the advertised address of this manager.
    pub fn new(own_address: watch::Receiver<SocketAddr>, requests: Arc<dyn RequestStream>) -> Self {
        Self { own_address, requests, pending: Arc::default() }
    }

    /// Opens a stream to the engine of `node`.
    ///
    /// # Errors
    /// When the node cannot be reached, or does not open the stream within [`OPEN_TIMEOUT`].
    ///
    /// # Cancel safety
    /// Safe: the nonce of an abandoned request becomes invalid.
    pub async fn open(&self, node: NodeId) -> Result<BoxDuplex, StreamError> {
        let mut nonce = Nonce::default();
        SysRng.try_fill_bytes(&mut nonce).map_err(|_| StreamError::NoRandomness)?;
        let (receiver, stream) = oneshot::channel();
        self.pending.lock().insert(nonce, Pending { node, receiver });
        let _invalidate = InvalidateNonce { streams: self, nonce };
        let manager = *self.own_address.borrow();
        let opened = async {
            self.requests.request_stream(node, OpenStream { manager, nonce }).await?;
            stream.await.map_err(|_| StreamError::Timeout { node })
        };
        timeout(OPEN_TIMEOUT, opened).await.unwrap_or(Err(StreamError::Timeout { node }))
    }

    /// Returns the receiver of the stream that `node` opens with `nonce`; `None` when there is none. A nonce works
    /// once. One that another node presents stays valid for its owner.
    pub(super) fn claim(&self, node: NodeId, nonce: Nonce) -> Option<oneshot::Sender<BoxDuplex>> {
        let mut pending = self.pending.lock();
        if pending.get(&nonce)?.node != node {
            return None;
        }
        pending.remove(&nonce).map(|pending| pending.receiver)
    }
}

#[async_trait]
impl EngineStreams for Streams {
    async fn open(&self, node: NodeId) -> Result<BoxDuplex, ControlError> {
        Self::open(self, node).await.map_err(|error| match error {
            StreamError::NoLeader => ControlError::NoLeader,
            StreamError::NotConnected { .. }
            | StreamError::Busy { .. }
            | StreamError::Manager { .. }
            | StreamError::Timeout { .. }
            | StreamError::NoRandomness => ControlError::NodeUnreachable { node, reason: error.to_string() },
        })
    }
}

/// Makes a nonce invalid when its request ends.
struct InvalidateNonce<'a> {
    streams: &'a Streams,
    nonce: Nonce,
}

impl Drop for InvalidateNonce<'_> {
    fn drop(&mut self) {
        self.streams.pending.lock().remove(&self.nonce);
    }
}
