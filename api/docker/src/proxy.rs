//! Forwards requests about containers of other nodes to the node that has the container, and builds to the node that
//! their client names.
//!
//! ```text
//! client -> middleware: does this node's engine know it? -> its own routes
//!                       else ControlPlane::locate_container -> connect(node) -> that node's local routes
//! ```
//!
//! Upgrades, half-closed connections and streams are forwarded too. A request is sent once and never repeated.

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, StatusCode};
use skep_docker_json::stdcopy::MARKED;
use skep_operations::locate::Location;
use skep_proto::model::NodeId;
use skep_proto::{ControlError, percent};

use crate::api_version::PEER_VERSION;
use crate::error::{self, ApiError};
use crate::extract::ApiVersion;
use crate::remote;
use crate::state::App;
use crate::stream::Hijack;
use crate::stream::delivery::RELAY;

/// Passes the request to this node's routes, or to the node that has the container or exec session.
pub(crate) async fn route(State(app): State<App>, mut request: Request, next: Next) -> Response {
    let path = request.uri().path().to_owned();
    let mut parts = path.splitn(4, '/').skip(1);
    let kind = parts.next();
    let id = parts.next().map(decode);
    let is_container_action = request.method() == Method::POST && kind == Some("containers");
    let verb = if is_container_action { parts.next() } else { None };
    let is_attach = verb == Some("attach");
    if let (Some("build"), Ok(control)) = (kind, app.control()) {
        crate::routes::build_logins::add(&mut request, &skep_operations::logins::stored(&control.state()));
    }
    if let (Some(verb @ ("start" | "restart")), Some(id)) = (verb, &id) {
        match app.backend.replace_task_of(id, verb == "restart").await {
            Ok(true) => return StatusCode::NO_CONTENT.into_response(),
            Ok(false) => {}
            Err(error) => return ApiError::from(error).into_response(),
        }
    }
    let location = match (kind, &id) {
        (Some("containers"), Some(id)) => match app.backend.locate_container(id).await {
            Ok(Location::Here) => locate_named(&app, id, &mut request).await,
            other => other,
        },
        (Some("exec"), Some(id)) => app.backend.locate_exec(id).await,
        (Some("commit"), None) => match parameter(&request, "container") {
            Some(id) => app.backend.locate_any(&id).await,
            None => Ok(Location::Here),
        },
        (Some("build"), _) => match parameter(&request, "node") {
            Some(node) => app.backend.locate_node(&node).await,
            None => Ok(Location::Here),
        },
        _ => Ok(Location::Here),
    };
    let response = match location {
        Ok(Location::Here) => next.run(request).await,
        Ok(Location::Node(node)) => forward(&app, node, request).await.unwrap_or_else(ApiError::into_response),
        Err(error) => ApiError::from(error).into_response(),
    };
    // Not in the route itself: managers read the errors of other nodes as JSON.
    if is_attach { error::as_raw_stream(response).await } else { response }
}

/// Puts the id into the path of a request that names a container by its `container_name`. Such a request is forwarded
/// even to this node, whose routes have read the path already.
async fn locate_named(app: &App, name: &str, request: &mut Request) -> Result<Location, ControlError> {
    // `docker rm` is for the container that Compose has left.
    if request.method() == Method::DELETE
        && app.engine().container(name).await.is_ok_and(|own| own.config.identity.is_none())
    {
        return Ok(Location::Here);
    }
    let Some(found) = app.backend.locate_named(name).await? else { return Ok(Location::Here) };
    let rest = request.uri().path().splitn(4, '/').nth(3).map(|rest| format!("/{rest}")).unwrap_or_default();
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let target = format!("/containers/{}{rest}{query}", found.container).parse();
    *request.uri_mut() = target.map_err(|_| ControlError::InvalidArgument("the path is not valid".into()))?;
    Ok(Location::Node(found.node))
}

/// A parameter of the query: the container of `POST /commit`, or the node of `skep build --on`.
fn parameter(request: &Request, name: &str) -> Option<String> {
    let query = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(request.uri()).ok()?;
    query.0.into_iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value)
}

/// A result that is not UTF-8 becomes empty, which names nothing.
fn decode(part: &str) -> String {
    percent::decode(part).unwrap_or_default()
}

/// Posts `body`, which names a container, to the container's node. `None` when that is this node.
///
/// # Errors
/// When the container cannot be located or its node cannot be reached.
pub(crate) async fn forward_json(
    app: &App,
    container: &str,
    version: ApiVersion,
    path: &str,
    body: &serde_json::Value,
) -> Result<Option<Response>, ApiError> {
    let Location::Node(node) = app.backend.locate_any(container).await? else { return Ok(None) };
    let request = http::Request::post(format!("/v{}{path}", PEER_VERSION.min(version)))
        .header(http::header::CONTENT_TYPE, HeaderValue::from_static("application/json"))
        .body(Body::from(body.to_string()))
        .map_err(|e| ApiError::bad_request(format!("the path is not valid: {e}")))?;
    Ok(Some(remote::send(app.backend.remote.connect(node).await?, node, request).await?))
}

/// Forwards a request, its answer, and the stream after an upgrade.
async fn forward(app: &App, node: NodeId, mut request: Request) -> Result<Response, ApiError> {
    let client = Hijack::after_body(&mut request);
    request.headers_mut().insert(MARKED, HeaderValue::from_static("1"));
    if let Some(own) = app.backend.node() {
        let relay = format!("{own}/{}", app.started_at.0).try_into();
        request.headers_mut().insert(RELAY, relay.expect("ids and numbers are ASCII"));
    }
    if let Some(version) = request.extensions().get::<ApiVersion>() {
        let target = request.uri().path_and_query().map_or("/", |p| p.as_str());
        let versioned = format!("/v{}{target}", PEER_VERSION.min(*version));
        *request.uri_mut() =
            versioned.parse().map_err(|e| ApiError::bad_request(format!("the path is not valid: {e}")))?;
    }
    // Extensions belong to this server and must not be forwarded.
    let (mut parts, body) = request.into_parts();
    parts.extensions = http::Extensions::new();
    let response =
        remote::send(app.backend.remote.connect(node).await?, node, http::Request::from_parts(parts, body)).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(client.relay(response, &app.local.stream_tasks));
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_paths_are_decoded_once() {
        assert_eq!(decode("web.1%2Ex"), "web.1.x");
        assert_eq!(decode("%2561"), "%61");
        assert_eq!(decode("%zz%"), "%zz%");
    }
}
