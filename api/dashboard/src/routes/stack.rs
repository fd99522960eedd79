//! `/stacks/NAME`: asks the nodes for a stack's past. `/stacks/NAME/rollback/N`: the plan of a rollback, then its changes.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::StreamExt;
use http::{HeaderMap, Method, StatusCode};
use maud::Html;
use skep_core::apply::{production_of, relatives};
use skep_observe::observer::Snapshot;
use skep_operations::Backend;
use skep_proto::model::history::HistoryQuery;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::previews::project_of;
use skep_proto::model::{Timestamp, Version};
use skep_stack::{Request, Rollback, StackError, StackLimit, Stacks, is_stack_name, previews, settings};

use super::apply::{Refused, apply_if_seen};
use super::page::{form_page, respond_once};
use super::{failed, html};
use crate::session::Session;
use crate::view::apply::Outcome;
use crate::view::stack::{self, Choice, Logs, Past, Window};
use crate::view::{self, Context, messages};
use crate::{App, developer};

/// For the leader to confirm the state.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// How often nodes are asked again for an open page.
const REFRESH: Duration = Duration::from_secs(10);

/// What the open pages with one address share.
pub struct SharedPast {
    at: Timestamp,
    release: Option<Version>,
    past: Arc<Past>,
}

pub async fn show(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path(name): Path<String>,
    choice: Result<Query<Choice>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    // As a page, whose script takes the session's proof out of the address.
    let Ok(Query(choice)) = choice else {
        let text = "In this address, hours, until and at must be whole numbers.";
        return html(StatusCode::BAD_REQUEST, &messages::error("Invalid address", text)).into_response();
    };
    let Some(_permit) = app.shared.streams.begin(&session.name) else {
        return (StatusCode::TOO_MANY_REQUESTS, "too many open pages").into_response();
    };
    let snapshot = match app.observer.page_snapshot().await {
        Ok(snapshot) => developer::visible(snapshot, session.limit.as_ref()),
        Err(error) => return failed(&error),
    };
    let created = created_at(&snapshot, &name);
    let backend = app.observer.backend();
    let window = Window::new(choice, created.unwrap_or_default(), (backend.clock)());
    let past = gather(backend, name, window, &session).await;
    // A stack that was removed still has its past.
    let is_known = created.is_some()
        || snapshot.overview.follows.iter().any(|followed| followed.stack == past.stack)
        || past.window.choice.hours.is_some()
        || snapshot.overview.exposures.iter().any(|one| one.stack == past.stack && !one.data.is_empty())
        || past.variables.as_ref().is_ok_and(|all| !all.is_empty())
        || snapshot.overview.previews.contains(&past.stack)
        || snapshot.overview.exposures.iter().any(|one| one.stack == past.stack && one.points.job.is_some())
        || !past.logs.as_ref().is_ok_and(|logs| logs.lines.is_empty());
    if !is_known {
        let text = format!("There is no stack {}.", past.stack);
        return html(StatusCode::NOT_FOUND, &messages::error("Not found", &text)).into_response();
    }
    let loads = view::ContainerLoads::new();
    let cx = Context {
        snapshot: &snapshot,
        role: session.role,
        limit: session.limit.as_ref(),
        path: "/services",
        loads: &loads,
    };
    let page = view::shell(&cx, &past.stack, true, &stack::page(&cx, &past)).into_string();
    let note = app.take_note(&session).map(|note| messages::note(&note).into_string()).unwrap_or_default();
    respond_once(&headers, Html::from_already_escaped(page.replacen(view::NOTE, &note, 1)))
}

impl App {
    /// The past for a page that is open. It is gathered again after a while, and when the last release changes.
    pub(super) async fn past_of(
        &self,
        snapshot: &Snapshot,
        stack: &str,
        query: &str,
        session: &Session,
    ) -> Option<Arc<Past>> {
        let Query(choice) = Query::<Choice>::try_from_uri(&format!("/?{query}").parse().ok()?).ok()?;
        let backend = self.observer.backend();
        let key = format!("{} {:?} {stack}?{query}", session.role, session.limit.as_ref().map(|limit| &limit.stacks));
        let now = (backend.clock)();
        let release = snapshot.overview.releases.get(stack).map(|(meta, _)| meta.version);
        let shared = || self.shared.pasts.lock();
        shared().retain(|_, one| now.since(one.at) < REFRESH);
        if let Some(known) = shared().get(&key).filter(|one| one.release == release) {
            return Some(Arc::clone(&known.past));
        }
        let window = Window::new(choice, created_at(snapshot, stack).unwrap_or_default(), now);
        let past = Arc::new(gather(backend, stack.to_owned(), window, session).await);
        shared().insert(key, SharedPast { at: (backend.clock)(), release, past: Arc::clone(&past) });
        Some(past)
    }
}

fn created_at(snapshot: &Snapshot, stack: &str) -> Option<Timestamp> {
    let services = snapshot.overview.services_of(stack);
    services.map(|service| service.service.meta.created_at).min()
}

async fn gather(backend: &Backend, stack: String, window: Window, session: &Session) -> Past {
    let all = window.query(&stack, window.until);
    let stepped = HistoryQuery { step_seconds: window.step_seconds(), ..all.clone() };
    let revisions =
        tokio::time::timeout(LEADER_TIMEOUT, async { Stacks::new(backend.clone())?.revisions(&stack).await });
    let (revisions, failures, load, logs) =
        tokio::join!(revisions, backend.failures(&all), backend.load_history(&stepped), logs(backend, &stack, &window));
    let state = || Ok::<_, StackError>(backend.control()?.state());
    let variables = if session.may_deploy() {
        state().and_then(|state| settings::variables(&state, &stack))
    } else {
        Ok(Default::default())
    };
    let is_visible = |other: &String| session.limit.as_ref().is_none_or(|limit| limit.has(other));
    let production = state().ok().and_then(|state| production_of(&state, &stack, None).ok().flatten());
    let relatives = state().map(|state| relatives(&state, &stack, &stack)).unwrap_or_default();
    let is_preview = |other: &String| project_of(other).is_some();
    let mut past = Past {
        production: production.filter(is_visible),
        environments: relatives.into_keys().filter(|other| is_visible(other) && !is_preview(other)).collect(),
        variables: variables.map_err(|error| error.to_string()),
        previews: state().and_then(|state| previews::list(&state, &stack)).map_err(|error| error.to_string()),
        revisions: revisions.map_or(Err("The cluster has no leader.".into()), |all| all.map_err(|e| e.to_string())),
        failures: failures.map_err(|error| error.to_string()),
        load: load.map_err(|error| error.to_string()),
        logs,
        stack,
        window,
    };
    if !session.may_deploy() {
        for state in past.revisions.iter_mut().flatten().filter_map(|revision| revision.state.as_mut()) {
            state.withhold_details();
        }
        for failure in past.failures.iter_mut().flat_map(|all| &mut all.failures) {
            failure.reason = failure.reason.clone().for_viewers();
        }
    }
    past
}

async fn logs(backend: &Backend, stack: &str, window: &Window) -> Result<Logs, String> {
    let grep = window.pattern();
    let query = HistoryQuery { grep, tail: Some(stack::LINES), ..window.query(stack, window.logs_end()) };
    let mut batches = backend.search_logs(query).map_err(|error| error.to_string())?;
    let mut logs = Logs::default();
    while let Some(batch) = batches.next().await {
        let lines = batch.lines.into_iter().filter_map(|line| Some((batch.origins.get(line.origin)?.clone(), line)));
        logs.lines.extend(lines);
        logs.missing.extend(batch.missing);
    }
    Ok(logs)
}

/// A `POST` has the field `seen`, as for `/apply`. It needs the right to deploy: a rollback may remove services, and its plan has
/// the values of variables.
pub async fn rollback(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Path((name, number)): Path<(String, u64)>,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if !session.may_deploy() {
        let text = "Rolling a stack back needs the role admin.";
        return html(StatusCode::FORBIDDEN, &messages::error("Not allowed", text)).into_response();
    }
    let form: &[u8] = if method == Method::POST { &body[..] } else { &[] };
    let mut fields = url::form_urlencoded::parse(form);
    let seen = fields.find(|(key, _)| key == "seen").map(|(_, seen)| seen.into_owned());
    let backend = app.observer.backend().by(&session.name);
    let outcome = roll_back(backend, session.limit.clone(), &name, number, seen).await.map_err(|error| error.0);
    if outcome.as_ref().is_ok_and(|outcome| outcome.is_done) && is_stack_name(&name) {
        return Redirect::to(&format!("/stacks/{name}")).into_response();
    }
    let page = stack::releases::rollback(&name, number, &outcome);
    form_page(&app, &session, &headers, "/services", "Roll back", page).await
}

async fn roll_back(
    backend: Backend,
    limit: Option<StackLimit>,
    stack: &str,
    number: u64,
    seen: Option<String>,
) -> Result<Outcome, Refused> {
    let stacks = Stacks::new(backend)?.within(limit);
    let request = stacks.rollback(stack, Rollback { revision: Some(number), keep_secrets: false }).await?;
    let request = Request { how: How { force: false, prune: Prune::Owned }, ..request };
    Ok(apply_if_seen(&stacks, request, &number.to_string(), seen).await??)
}
