//! The traits between skep's APIs and the rest, in model types. No HTTP here.
//!
//! [`control`] is the cluster, [`state`] a version of all of it, [`engine`] this node's containers, [`build`] its image
//! builds, [`events`] what happens to them. [`Backend`] joins them, and has the few use cases that call several of them
//! for all APIs, such as finding a container's node ([`locate`]) and merging the logs of a service ([`logs`]).

pub mod access;
pub mod actions;
pub mod build;
pub mod control;
pub mod counters;
pub mod engine;
pub mod events;
mod exec;
pub mod image_pins;
pub mod image_places;
pub mod image_transfer;
pub mod limits;
pub mod locate;
pub mod logs;
pub mod quantity;
pub mod remote;
pub mod stacks;
pub mod state;
pub mod usage;
pub mod volumes;

use std::sync::Arc;

use skep_proto::model::{Clock, NodeId};
use tokio::io::{AsyncRead, AsyncWrite};

pub use control::{ControlError, ControlPlane, Swarm};
pub use engine::{Engine, EngineError};
pub use remote::{RemoteEngines, RemoteError};

/// What an API needs on one node.
#[derive(Clone)]
pub struct Backend {
    pub swarm: Arc<dyn Swarm>,
    /// The engine of this node.
    pub engine: Arc<dyn Engine>,
    /// The engines of other nodes.
    pub remote: Arc<dyn RemoteEngines>,
    pub clock: Clock,
    pub requests: Arc<counters::RequestDurations>,
    /// Who makes the changes, as the cluster's events name them.
    pub author: Option<Arc<str>>,
}

impl Backend {
    /// The control plane, when this node is a manager.
    ///
    /// # Errors
    /// Those of [`Swarm::control`].
    pub fn control(&self) -> Result<Arc<dyn ControlPlane>, ControlError> {
        let control = self.swarm.control()?;
        Ok(match &self.author {
            Some(author) => control.by(author.clone()),
            None => control,
        })
    }

    /// The same for changes that `author` makes.
    pub fn by(&self, author: &str) -> Self {
        Self { author: Some(author.into()), ..self.clone() }
    }

    /// This node's id, when it is in a cluster.
    pub fn node(&self) -> Option<NodeId> {
        self.swarm.status().node
    }
}

/// Why a use case failed that asks both the cluster and the engine.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// A connection in both directions, each of which can be closed alone.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type BoxDuplex = Box<dyn Duplex>;
