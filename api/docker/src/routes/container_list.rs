//! Listing containers.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::routing::get;
use axum::{Extension, Router};
use serde::Deserialize;
use skep_backend::{Engine, EngineError};
use skep_docker_json::spec::container_view::Size;
use skep_docker_json::spec::{container_view, ports};
use skep_docker_json::types::container as json;
use skep_proto::model::Timestamp;
use skep_proto::model::engine::{Container, ContainerStatus};
use skep_proto::model::service::Protocol;

use super::ancestors::descendants;
use crate::error::ApiError;
use crate::extract::{ApiVersion, Filters, Flag, Query};
use crate::one_host::{OneHost, Scope, refusals};
use crate::peer::Peer;
use crate::state::{App, Local};

#[derive(Deserialize)]
pub(crate) struct ListQuery {
    #[serde(default)]
    all: Flag,
    #[serde(default)]
    size: Flag,
    limit: Option<i64>,
    /// Older forms of the filters of these names.
    since: Option<String>,
    before: Option<String>,
    #[serde(default)]
    filters: Filters,
}

impl ListQuery {
    fn limit(&self) -> Option<usize> {
        self.limit.and_then(|n| usize::try_from(n).ok()).filter(|n| *n > 0)
    }

    /// Whether it names a container, which only this node knows.
    fn has_bounds(&self) -> bool {
        self.since.iter().chain(&self.before).any(|name| !name.is_empty())
            || ["since", "before"].iter().any(|key| !self.filters.get(key).is_empty())
    }
}

pub(crate) fn node_routes() -> Router<Local> {
    Router::new().route("/skep/containers/node", get(on_node))
}

/// `GET /containers/json` (Engine API, Container, "List containers"). With a filter for Compose's project label, a
/// manager lists the containers of applied services on all nodes.
pub(crate) async fn list(
    State(app): State<App>,
    version: ApiVersion,
    socket: Option<Extension<OneHost>>,
    headers: http::HeaderMap,
    peer: Option<Extension<Peer>>,
    RawQuery(text): RawQuery,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<Vec<json::ContainerSummary>>, ApiError> {
    let scope = Scope::of(socket, &query.filters);
    let limit = query.limit();
    let has_bounds = query.has_bounds();
    if let Some(project) = scope.as_ref().and_then(|scope| scope.project.as_ref()) {
        refusals::begin_command(&app, project, &headers, peer.as_deref())?;
    }
    let mut shown = on_node(State(app.local.clone()), version, Query(query)).await?;
    if let (Some(scope), false) = (scope, has_bounds) {
        scope.complete(&app, &text.unwrap_or_default(), &mut shown).await?;
        shown.truncate(limit.unwrap_or(usize::MAX));
    }
    Ok(shown)
}

/// `GET /skep/containers/node`: between nodes: the containers of one node.
async fn on_node(
    State(local): State<Local>,
    version: ApiVersion,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<Vec<json::ContainerSummary>>, ApiError> {
    let limit = query.limit();
    let filters = query.filters;
    filters.only(&[
        "ancestor",
        "before",
        "exited",
        "expose",
        "health",
        "id",
        "is-task",
        "isolation",
        "label",
        "name",
        "network",
        "publish",
        "since",
        "status",
        "volume",
    ])?;
    for word in filters.get("status") {
        if !ContainerStatus::ALL.iter().any(|status| status.as_str() == word) {
            let known = ContainerStatus::ALL.map(ContainerStatus::as_str).join(", ");
            return Err(ApiError::bad_request(format!("invalid filter 'status={word}': it is one of {known}")));
        }
    }
    for word in filters.get("health") {
        if !["none", "starting", "healthy", "unhealthy"].contains(&word.as_str()) {
            return Err(ApiError::bad_request(format!("unrecognised filter value for health: {word}")));
        }
    }
    // A filter by state or exit code, or a limit, includes stopped containers.
    let all = query.all.0 || limit.is_some() || !filters.get("status").is_empty() || !filters.get("exited").is_empty();
    let containers = local.engine.containers(all).await?;
    let bounds = Bounds::read(&local, &filters, query.before, query.since).await?;
    let descendants = descendants(&local.engine, &filters.get("ancestor"), &containers).await;
    let now = (local.clock)();
    let mut shown = Vec::new();
    for container in &containers {
        let is_descendant = descendants.as_ref().is_none_or(|images| images.contains(&container.image_id));
        if is_descendant && matches(container, &filters, &bounds)? {
            let size = if query.size.0 { size_of(&local.engine, container).await } else { None };
            let mut line = container_view::summary(container, now, size);
            if is_outdated(&local, container).await {
                line.image.clone_from(&container.image_id);
            }
            if version < ApiVersion(1, 46) {
                line.host_config.annotations.clear();
            }
            line.health = (version >= ApiVersion(1, 52)).then(|| container_view::health_summary(container));
            shown.push(line);
        }
        if limit.is_some_and(|n| shown.len() == n) {
            break;
        }
    }
    Ok(axum::Json(shown))
}

/// Whether the container's image name refers to another image since, or to none.
async fn is_outdated(local: &Local, container: &Container) -> bool {
    let name = &container.config.spec.image;
    match local.engine.image(name).await {
        Ok(image) => image.id != container.image_id,
        // A name with a digest can only mean this image, even after it was removed.
        Err(EngineError::NoSuchImage(_)) => !name.contains('@'),
        Err(_) => false,
    }
}

/// Disk usage of a container; `None` when it no longer exists.
pub(super) async fn size_of(engine: &Arc<dyn Engine>, container: &Container) -> Option<Size> {
    let image = engine.image(&container.image_id).await.map_or(0, |image| image.size);
    let written = engine.container_size(&container.config.id.to_string()).await.ok()?;
    Some(Size { written, image })
}

/// Creation times of the containers in `before` and `since`.
struct Bounds {
    before: Option<Timestamp>,
    since: Option<Timestamp>,
}

impl Bounds {
    async fn read(
        local: &Local,
        filters: &Filters,
        before: Option<String>,
        since: Option<String>,
    ) -> Result<Self, ApiError> {
        let named =
            |key: &str, older: Option<String>| filters.get(key).pop_first().or(older).filter(|name| !name.is_empty());
        let mut bounds = Self { before: None, since: None };
        if let Some(reference) = named("before", before) {
            bounds.before = Some(local.engine.container(&reference).await?.created_at);
        }
        if let Some(reference) = named("since", since) {
            bounds.since = Some(local.engine.container(&reference).await?.created_at);
        }
        Ok(bounds)
    }
}

fn matches(container: &Container, filters: &Filters, bounds: &Bounds) -> Result<bool, ApiError> {
    let config = &container.config;
    let state = &container.state;
    for key in ["publish", "expose"] {
        for value in filters.get(key) {
            ports::port_range(&value)?;
        }
    }
    let published: Vec<_> = container.shown_ports().filter_map(|p| Some((p.host_port?, p.protocol))).collect();
    let exposed: Vec<_> = container.exposed.iter().map(|(protocol, port)| (*port, *protocol)).collect();
    let names = filters.patterns("name")?;
    let holds = |list: &[(u16, Protocol)], text: &str| {
        let is_in = |(ports, of): (RangeInclusive<u16>, Protocol)| {
            list.iter().any(|(port, protocol)| *protocol == of && ports.contains(port))
        };
        ports::port_range(text).is_ok_and(is_in)
    };
    Ok(filters.any("id", |id| config.id.to_string().starts_with(id))
        // Docker matches names with and without their slash.
        && [config.shown_name(), &config.name].iter().any(|name| names.matches(name) || names.matches(&format!("/{name}")))
        && filters.any("status", |status| state.status.as_str() == status)
        && filters.any("exited", |code| state.status == ContainerStatus::Exited && code.parse() == Ok(state.exit_code))
        && filters.any("health", |word| container_view::health_word(container) == word)
        && filters.labels("label", &container.process.labels)
        && filters.any("network", |n| container.networks.iter().any(|e| e.network == n || e.network_id.starts_with(n)))
        && filters.any("volume", |v| container.mounts.iter().any(|m| m.name == v || m.target == v || m.source == Path::new(v)))
        && filters.any("publish", |text| holds(&published, text))
        && filters.any("expose", |text| holds(&exposed, text))
        && filters.flag("is-task")?.is_none_or(|wanted| config.task.is_some() == wanted)
        && bounds.before.is_none_or(|at| container.created_at < at)
        && bounds.since.is_none_or(|at| container.created_at > at))
}
