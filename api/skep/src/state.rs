//! State that handlers share.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;
use skep_backend::Engine;
use skep_control::ControlPlane;
use skep_docker::extract;
use skep_operations::Backend;
use skep_proto::ControlError;

/// State of the routes in [`crate::local_router`].
#[derive(Clone)]
pub(crate) struct Local {
    pub engine: Arc<dyn Engine>,
}

/// State of the other routes. Handlers that change the cluster take it as an argument of its own, which knows the author of
/// the request; others take it as axum's `State`.
#[derive(Clone)]
pub(crate) struct App {
    pub backend: Backend,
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
    pub(crate) fn control(&self) -> Result<Arc<dyn ControlPlane>, ControlError> {
        self.backend.control()
    }
}
