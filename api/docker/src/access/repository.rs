//! The API for the process that applies a commit of a followed repository.

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use skep_operations::Backend;
use skep_stack::StackLimit;
use tower::ServiceExt;

use super::limited;
use crate::error::ApiError;
use crate::peer::Peer;

/// The author of its changes.
const AUTHOR: &str = "git";

/// `api` as for a token that is limited to the stack and has its approved rights, or with `is_admin` all of it.
pub fn for_repository(api: Router, backend: Backend, stack: &str, is_admin: bool) -> Router {
    let stack = stack.to_owned();
    Router::new().fallback(move |request: Request| {
        let api = api.clone();
        let backend = backend.clone();
        let stack = stack.clone();
        async move { answer(api, &backend, stack, is_admin, request).await.into_response() }
    })
}

async fn answer(
    api: Router,
    backend: &Backend,
    stack: String,
    is_admin: bool,
    mut request: Request,
) -> Result<Response, ApiError> {
    let control = backend.control()?;
    request.extensions_mut().insert(Peer::token(AUTHOR));
    if is_admin {
        return Ok(api.oneshot(request).await.into_response());
    }
    let limit = StackLimit::of_repository(&stack, &control.state());
    // No token has a colon in its name, so none shares the caches of these builds.
    limited::answer(api, &*control, &format!("{AUTHOR}:{stack}"), limit, request).await
}
