//! What the daemon's API offers beside Docker's: `skep dashboard`, `skep top`, `skep token` and Prometheus use it.

use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use skep_docker_json::types::extensions::{CreatedToken, LoginLink, NewToken, NewWebhook, WebhookSummary};
use skep_observe::overview::Audience;
use skep_observe::{metrics, notifications, top};
use skep_operations::Backend;
use skep_operations::{access, documents};
use skep_proto::ControlError;
use skep_proto::model::Timestamp;
use skep_proto::model::load::LoadQuery;
use skep_proto::model::stack::previews::project_of_pattern;

use crate::session::{self, Grant};
use crate::{App, Dashboard, serve_connection};

/// Longest session, so that a forgotten one ends.
const MAX_VALID: u64 = 366 * 24 * 3600;
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Routes of the API's socket.
pub fn api(dashboard: Dashboard) -> Router {
    Router::new()
        .route("/metrics", get(metrics_of_node))
        .route("/skep/top", get(show_top))
        .route("/skep/dashboard", post(connect))
        .route("/skep/dashboard/links", post(make_link))
        .route("/skep/dashboard/sessions", delete(end_sessions))
        .route("/skep/documents", delete(discard_document))
        .route("/skep/tokens", get(list_tokens).post(create_token))
        .route("/skep/tokens/{name}", delete(remove_token))
        .route("/skep/webhooks", get(list_webhooks).post(add_webhook))
        .route("/skep/webhooks/{name}", delete(remove_webhook))
        .with_state(dashboard)
}

/// An error in the format of Docker's API.
struct ApiError(StatusCode, String);

impl From<ControlError> for ApiError {
    fn from(error: ControlError) -> Self {
        let status = match error {
            ControlError::NotFound { .. } => StatusCode::NOT_FOUND,
            ControlError::InvalidArgument(_) => StatusCode::BAD_REQUEST,
            ControlError::NameConflict(_) => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(status, error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, axum::Json(json!({"message": self.1}))).into_response()
    }
}

/// `GET /metrics`: for Prometheus, this node's containers, and the cluster if it is a manager.
async fn metrics_of_node(State(dashboard): State<Dashboard>) -> Response {
    metrics_text(&dashboard).await
}

/// The same metrics, for clients with a token or session.
pub async fn metrics_of_app(State(app): State<App>) -> Response {
    metrics_text(&Dashboard { observer: app.observer, shared: app.shared }).await
}

async fn metrics_text(dashboard: &Dashboard) -> Response {
    let backend = dashboard.observer.backend();
    let load = backend.engine.node_load(LoadQuery::default()).await.unwrap_or_default();
    let mut text = metrics::of_node(&load, VERSION) + &metrics::of_requests(&backend.requests);
    if let Ok(control) = backend.control()
        && let Ok(snapshot) = dashboard.observer.snapshot(Duration::from_secs(1)).await
    {
        text += &metrics::of_cluster(&snapshot, backend.node());
        text += &metrics::of_tasks(&control.task_counters());
        text += &metrics::of_routes(&snapshot.routes);
        if snapshot.overview.volumes.iter().any(|record| !record.standbys.is_empty()) {
            text += &metrics::of_standbys(&super::storage::copies(backend).await);
        }
    }
    ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response()
}

/// `GET /skep/top`: the nodes, services and problems that `skep top` shows.
async fn show_top(
    State(dashboard): State<Dashboard>,
    audience: Option<axum::Extension<Audience>>,
) -> Result<Response, ApiError> {
    let audience = audience.map_or(Audience::Admins, |asked| asked.0);
    let snapshot = dashboard.observer.for_audience(audience).complete_snapshot().await?;
    Ok(axum::Json(top::top(&snapshot)).into_response())
}

/// `POST /skep/dashboard`: upgrades to the connection of a browser to the dashboard.
async fn connect(State(dashboard): State<Dashboard>, mut request: Request) -> Result<Response, ApiError> {
    dashboard.observer.backend().control()?;
    if !request.headers().contains_key(UPGRADE) {
        return Err(ApiError(StatusCode::BAD_REQUEST, "this address needs an upgrade of the connection".into()));
    }
    let upgrade = hyper::upgrade::on(&mut request);
    skep_io::task::spawn(async move {
        match upgrade.await {
            Ok(connection) => serve_connection(TokioIo::new(connection), dashboard.loopback_router()).await,
            Err(error) => tracing::debug!(%error, "the client left before the connection was upgraded"),
        }
    });
    let mut response = StatusCode::SWITCHING_PROTOCOLS.into_response();
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static("tcp"));
    Ok(response)
}

/// `POST /skep/dashboard/links`: returns the secret of a new link to the dashboard.
async fn make_link(
    State(dashboard): State<Dashboard>,
    axum::Json(grant): axum::Json<Grant>,
) -> Result<Response, ApiError> {
    let backend = dashboard.observer.backend();
    // The key of sessions is made here, so that its errors are shown in the terminal.
    let key = session::key(&*backend.control()?).await?;
    if grant.valid == 0 || grant.valid > MAX_VALID {
        let text = format!("a session lasts between a second and {} days", MAX_VALID / 86_400);
        return Err(ApiError(StatusCode::BAD_REQUEST, text));
    }
    let secret = dashboard.shared.links.make(grant, &key, (backend.clock)());
    Ok(axum::Json(LoginLink { secret }).into_response())
}

/// `DELETE /skep/dashboard/sessions`: ends all sessions of the dashboard.
async fn end_sessions(State(dashboard): State<Dashboard>) -> Result<StatusCode, ApiError> {
    session::end_all(&*dashboard.observer.backend().control()?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /skep/tokens`: the tokens, without their secrets.
async fn list_tokens(State(dashboard): State<Dashboard>) -> Result<Response, ApiError> {
    let state = dashboard.observer.backend().control()?.current_state().await?;
    Ok(axum::Json(access::tokens(&state)).into_response())
}

/// `POST /skep/tokens`: creates a token, and returns its secret.
async fn create_token(
    State(dashboard): State<Dashboard>,
    axum::Json(new): axum::Json<NewToken>,
) -> Result<Response, ApiError> {
    let backend: &Backend = dashboard.observer.backend();
    let now: Timestamp = (backend.clock)();
    let expires = new.valid.map(|seconds| now.after(Duration::from_secs(seconds)));
    let is_valid = |name: &str| skep_stack::is_stack_name(project_of_pattern(name).unwrap_or(name));
    if let Some(name) = new.stacks.iter().find(|name| !is_valid(name)) {
        return Err(skep_proto::ControlError::InvalidArgument(format!(
            "{name:?} is neither the name of a stack, nor PROJECT-pr-* for all previews of a project"
        ))
        .into());
    }
    let token = access::create_token(&*backend.control()?, &new.name, new.role, new.stacks.clone(), expires).await?;
    Ok((StatusCode::CREATED, axum::Json(CreatedToken { token, stacks: new.stacks })).into_response())
}

/// `DELETE /skep/tokens/{name}`: removes a token.
async fn remove_token(State(dashboard): State<Dashboard>, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    access::remove_token(&*dashboard.observer.backend().control()?, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(serde::Deserialize)]
struct DocumentQuery {
    path: String,
}

/// `DELETE /skep/documents`: discards a stored document that cannot be read (`skep doctor --discard`).
async fn discard_document(
    State(dashboard): State<Dashboard>,
    Query(query): Query<DocumentQuery>,
) -> Result<StatusCode, ApiError> {
    documents::discard(&*dashboard.observer.backend().control()?, &query.path).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /skep/webhooks`: the webhooks, with only the hosts of their addresses, which may contain secrets.
async fn list_webhooks(State(dashboard): State<Dashboard>) -> Result<Response, ApiError> {
    let state = dashboard.observer.backend().control()?.current_state().await?;
    let shown = notifications::list(&state).into_iter().map(|(document, webhook)| {
        let server = url::Url::parse(&webhook.url).ok().and_then(|url| url.host_str().map(str::to_owned));
        WebhookSummary { name: document.name().to_owned(), server, open: webhook.open.len(), every: webhook.every }
    });
    Ok(axum::Json(shown.collect::<Vec<_>>()).into_response())
}

/// `POST /skep/webhooks`: stores a webhook if it accepts a test message.
async fn add_webhook(
    State(dashboard): State<Dashboard>,
    axum::Json(new): axum::Json<NewWebhook>,
) -> Result<StatusCode, ApiError> {
    let control = dashboard.observer.backend().control()?;
    notifications::add(&*control, &new.name, &new.url, new.every).await?;
    let message = notifications::notice("This webhook receives problems of a skep cluster.", 0);
    if let Err(error) = (dashboard.shared.send)(new.url, message).await {
        notifications::remove(&*control, &new.name).await?;
        return Err(ApiError(StatusCode::BAD_GATEWAY, format!("the test message was not accepted: {error}")));
    }
    Ok(StatusCode::CREATED)
}

/// `DELETE /skep/webhooks/{name}`: removes a webhook.
async fn remove_webhook(State(dashboard): State<Dashboard>, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    notifications::remove(&*dashboard.observer.backend().control()?, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}
