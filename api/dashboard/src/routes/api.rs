//! What the daemon's API offers beside Docker's: `skep dashboard`, `skep top`, `skep token` and Prometheus use it.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::extract::{FromRequestParts, Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use skep_docker_json::types::extensions::{
    CreatedToken, LoginLink, NewToken, NewWebhook, RemovedToken, WebhookSummary,
};
use skep_observe::overview::Audience;
use skep_observe::{metrics, notifications, top};
use skep_operations::Backend;
use skep_operations::access::{self, Permission};
use skep_operations::documents;
use skep_proto::ControlError;
use skep_proto::model::load::LoadQuery;
use skep_proto::model::role::Role;
use skep_proto::model::stack::previews::project_of_pattern;
use skep_stack::{StackLimit, is_stack_name, settings};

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

/// The backend that names the request's client as the author of changes.
struct Authored(Backend);

impl FromRequestParts<Dashboard> for Authored {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, dashboard: &Dashboard) -> Result<Self, Infallible> {
        Ok(Self(Backend { author: (dashboard.shared.author)(parts), ..dashboard.observer.backend().clone() }))
    }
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
    Authored(backend): Authored,
    limit: Option<axum::Extension<StackLimit>>,
    axum::Json(mut grant): axum::Json<Grant>,
) -> Result<Response, ApiError> {
    let now = (backend.clock)();
    let mut token_id = None;
    // A developer gets a session of their own token, whatever the request asks for.
    if limit.is_some() {
        let state = backend.control()?.state();
        let own = access::tokens(&state).into_iter().find(|token| Some(&*token.name) == backend.author.as_deref());
        let found = own.and_then(|token| Some((state.document(&token.path())?.id, token)));
        let (id, token) = found.ok_or_else(|| ApiError(StatusCode::UNAUTHORIZED, "the token was removed".into()))?;
        let left = token.expires.map_or(u64::MAX, |expires| expires.since(now).as_secs());
        grant = Grant { name: token.name, role: Role::Viewer, valid: grant.valid.min(left) };
        token_id = Some(id);
    }
    // The key of sessions is made here, so that its errors are shown in the terminal.
    let key = session::key(&*backend.control()?).await?;
    if grant.valid == 0 || grant.valid > MAX_VALID {
        let text = format!("a session lasts between a second and {} days", MAX_VALID / 86_400);
        return Err(ApiError(StatusCode::BAD_REQUEST, text));
    }
    let secret = dashboard.shared.links.make(grant, token_id, &key, now);
    Ok(axum::Json(LoginLink { secret }).into_response())
}

/// `DELETE /skep/dashboard/sessions`: ends all sessions of the dashboard.
async fn end_sessions(Authored(backend): Authored) -> Result<StatusCode, ApiError> {
    session::end_all(&*backend.control()?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /skep/tokens`: the tokens, without their secrets.
async fn list_tokens(State(dashboard): State<Dashboard>) -> Result<Response, ApiError> {
    let state = dashboard.observer.backend().control()?.current_state().await?;
    Ok(axum::Json(access::tokens(&state)).into_response())
}

/// `POST /skep/tokens`: creates a token, and returns its secret.
async fn create_token(
    Authored(backend): Authored,
    axum::Json(new): axum::Json<NewToken>,
) -> Result<Response, ApiError> {
    let now = (backend.clock)();
    let expires = new.valid.map(|seconds| now.after(Duration::from_secs(seconds)));
    let token = access::create_token(&*backend.control()?, &new.name, permission(&new)?, expires).await?;
    Ok((StatusCode::CREATED, axum::Json(CreatedToken { token, stacks: new.stacks })).into_response())
}

fn permission(new: &NewToken) -> Result<Permission, ControlError> {
    let stacks = new.stacks.clone();
    if new.developer {
        let is_pattern = |text: &String| !text.starts_with('*') && is_stack_name(&text.replace('*', "x"));
        if stacks.is_empty() || !stacks.iter().all(is_pattern) {
            let text =
                "a developer needs names of stacks, in which * may stand for any text but the start, as in 'shop-*'";
            return Err(ControlError::InvalidArgument(text.into()));
        }
        return Ok(Permission::Developer(stacks));
    }
    if let Some(name) = stacks.iter().find(|name| !is_stack_name(project_of_pattern(name).unwrap_or(name))) {
        return Err(ControlError::InvalidArgument(format!(
            "{name:?} is neither the name of a stack, nor PROJECT-pr-* for all previews of a project"
        )));
    }
    Ok(if stacks.is_empty() { Permission::Role(new.role) } else { Permission::Stacks(stacks) })
}

/// `DELETE /skep/tokens/{name}`: removes a token. For one with stacks, returns the variables that it could read.
async fn remove_token(Authored(backend): Authored, Path(name): Path<String>) -> Result<Response, ApiError> {
    let control = backend.control()?;
    let state = control.current_state().await?;
    let token = access::tokens(&state).into_iter().find(|token| token.name == name && !token.stacks.is_empty());
    access::remove_token(&*control, &name).await?;
    let Some(token) = token else { return Ok(StatusCode::NO_CONTENT.into_response()) };
    let mut removed = RemovedToken::default();
    for stack in StackLimit::of(&token, &state).stacks.iter() {
        let mut names: Vec<String> = settings::variables(&state, stack).unwrap_or_default().into_keys().collect();
        let secrets = state.secrets().into_iter().filter(|secret| secret.spec.annotations.is_of(stack));
        names.extend(secrets.map(|secret| format!("the secret {}", secret.spec.annotations.name)));
        if !names.is_empty() {
            removed.readable.insert(stack.clone(), names);
        }
    }
    Ok(axum::Json(removed).into_response())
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
    Authored(backend): Authored,
    axum::Json(new): axum::Json<NewWebhook>,
) -> Result<StatusCode, ApiError> {
    let control = backend.control()?;
    notifications::add(&*control, &new.name, &new.url, new.every, new.releases).await?;
    let message = notifications::notice("This webhook receives problems of a skep cluster.", 0);
    if let Err(error) = (dashboard.shared.send)(new.url, message).await {
        notifications::remove(&*control, &new.name).await?;
        return Err(ApiError(StatusCode::BAD_GATEWAY, format!("the test message was not accepted: {error}")));
    }
    Ok(StatusCode::CREATED)
}

/// `DELETE /skep/webhooks/{name}`: removes a webhook.
async fn remove_webhook(Authored(backend): Authored, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    notifications::remove(&*backend.control()?, &name).await?;
    Ok(StatusCode::NO_CONTENT)
}
