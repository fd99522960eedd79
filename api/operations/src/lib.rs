//! What several APIs do alike, written once on top of the traits of `skep-backend` and `skep-control`. No HTTP here.
//!
//! [`Backend`] joins those traits. Its methods are the use cases that call several of them, such as finding a
//! container's node ([`locate`]) and merging the logs of a service ([`logs`]).

pub mod access;
mod actions;
mod activities;
pub mod applied;
pub mod container_names;
pub mod documents;
mod exec;
pub mod history;
pub mod image_pins;
mod image_places;
pub mod listeners;
pub mod locate;
pub mod logins;
pub mod logs;
mod replacement;
mod resolved_tags;
mod snapshots;
mod stack_volumes;
pub mod stream_end;
mod survey;
pub mod volumes;

use std::sync::Arc;

use skep_proto::model::{Clock, NodeId};

pub use resolved_tags::ResolvedTags;
use skep_backend::{Engine, EngineError, counters};
use skep_control::{ControlPlane, RemoteEngines, Swarm};
use skep_proto::ControlError;
pub use survey::Surveys;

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
    /// Set during an apply, which asks a registry once for each tag.
    pub tags: Option<Arc<ResolvedTags>>,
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

    pub async fn leads(&self) -> bool {
        let Ok(control) = self.control() else { return false };
        control.managers().await.iter().any(|(id, manager)| manager.leader && Some(*id) == self.node())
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
