//! Shows applied stacks to programs for one host: to Compose, and to services that mount the socket.

mod commands;
pub(crate) mod refusals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use futures_util::{StreamExt, TryStreamExt, stream};
use skep_control::RemoteError;
use skep_core::view::View;
use skep_docker_json::types::container::{ContainerSummary, Port};
use skep_operations::applied;
use skep_proto::labels::{STACK_LABEL, TASK_ID_LABEL};
use skep_proto::model::compose::{ComposeService, NETWORK_LABEL, PROJECT_LABEL, SERVICE_LABEL};
use skep_proto::model::service::{PortConfig, PublishMode};
use skep_proto::model::{ContainerId, Labels, NodeId, Service};
use skep_proto::percent;

use crate::HttpEngines;
use crate::error::ApiError;
use crate::extract::Filters;
use crate::state::{App, Local};

/// Nodes that are asked at the same time.
const PARALLEL: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(10);
const COMPOSE_LABELS: &str = "com.docker.compose.";

/// Marks the requests of [`as_one_host`].
#[derive(Clone, Copy)]
pub(crate) struct OneHost;

/// Lists and events of a manager then have the containers of all applied services, on whichever node they are.
pub fn as_one_host(router: Router) -> Router {
    router.layer(Extension(OneHost))
}

/// The applied services whose containers a request is to see.
pub(crate) struct Scope {
    /// `None` for all.
    pub project: Option<String>,
    /// By its name in the file; `None` for all.
    service: Option<String>,
    filters: Filters,
}

impl Scope {
    /// `None` for a request about this node alone.
    pub fn of(socket: Option<Extension<OneHost>>, filters: &Filters) -> Option<Self> {
        let asked = filters.get("label").into_iter().find(|label| label.split('=').next() == Some(PROJECT_LABEL));
        let project = asked.as_ref().and_then(|label| Some(label.split_once('=')?.1.to_owned()));
        let service = filters
            .get("label")
            .into_iter()
            .find_map(|label| Some(label.strip_prefix(SERVICE_LABEL)?.strip_prefix('=')?.to_owned()));
        (socket.is_some() || asked.is_some()).then_some(Self { project, service, filters: filters.clone() })
    }

    /// Adds what other nodes answer to `query`, and gives all of them Compose's names and their published ports. A node that
    /// should answer and does not is an error, or `docker compose stop` would pass over its containers.
    pub async fn complete(&self, app: &App, query: &str, list: &mut Vec<ContainerSummary>) -> Result<(), ApiError> {
        let Ok(state) = app.control().map(|control| control.state()) else { return Ok(()) };
        let services = applied::services(&state, self.project.as_deref());
        let mut current = BTreeMap::new();
        let mut nodes = BTreeSet::new();
        let mut projects = BTreeSet::new();
        for (service, own) in services.iter().filter_map(|one| Some((one, ComposeService::of(&one.spec)?))) {
            projects.insert(own.project);
            if self.service.as_ref().is_some_and(|key| key != own.key) {
                continue;
            }
            if self.project.is_some()
                && let Some(node) = applied::lost_node(&state, service)
            {
                return Err(ApiError::conflict(format!(
                    "{} may still run on the node {node}, which is down: see `skep stack ps {}`, and give other containers \
                     to `docker` by name",
                    own.key, own.project
                )));
            }
            for task in applied::tasks(&state, service) {
                nodes.extend(task.node);
                current.insert(ContainerId::of_task(task.id, 0).to_string(), (own.container_name(task.slot), service));
            }
        }
        nodes.retain(|node| Some(*node) != app.node());
        // Past tasks and the containers that a stack has taken over must not be started again.
        list.retain(|one| {
            let is_applied = one.labels.get(PROJECT_LABEL).is_some_and(|project| projects.contains(&**project));
            !is_applied
                || !one.labels.contains_key(SERVICE_LABEL)
                || one.state == "running"
                || current.contains_key(&one.id)
        });
        list.extend(of_nodes(app, nodes, query).await?.into_iter().filter(|one| current.contains_key(&one.id)));
        for one in list.iter_mut() {
            let Some((name, service)) = current.get(&one.id) else { continue };
            show_as(one, name, service);
        }
        list.extend(self.with_swarm_life_cycle(app, &state, query).await?);
        list.sort_by_key(|one| std::cmp::Reverse(one.created));
        Ok(())
    }

    /// The project's containers that lack Compose's labels. They get them here, so the nodes cannot filter by them.
    async fn with_swarm_life_cycle(
        &self,
        app: &App,
        state: &View,
        query: &str,
    ) -> Result<Vec<ContainerSummary>, ApiError> {
        let Some(project) = &self.project else { return Ok(Vec::new()) };
        let (of_compose, mut labels): (BTreeSet<_>, BTreeSet<_>) =
            self.filters.get("label").into_iter().partition(|label| label.starts_with(COMPOSE_LABELS));
        let services = skep_stack::with_swarm_life_cycle(state, project);
        let mut current = BTreeMap::new();
        let mut nodes = BTreeSet::new();
        for (service, own) in
            services.iter().filter_map(|one| Some((one, ComposeService::of_any_life_cycle(&one.spec)?)))
        {
            for task in applied::tasks(state, service) {
                let added = own.labels(task.slot);
                if of_compose.iter().all(|wanted| has_label(&added, wanted)) {
                    nodes.extend(task.node);
                    current.insert(
                        ContainerId::of_task(task.id, 0).to_string(),
                        (own.container_name(task.slot), added, service),
                    );
                }
            }
        }
        labels.insert(TASK_ID_LABEL.to_owned());
        let mut filters: BTreeMap<_, _> = self.filters.pairs().collect();
        filters.insert("label", labels.into_iter().collect());
        let filters = format!("filters={}", percent::encode(&serde_json::json!(filters).to_string()));
        let others = query.split('&').filter(|part| !part.starts_with("filters="));
        let found = of_nodes(app, nodes, &others.chain([&*filters]).collect::<Vec<_>>().join("&")).await?;
        let show = |mut one: ContainerSummary| {
            let (name, added, service) = current.remove(&one.id)?;
            one.labels.extend(added);
            show_as(&mut one, &name, service);
            Some(one)
        };
        Ok(found.into_iter().filter_map(show).collect())
    }
}

/// `wanted` is `KEY` or `KEY=VALUE`.
fn has_label(labels: &Labels, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|own| own == value),
        None => labels.contains_key(wanted),
    }
}

/// For containers with Swarm's life cycle, which have no identity.
fn show_as(container: &mut ContainerSummary, name: &str, service: &Service) {
    container.names = vec![format!("/{name}")];
    for port in service.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Ingress).map(show_port) {
        let is_same = |other: &Port| (other.private_port, &other.kind) == (port.private_port, &port.kind);
        container.ports.retain(|other| !(is_same(other) && [0, port.public_port].contains(&other.public_port)));
        container.ports.push(port);
    }
}

fn is_applied(state: &View, project: &str) -> bool {
    !applied::services(state, Some(project)).is_empty() || !skep_stack::with_swarm_life_cycle(state, project).is_empty()
}

async fn of_nodes(app: &App, nodes: BTreeSet<NodeId>, query: &str) -> Result<Vec<ContainerSummary>, RemoteError> {
    let engines = &HttpEngines::new(Arc::new(Arc::clone(&app.backend.swarm)));
    let ask = |node: NodeId| async move {
        let answer = tokio::time::timeout(TIMEOUT, engines.containers(node, query)).await;
        answer.map_err(|_| RemoteError::Broken(format!("node {node} does not answer")))?
    };
    stream::iter(nodes).map(ask).buffered(PARALLEL).try_concat().await
}

fn show_port(port: &PortConfig) -> Port {
    Port {
        ip: port.address.map_or_else(|| "0.0.0.0".to_owned(), |address| address.to_string()),
        private_port: port.target,
        public_port: port.published.unwrap_or_default(),
        kind: skep_docker_json::spec::service::protocol_word(port.protocol).to_owned(),
    }
}

/// The project of a task's container, by its labels.
pub(crate) fn applied_project(labels: &Labels) -> Option<&String> {
    labels.get(TASK_ID_LABEL).and(labels.get(PROJECT_LABEL))
}

/// Refuses the containers, volumes and networks that `docker compose up` and `run` would create beside a stack.
pub(crate) async fn check_creation(app: &App, labels: &Labels) -> Result<(), ApiError> {
    // Installers set the project's label alone, to group their own containers with it.
    let is_of_compose = labels.keys().any(|key| key.starts_with(COMPOSE_LABELS) && key != PROJECT_LABEL);
    if !is_of_compose {
        return Ok(());
    }
    let Some(project) = labels.get(PROJECT_LABEL) else { return Ok(()) };
    let is_applied = match app.control() {
        Ok(control) => is_applied(&control.state(), project),
        Err(_) => app
            .engine()
            .containers(false)
            .await?
            .iter()
            .any(|one| applied_project(&one.process.labels) == Some(project)),
    };
    if is_applied {
        return Err(ApiError::forbidden(refusals::of_creation(project)));
    }
    Ok(())
}

/// Refuses `docker compose down` and `rm` on a worker: the cluster would replace the container.
pub(crate) async fn check_removal(local: &Local, container: &str, headers: &http::HeaderMap) -> Result<(), ApiError> {
    if is_compose(headers)
        && let Some(project) = applied_project(&local.engine.container(container).await?.process.labels)
    {
        let refusal = refusals::of_removal(project);
        return Err(ApiError::forbidden(format!("{refusal}, or start what was stopped with `docker compose start`")));
    }
    Ok(())
}

/// Without these labels, Compose fails at a stack's network before it gets to the advice of [`check_creation`].
pub(crate) fn label_network(app: &App, name: &str, labels: &mut Labels, headers: &http::HeaderMap) {
    if is_compose(headers)
        && let Some(stack) = labels.get(STACK_LABEL).cloned()
        && let Some(key) = name.strip_prefix(&format!("{stack}_"))
        && app.control().is_ok_and(|control| is_applied(&control.state(), &stack))
    {
        labels.extend([(PROJECT_LABEL.to_owned(), stack), (NETWORK_LABEL.to_owned(), key.to_owned())]);
    }
}

fn is_compose(headers: &http::HeaderMap) -> bool {
    headers.get(http::header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"compose/"))
}
