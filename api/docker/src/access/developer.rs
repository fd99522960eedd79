//! The routes that a developer has beyond those of a token that is limited to stacks.

use axum::body::Body;
use axum::extract::{FromRequest, Request};
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use skep_core::view::View;
use skep_docker_json::types::container::ExecCreate;
use skep_proto::model::ContainerId;
use skep_proto::model::follow::Follow;
use skep_stack::StackLimit;

use crate::error::ApiError;
use crate::extract::Json;

/// Whether the request is for one of these routes.
///
/// # Errors
/// When it is, but names something that the developer may not use.
pub fn admits(method: &str, parts: &[&str], limit: &StackLimit, state: &View) -> Result<bool, ApiError> {
    match (method, parts) {
        // Their handlers check the limit.
        ("POST", ["skep", "follows", _, "variables"] | ["skep", "dashboard"] | ["skep", "dashboard", "links"]) => {}
        ("GET", ["skep", "follows"]) => {}
        ("GET", ["skep", "follows", stack, "settings"]) if limit.has(stack) => {}
        // The flags of a retry can name a path of a node, which only the limit of a repository refuses.
        ("POST", ["skep", "follows", stack, "retry"]) if limit.has(stack) && !has_rights_of_admin(stack, state) => {}
        ("POST", ["containers", id, "exec" | "dial"]) if id.parse::<ContainerId>().is_ok() => {
            limit.check_container(id, state)?;
        }
        ("POST", ["exec", id, "start" | "resize"]) | ("GET", ["exec", id, "json"]) => {
            limit.check_container(ContainerId::prefix_of_exec(id).unwrap_or_default(), state)?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// The request that creates an exec session, with exactly the body that was checked.
///
/// # Errors
/// For a privileged session.
pub async fn unprivileged(request: Request) -> Result<Request, ApiError> {
    let (mut head, body) = request.into_parts();
    let Json(exec) = Json::<ExecCreate>::from_request(Request::from_parts(head.clone(), body), &()).await?;
    if exec.privileged {
        return Err(ApiError::forbidden("a privileged console needs an admin"));
    }
    let checked = serde_json::to_vec(&exec).map_err(|error| ApiError::bad_request(error.to_string()))?;
    head.headers.remove(TRANSFER_ENCODING);
    head.headers.insert(CONTENT_LENGTH, checked.len().into());
    Ok(Request::from_parts(head, Body::from(checked)))
}

fn has_rights_of_admin(stack: &str, state: &View) -> bool {
    let follow = state.document(&Follow::path(stack));
    follow.is_some_and(|document| document.read::<Follow>().ok().is_none_or(|follow| follow.source.is_admin))
}
