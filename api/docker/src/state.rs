//! State that handlers share.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;
use skep_backend::Engine;
use skep_control::ControlPlane;
use skep_operations::Backend;
use skep_proto::model::{Clock, ContainerId, NodeId};
use tokio_util::task::TaskTracker;

use crate::error::ApiError;
use crate::extract;
use crate::one_host::refusals::Commands;

/// Version of this daemon, and its source of container ids.
#[derive(Clone)]
pub struct Host {
    pub version: String,
    /// The commit it was built from.
    pub git_commit: String,
    /// RFC 3339.
    pub build_time: String,
    /// Generates ids for plain containers.
    pub new_id: Arc<dyn Fn() -> ContainerId + Send + Sync>,
}

/// State of the routes in [`crate::local_router`].
#[derive(Clone)]
pub(crate) struct Local {
    pub engine: Arc<dyn Engine>,
    pub clock: Clock,
    /// Owns the tasks that copy the bytes of hijacked connections.
    pub stream_tasks: TaskTracker,
}

/// State of the other routes. Handlers that change the cluster take it as an argument of its own, which knows the author of
/// the request; others take it as axum's `State`.
#[derive(Clone)]
pub(crate) struct App {
    pub backend: Backend,
    pub local: Local,
    pub host: Host,
    pub compose: Commands,
    pub started_at: skep_proto::model::Timestamp,
}

impl FromRequestParts<Self> for App {
    type Rejection = !;
    async fn from_request_parts(parts: &mut Parts, state: &Self) -> Result<Self, !> {
        let mut app = state.clone();
        app.backend.author = extract::author(parts);
        Ok(app)
    }
}

impl App {
    /// Fails when this node is not a manager.
    pub(crate) fn control(&self) -> Result<Arc<dyn ControlPlane>, ApiError> {
        Ok(self.backend.control()?)
    }

    /// `None` without a cluster.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.backend.node()
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.backend.engine
    }
}
