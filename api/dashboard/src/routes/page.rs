//! Pages by their path.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_ENCODING, VARY};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use maud::Html;
use skep_observe::observer::Snapshot;
use skep_observe::overview::ServiceOverview;
use skep_proto::model::load::INTERVAL;
use skep_proto::model::{ContainerId, TaskState};

use super::{failed, html};
use crate::live::{self, Page};
use crate::session::Session;
use crate::view::{self, Context, NOTE, messages};
use crate::{App, compress, developer};

/// A page's address, as the browser shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    path: String,
    /// The decoded query.
    query: Vec<(String, String)>,
}

impl Address {
    /// Reads `/nodes?only=w1`.
    pub fn parse(text: &str) -> Self {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let query = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Self { path: path.to_owned(), query }
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.query.iter().find(|(name, value)| name == key && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    /// The name in `/services/NAME`. Names of services need no encoding.
    fn service(&self) -> Option<&str> {
        self.path.strip_prefix("/services/").filter(|name| !name.is_empty())
    }
}

impl App {
    /// The page as it is now; `None` when there is no such page.
    pub(super) async fn page(
        &self,
        address: &Address,
        session: &Session,
        snapshot: Arc<Snapshot>,
    ) -> Option<Arc<Page>> {
        let role = session.role;
        let limit = session.limit.as_ref();
        let key = format!("{role} {:?} {address:?}", limit.map(|limit| &limit.stacks));
        let state = self.observer.backend().control().ok()?.state();
        if limit.is_some_and(|limit| !developer::admits(limit, &address.path, &state)) {
            return None;
        }
        let snapshot = &developer::visible(snapshot, limit);
        if let Some(stack) =
            address.path.strip_prefix("/stacks/").filter(|name| !name.is_empty() && !name.contains('/'))
        {
            let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(&address.query).finish();
            let past = self.past_of(snapshot, stack, &query, session).await?;
            let cx = Context { snapshot, role, limit, path: "/services", loads: &view::ContainerLoads::new() };
            let make = || view::shell(&cx, stack, true, &view::stack::page(&cx, &past)).into_string();
            return Some(self.shared.pages.get(&key, snapshot.revision, make));
        }
        let service = match address.service() {
            Some(name) => Some(snapshot.overview.service(name)?),
            None => None,
        };
        let known = ["/", "/services", "/routes", "/nodes", "/networks", "/events"];
        if service.is_none() && !known.contains(&address.path.as_str()) {
            return None;
        }
        let loads = match service {
            Some(service) => self.loads_of(snapshot, service).await,
            None => Arc::default(),
        };
        let make = || {
            let cx = Context { snapshot, role, limit, path: &address.path, loads: &loads };
            let (title, main) = content(&cx, address, service);
            view::shell(&cx, &title, true, &main).into_string()
        };
        Some(self.shared.pages.get(&key, snapshot.revision, make))
    }

    /// The last hour of a service's containers. All readers share it until there are new points.
    async fn loads_of(&self, snapshot: &Snapshot, service: &ServiceOverview) -> Arc<view::ContainerLoads> {
        let id = service.service.id;
        let now = snapshot.made_at;
        let known = self.shared.loads.lock().get(&id).cloned();
        if let Some((_, loads)) = known.filter(|(at, _)| now.since(*at) < INTERVAL) {
            return loads;
        }
        let tasks = service.tasks.iter();
        let running = tasks.filter(|task| task.status.state == TaskState::Running);
        let containers: Vec<_> =
            running.filter_map(|task| Some((task.node?, ContainerId::of_task(task.id, 0).to_string()))).collect();
        let loads = Arc::new(self.observer.container_loads(&containers).await.into_iter().collect());
        let mut known = self.shared.loads.lock();
        known.retain(|_, (at, _)| now.since(*at) < INTERVAL * 2);
        known.insert(id, (now, Arc::clone(&loads)));
        loads
    }
}

fn content(cx: &Context<'_>, address: &Address, service: Option<&ServiceOverview>) -> (String, Html) {
    if let Some(service) = service {
        return (service.name().to_owned(), view::service::page(cx, service));
    }
    match address.path.as_str() {
        _ if cx.limit.is_some() => ("Services".into(), view::services::page(cx)),
        "/services" => ("Services".into(), view::services::page(cx)),
        "/routes" => ("Routes".into(), view::routes::page(cx)),
        "/nodes" => ("Nodes".into(), view::nodes::page(cx, address.value("only").unwrap_or_default())),
        "/networks" => ("Networks".into(), view::networks::page(cx, address.value("stack"))),
        "/events" => ("Events".into(), view::events::page(cx, address.value("filter").unwrap_or_default())),
        _ => ("Overview".into(), view::overview::page(cx)),
    }
}

/// `GET` of a page. The message about the session's last action is shown once.
pub async fn show(State(app): State<App>, Extension(session): Extension<Session>, request: Request) -> Response {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return html(
            StatusCode::METHOD_NOT_ALLOWED,
            &messages::error("Not possible", "This address only shows a page."),
        )
        .into_response();
    }
    let address = Address::parse(request.uri().path_and_query().map_or("/", |path| path.as_str()));
    let snapshot = match app.observer.page_snapshot().await {
        Ok(snapshot) => snapshot,
        Err(error) => return failed(&error),
    };
    let Some(page) = app.page(&address, &session, snapshot).await else {
        let text = format!("There is no page {}. It may have been removed.", address.path);
        return html(StatusCode::NOT_FOUND, &messages::error("Not found", &text)).into_response();
    };
    let note = app.take_note(&session).map(|note| messages::note(&note).into_string()).unwrap_or_default();
    respond(request.headers(), page.html.replacen(NOTE, &note, 1))
}

/// Answers with a page that has a form, and that does not follow the cluster. `path` chooses the item of the menu.
pub async fn form_page(
    app: &App,
    session: &Session,
    headers: &HeaderMap,
    path: &str,
    title: &str,
    content: Html,
) -> Response {
    let snapshot = match app.observer.page_snapshot().await {
        Ok(snapshot) => developer::visible(snapshot, session.limit.as_ref()),
        Err(error) => return failed(&error),
    };
    let loads = view::ContainerLoads::new();
    let cx = Context { snapshot: &snapshot, role: session.role, limit: session.limit.as_ref(), path, loads: &loads };
    respond_once(headers, view::shell(&cx, title, false, &content))
}

/// Answers with a page that is made for this request alone.
pub fn respond_once(headers: &HeaderMap, page: Html) -> Response {
    respond(headers, live::without_marks(&page.into_string()).replacen(NOTE, "", 1))
}

fn respond(headers: &HeaderMap, page: String) -> Response {
    let Some(compressed) = compress::gzip(headers, page.as_bytes()) else {
        return axum::response::Html(page).into_response();
    };
    let mut response = axum::response::Html(compressed).into_response();
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept-encoding"));
    response
}

/// `GET /doctor`: every node's own checks, which take a few seconds.
pub async fn doctor(State(app): State<App>, Extension(session): Extension<Session>, headers: HeaderMap) -> Response {
    let snapshot = match app.observer.page_snapshot().await {
        Ok(snapshot) => snapshot,
        Err(error) => return failed(&error),
    };
    let answer = skep_observe::doctor::diagnose(app.observer.backend(), None, app.observer.audience())
        .await
        .map_err(|error| error.to_string());
    let loads = view::ContainerLoads::new();
    let cx = Context {
        snapshot: &snapshot,
        role: session.role,
        limit: session.limit.as_ref(),
        path: "/nodes",
        loads: &loads,
    };
    respond_once(&headers, view::shell(&cx, "Checks", false, &view::nodes::checks(&answer)))
}
