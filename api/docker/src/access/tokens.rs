//! The API for clients with a token, on the dashboard's address.

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::header::AUTHORIZATION;
use skep_core::view::View;
use skep_operations::Backend;
use skep_operations::access::{Credential, confirmed_state, find_any_token, is_token};
use skep_proto::model::role::Role;
use skep_stack::StackLimit;
use tower::ServiceExt;

use super::{Reader, for_viewers, limited};
use crate::api_version::split_version;
use crate::closable::Closer;
use crate::error::ApiError;
use crate::peer::Peer;

/// The beginning of the paths that need no token.
const HOOKS: &str = "/skep/hooks/";

const NO_TOKEN: &str = "this address needs a valid token of `skep token create`: skep takes it from SKEP_TOKEN, and \
                        docker from DOCKER_CUSTOM_HEADERS=Authorization=Bearer TOKEN";

const UNKNOWN_TOKEN: &str = "this token has expired, was removed, or is of another cluster: ask an admin for a new one";

/// The first segments of the API's paths that need no version. The dashboard has pages at the others, like `/services`.
const UNVERSIONED: &str = "_ping skep auth build commit configs containers distribution exec grpc images info plugins \
                           secrets session swarm system tasks version volumes";

/// Serves `api` as far as a request's token allows, and `pages` at the paths that are not the API's.
pub fn with_tokens(api: Router, backend: Backend, pages: Router) -> Router {
    let viewers = for_viewers(api.clone(), Reader::Token);
    Router::new().fallback(move |request: Request| {
        let api = api.clone();
        let viewers = viewers.clone();
        let backend = backend.clone();
        let pages = pages.clone();
        async move {
            let path = request.uri().path();
            let first = path.split('/').nth(1).unwrap_or_default();
            if split_version(path).is_none() && !UNVERSIONED.split(' ').any(|known| known == first) {
                return pages.oneshot(request).await.into_response();
            }
            // A webhook's request is signed instead.
            if path.starts_with(HOOKS) && request.method() == http::Method::POST {
                return api.oneshot(request).await.into_response();
            }
            answer(api, viewers, &backend, request).await.into_response()
        }
    })
}

async fn answer(api: Router, viewers: Router, backend: &Backend, mut request: Request) -> Result<Response, ApiError> {
    let header = request.headers_mut().remove(AUTHORIZATION);
    let text = header.as_ref().and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let text = text.filter(|text| is_token(text)).ok_or_else(|| ApiError::unauthorized(NO_TOKEN))?;
    let find = |state: &View| {
        let token = find_any_token(state, text, (backend.clock)())?;
        Some((Credential::new(backend, state, &[&token.path()], token.expires), token))
    };
    let control = backend.control()?;
    let found = find(&*confirmed_state(&*control).await?);
    let (credential, token) = match found {
        Some(found) => found,
        // Another manager may have just created it.
        None => find(&*control.current_state().await?).ok_or_else(|| ApiError::unauthorized(UNKNOWN_TOKEN))?,
    };
    let peer = Peer::token(&token.name).on_connection_of(request.extensions().get());
    request.extensions_mut().insert(peer);
    let closer = request.extensions_mut().remove::<Closer>();
    let request = request.map(|body| match body.is_end_stream() {
        true => body,
        false => Body::from_stream(credential.clone().limit(body.into_data_stream())),
    });
    let response = match token.role {
        _ if !token.stacks.is_empty() => {
            let limit = StackLimit::of(&token, &control.state());
            limited::answer(api, &*control, &token.name, limit, request).await?
        }
        Role::Admin => api.oneshot(request).await.into_response(),
        Role::Operator | Role::Viewer => viewers.oneshot(request).await.into_response(),
    };
    if let (Some(closer), http::StatusCode::SWITCHING_PROTOCOLS) = (closer, response.status()) {
        skep_io::task::spawn(closer.close_after(credential.clone().ended()));
    }
    Ok(response.map(|body| match body.size_hint().exact() {
        Some(_) => body,
        None => Body::from_stream(credential.limit(body.into_data_stream())),
    }))
}
