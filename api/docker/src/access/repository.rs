//! The API for the process that applies a commit of a followed repository.

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::HeaderValue;
use skep_docker_json::credentials::Credentials;
use skep_operations::{Backend, logins};
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::registry_auth::Logins;
use skep_stack::StackLimit;
use tower::ServiceExt;

use super::limited;
use crate::error::ApiError;
use crate::peer::Peer;

/// The author of its changes.
const AUTHOR: &str = "git";

/// `api` as for a token that is limited to the stack, or with `is_admin` all of it.
pub fn for_repository(api: Router, backend: Backend, stack: &str, is_admin: bool) -> Router {
    let stack = stack.to_owned();
    Router::new().fallback(move |request: Request| {
        let (api, backend, stack) = (api.clone(), backend.clone(), stack.clone());
        async move { answer(api, &backend, (stack, is_admin), request).await.into_response() }
    })
}

async fn answer(
    api: Router,
    backend: &Backend,
    (stack, is_admin): (String, bool),
    mut request: Request,
) -> Result<Response, ApiError> {
    let control = backend.control()?;
    request.extensions_mut().insert(Peer::token(AUTHOR));
    if request.uri().path().ends_with("/build") {
        let header = credentials(&logins::stored(&*control.state()), &stack).header();
        request.headers_mut().extend(HeaderValue::from_str(&header).map(|value| (REGISTRY_CONFIG, value)));
    }
    if is_admin {
        return Ok(api.oneshot(request).await.into_response());
    }
    // No token has a colon in its name, so none shares the caches of these builds.
    limited::answer(api, &*control, (&format!("{AUTHOR}:{stack}"), StackLimit([stack].into())), request).await
}

const REGISTRY_CONFIG: http::HeaderName = http::HeaderName::from_static("x-registry-config");

/// For the images that a build begins with.
fn credentials(logins: &Logins, stack: &str) -> Credentials {
    let (mut all, labels) = (Credentials::default(), [(STACK_LABEL.to_owned(), stack.to_owned())].into());
    for image in logins.logins.iter().map(|login| format!("{}/any", login.registry)) {
        logins.for_image(&labels, &image, None).into_iter().for_each(|auth| all.insert(&image, &auth));
    }
    all
}
