//! `/events` (Engine API, System, "Monitor events").
//!
//! A node reports events of its own containers, images, volumes and networks; a manager also reports those of the
//! cluster's objects, so every manager sees all of the latter.

use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::HeaderMap;
use serde::Deserialize;
use skep_backend::events::{Behind, Event, EventFeed, EventKind};
use skep_docker_json::time::parse_time;
use skep_docker_json::types::system::{Actor, EventMessage};
use skep_proto::model::Timestamp;
use skep_proto::reference::Parts;

use crate::error::ApiError;
use crate::extract::{ApiVersion, Filters, Query};
use crate::one_host::{OneHost, Scope, applied_project};
use crate::state::{App, Local};
use crate::stream::{ndjson, negotiated};

const NANOS_PER_MS: u64 = 1_000_000;

pub(crate) fn routes() -> Router<App> {
    Router::new().route("/events", get(follow))
}

pub(crate) fn node_routes() -> Router<Local> {
    Router::new().route("/skep/events/node", get(on_node))
}

#[derive(Deserialize)]
struct NodeQuery {
    /// Milliseconds since the epoch.
    since: u64,
}

/// `GET /skep/events/node`: between nodes: the events of a node's containers of applied services.
async fn on_node(State(local): State<Local>, Query(query): Query<NodeQuery>) -> Response {
    let EventFeed { mut past, live } = local.engine.events();
    past.retain(|event| event.at.0 >= query.since);
    let all = stream::iter(past).chain(live.scan((), |(), event| std::future::ready(unless_behind(event))));
    ndjson(all.filter(|event| std::future::ready(applied_project(&event.attributes).is_some())).boxed())
}

#[derive(Deserialize)]
struct EventsQuery {
    #[serde(default)]
    since: String,
    #[serde(default)]
    until: String,
    #[serde(default)]
    filters: Filters,
}

/// `GET /events` (Engine API, System, "Monitor events"). Past events if `since` or `until` is given, then new ones up
/// to `until`.
async fn follow(
    State(app): State<App>,
    version: ApiVersion,
    headers: HeaderMap,
    socket: Option<Extension<OneHost>>,
    Query(query): Query<EventsQuery>,
) -> Result<Response, ApiError> {
    let moment = |text: &str| parse_time(text).map_err(ApiError::bad_request);
    let since = moment(&query.since)?;
    let until = moment(&query.until)?;
    if let (Some(since), Some(until)) = (since, until)
        && until < since
    {
        return Err(ApiError::bad_request("`since` time cannot be after `until` time"));
    }
    let filters = query.filters;
    filters.only(&KEYS)?;
    let mut feeds = vec![app.engine().events()];
    // Without a control plane (no manager, or no leader) there are only this node's events.
    if let Ok(control) = app.backend.swarm.control() {
        feeds.push(control.events());
        feeds.extend(Scope::of(socket, &filters).map(|scope| {
            let since = since.map_or_else(&*app.backend.clock, |nanos| Timestamp(nanos / NANOS_PER_MS));
            EventFeed { past: Vec::new(), live: app.backend.applied_events(scope.project, since).map(Ok).boxed() }
        }));
    }
    let (past, live): (Vec<_>, Vec<_>) = feeds.into_iter().map(|EventFeed { past, live }| (past, live)).unzip();
    let mut past: Vec<Event> = past.concat();
    past.sort_by_key(|event| event.at);
    let wants_past = since.is_some() || until.is_some();
    let from = since.unwrap_or(0);
    let to = until.unwrap_or(u64::MAX);
    past.retain(|event| wants_past && (from..=to).contains(&nanos(event)));
    let live = stream::select_all(live).scan((), |(), event| std::future::ready(unless_behind(event)));
    let live: BoxStream<'static, Event> = match until {
        None => live.boxed(),
        Some(until) => {
            let now = (app.backend.clock)().0.saturating_mul(NANOS_PER_MS);
            let left = Duration::from_nanos(until.saturating_sub(now));
            live.take_until(Box::pin(tokio::time::sleep(left))).boxed()
        }
    };
    let is_wanted = move |event: &Event| exists_in(event, version) && passes(event, &filters);
    let wanted = stream::iter(past).chain(live).filter(move |event| std::future::ready(is_wanted(event)));
    if version < ApiVersion(1, 52) {
        return Ok(ndjson(wanted.map(|event| show(&event)).boxed()));
    }
    let messages = wanted.map(|event| EventMessage { status: None, id: None, from: None, ..show(&event) });
    Ok(negotiated(&headers, messages.boxed()))
}

/// Images have `create` events from API 1.46 on.
fn exists_in(event: &Event, version: ApiVersion) -> bool {
    version >= ApiVersion(1, 46) || event.kind != EventKind::Image || event.action != "create"
}

/// Ends the stream when the client is too slow.
fn unless_behind(event: Result<Event, Behind>) -> Option<Event> {
    event.inspect_err(|behind| tracing::warn!(%behind, "the stream of events of a slow client is closed")).ok()
}

const KEYS: [&str; 14] = [
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];

/// Whether an event passes all filters. A filter by an object's name excludes events of other kinds.
fn passes(event: &Event, filters: &Filters) -> bool {
    let is_action = |wanted: &str| event.action == wanted || event.action.starts_with(&format!("{wanted}: "));
    let named = |key: &str, is_kind: bool| {
        filters.any(key, |wanted| {
            let name = event.attributes.get("name").is_some_and(|name| name == wanted);
            is_kind && (name || event.id.starts_with(wanted))
        })
    };
    let kind = event.kind;
    filters.any("event", is_action)
        && filters.any("type", |word| word == kind.as_str())
        && filters.any("scope", |word| word == kind.scope())
        && filters.labels("label", &event.attributes)
        && filters.any("image", |wanted| is_image(event, wanted))
        && named("container", kind == EventKind::Container)
        && named("volume", kind == EventKind::Volume)
        && named("network", matches!(kind, EventKind::Network | EventKind::LocalNetwork))
        && named("node", kind == EventKind::Node)
        && named("service", kind == EventKind::Service)
        && named("secret", kind == EventKind::Secret)
        && named("config", kind == EventKind::Config)
        // skep has no events of these kinds.
        && named("daemon", false)
        && named("plugin", false)
}

/// The name without its tag. An id stays whole, since its colon starts none.
fn repository(reference: &str) -> &str {
    if reference.starts_with("sha256:") { reference } else { Parts::of(reference).name }
}

/// Whether the event is about an image, or a container of it, with this reference, with or without tag.
fn is_image(event: &Event, wanted: &str) -> bool {
    let key = if event.kind == EventKind::Image { "name" } else { "image" };
    let name = event.attributes.get(key).map_or("", String::as_str);
    let is = |name: &str| !name.is_empty() && (name == wanted || repository(name) == repository(wanted));
    let is_of_image = matches!(event.kind, EventKind::Image | EventKind::Container);
    is_of_image && (is(name) || (event.kind == EventKind::Image && is(&event.id)))
}

fn nanos(event: &Event) -> u64 {
    event.at.0.saturating_mul(NANOS_PER_MS)
}

fn show(event: &Event) -> EventMessage {
    let is_old = matches!(event.kind, EventKind::Container | EventKind::Image);
    let from = if event.kind == EventKind::Container { event.attributes.get("image") } else { None };
    EventMessage {
        status: is_old.then(|| event.action.clone()),
        id: is_old.then(|| event.id.clone()),
        from: from.cloned(),
        kind: event.kind.as_str().to_owned(),
        action: event.action.clone(),
        actor: Actor { id: event.id.clone(), attributes: event.attributes.clone() },
        scope: event.kind.scope().to_owned(),
        time: event.at.0 / 1000,
        time_nano: nanos(event),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventKind, action: &str, attributes: &[(&str, &str)]) -> Event {
        let attributes = attributes.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let action = action.into();
        let id = "0123abcd".into();
        Event {
            kind,
            action,
            id,
            attributes,
            at: Timestamp(1_500),
            is_requested: true,
            author: String::new(),
            changed: Vec::new(),
        }
    }

    fn passes_all(event: &Event, filters: &str) -> bool {
        passes(event, &Filters::parse(filters).unwrap())
    }

    #[test]
    fn a_message_has_the_old_fields_for_containers_and_images_alone() {
        let shown = |event| serde_json::to_value(show(&event)).unwrap();
        assert_eq!(
            shown(event(EventKind::Container, "start", &[("image", "nginx"), ("name", "web")])),
            serde_json::json!({
                "status": "start", "id": "0123abcd", "from": "nginx", "Type": "container", "Action": "start",
                "Actor": {"ID": "0123abcd", "Attributes": {"image": "nginx", "name": "web"}},
                "scope": "local", "time": 1, "timeNano": 1_500_000_000_u64,
            })
        );
        assert_eq!(
            shown(event(EventKind::Service, "remove", &[("name", "web")])),
            serde_json::json!({
                "Type": "service", "Action": "remove", "Actor": {"ID": "0123abcd", "Attributes": {"name": "web"}},
                "scope": "swarm", "time": 1, "timeNano": 1_500_000_000_u64,
            })
        );
    }

    #[test]
    fn filters_of_one_key_widen_and_of_several_narrow() {
        let exec = event(
            EventKind::Container,
            "exec_create: sh -c x",
            &[("image", "h:5/nginx:1"), ("name", "web"), ("a", "b")],
        );
        for wanted in [
            r#"{}"#,
            r#"{"event":["exec_create"]}"#,
            r#"{"event":["start","exec_create"],"type":["container"]}"#,
            r#"{"container":["web"]}"#,
            r#"{"container":["0123"]}"#,
            r#"{"image":["h:5/nginx"]}"#,
            r#"{"label":["a=b"],"scope":["local"]}"#,
        ] {
            assert!(passes_all(&exec, wanted), "{wanted}");
        }
        for other in [
            r#"{"event":["exec"]}"#,
            r#"{"event":["exec_create"],"type":["image"]}"#,
            r#"{"service":["web"]}"#,
            r#"{"daemon":["0123"]}"#,
            r#"{"label":["a=c"]}"#,
            r#"{"scope":["swarm"]}"#,
        ] {
            assert!(!passes_all(&exec, other), "{other}");
        }
    }
}
