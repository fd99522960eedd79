//! `/networks` (Engine API, Network). Networks of the cluster and of this node are in one list.

mod attachments;

use std::sync::Arc;

use axum::Router;
use axum::extract::Path;
use axum::routing::{get, post};
use http::StatusCode;
use serde::Deserialize;
use skep_backend::attachments::may_be_name;
use skep_control::ObjectFilter;
use skep_docker_json::spec::network::{self, NewNetwork};
use skep_docker_json::types::network as json;
use skep_proto::ControlError;
use skep_proto::model::engine::{Container, LocalNetwork};
use skep_proto::model::{Network, Timestamp};

use crate::error::ApiError;
use crate::extract::{ApiVersion, Filters, Flag, Json, PruneFilter, Query};
use crate::state::{App, Local};

/// Networks that every node has and that cannot be removed.
pub(crate) const PREDEFINED: [&str; 3] = ["bridge", "host", "none"];

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/networks", get(list))
        .route("/networks/", get(list))
        .route("/networks/create", post(create))
        .route("/networks/prune", post(prune))
        .route("/networks/{id}", get(inspect).delete(remove))
        .route("/networks/{id}/connect", post(attachments::connect))
        .route("/networks/{id}/disconnect", post(attachments::disconnect))
}

/// Routes for connecting this node's containers; managers call them on other nodes.
pub(crate) fn node_routes() -> Router<Local> {
    Router::new()
        .route("/networks/{id}/connect", post(attachments::connect_here))
        .route("/networks/{id}/disconnect", post(attachments::disconnect_here))
}

/// The cluster's networks. A node that is not a manager knows only those that it uses.
async fn cluster_networks(app: &App) -> Result<Vec<Arc<Network>>, ApiError> {
    match app.backend.swarm.control() {
        Ok(control) => Ok(control.networks(&ObjectFilter::default()).await?),
        Err(_) => Ok(app.engine().cluster_networks().await?.into_iter().map(Arc::new).collect()),
    }
}

/// The default ingress network. Absent without a cluster, and when the operator removed it or created another one.
/// `networks` are the cluster's networks.
async fn ingress(app: &App, networks: &[Arc<Network>]) -> Result<Option<json::Network>, ApiError> {
    if app.node().is_none() {
        return Ok(None);
    }
    let (removed, created) = match app.backend.swarm.control() {
        Ok(control) => {
            let cluster = control.cluster().await?;
            (cluster.ingress_removed, cluster.meta.created_at)
        }
        Err(_) => (app.engine().is_mesh_removed(), Timestamp::default()),
    };
    if removed || networks.iter().any(|network| network.spec.ingress) {
        return Ok(None);
    }
    Ok(Some(network::show_ingress(created, &app.engine().mesh_subnets())))
}

/// Shows a network of the cluster; the ingress network with the subnets of this node's mesh links.
fn show_cluster(app: &App, network: &Network, containers: &[&Container]) -> json::Network {
    let shown = network::show_cluster(network, containers);
    match shown.ingress && network.subnets.is_empty() {
        true => network::with_mesh_subnets(shown, &app.engine().mesh_subnets()),
        false => shown,
    }
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    filters: Filters,
}

/// `GET /networks` (Engine API, Network, "List networks").
async fn list(
    app: App,
    version: ApiVersion,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<Vec<json::Network>>, ApiError> {
    let filters = query.filters;
    filters.only(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    if let Some(kind) = filters.get("type").iter().find(|kind| !["custom", "builtin"].contains(&kind.as_str())) {
        return Err(ApiError::bad_request(format!("invalid filter 'type={kind}': it is custom or builtin")));
    }
    let networks = cluster_networks(&app).await?;
    let mut shown: Vec<_> = networks.iter().map(|n| show_cluster(&app, n, &[])).collect();
    shown.extend(ingress(&app, &networks).await?);
    shown.extend(app.engine().networks().await?.iter().map(|n| network::show_local(n, &[])));
    if let Some(dangling) = filters.flag("dangling")? {
        let containers = app.engine().containers(true).await?;
        shown.retain(|n| {
            let used = containers.iter().any(|c| c.networks.iter().any(|e| e.network_id == n.id));
            !is_predefined(n) && used != dangling
        });
    }
    let names = filters.patterns("name")?;
    shown.retain(|n| names.matches(&n.name) && matches(n, &filters));
    Ok(axum::Json(shown.into_iter().map(|n| for_version(n, version)).collect()))
}

fn is_predefined(network: &json::Network) -> bool {
    network.ingress || PREDEFINED.contains(&network.name.as_str())
}

fn matches(network: &json::Network, filters: &Filters) -> bool {
    let empty = std::collections::BTreeMap::new();
    filters.any("id", |id| network.id.starts_with(id))
        && filters.any("driver", |driver| network.driver == driver)
        && filters.any("scope", |scope| network.scope == scope)
        && filters.labels("label", network.labels.as_ref().unwrap_or(&empty))
        && filters.any("type", |kind| match kind {
            "custom" => !is_predefined(network),
            "builtin" => is_predefined(network),
            _ => false,
        })
}

/// Since 1.48, networks have `EnableIPv4`.
fn for_version(mut network: json::Network, version: ApiVersion) -> json::Network {
    network.enable_ipv4 = (version >= ApiVersion(1, 48)).then_some(true);
    network
}

#[derive(Deserialize)]
struct InspectQuery {
    #[serde(default)]
    scope: String,
    #[serde(default)]
    verbose: Flag,
}

/// `GET /networks/{id}` (Engine API, Network, "Inspect a network"). Managers list all nodes that use the network;
/// `verbose` adds its services and tasks.
async fn inspect(
    app: App,
    version: ApiVersion,
    Path(id): Path<String>,
    headers: http::HeaderMap,
    Query(query): Query<InspectQuery>,
) -> Result<axum::Json<json::Network>, ApiError> {
    if !["", "local", "swarm"].contains(&query.scope.as_str()) {
        return Err(ApiError::not_found(format!("network {id} not found")));
    }
    let containers = app.engine().containers(true).await?;
    let containers: Vec<&Container> = containers.iter().collect();
    let mut shown = None;
    if query.scope != "swarm" {
        shown = find_local(&app, &id).await?.map(|n| network::show_local(&n, &containers));
    }
    if shown.is_none() && query.scope != "local" {
        shown = find_cluster(&app, &id).await?.map(|n| show_cluster(&app, &n, &containers));
        // With `scope=swarm`, dockerd shows only what its managers store.
        if query.scope != "swarm"
            && let (Some(shown), Ok(control)) = (&mut shown, app.backend.swarm.control())
        {
            network::show_usage(
                shown,
                &control.network_usage(&shown.id).await?,
                query.verbose.0 || version >= ApiVersion(1, 52),
            );
        }
    }
    if shown.is_none() && query.scope != "local" && id == network::INGRESS {
        shown = ingress(&app, &cluster_networks(&app).await?).await?;
    }
    // Services may name the predefined networks, and clients look these up with `scope=swarm` first.
    if shown.is_none() && query.scope == "swarm" && PREDEFINED.contains(&id.as_str()) {
        shown = Some(network::show_predefined(&id));
    }
    let mut shown = shown.ok_or_else(|| ApiError::not_found(format!("network {id} not found")))?;
    shown.status = (version >= ApiVersion(1, 52)).then(|| network::show_status(&shown));
    if let Some(labels) = &mut shown.labels {
        crate::one_host::label_network(&app, &shown.name, labels, &headers);
    }
    if !query.verbose.0 {
        shown.services.clear();
    }
    Ok(axum::Json(for_version(shown, version)))
}

/// Finds a network of this node by name, id or unique prefix of its id.
async fn find_local(app: &App, reference: &str) -> Result<Option<LocalNetwork>, ApiError> {
    let networks = app.engine().networks().await?;
    if let Some(exact) = networks.iter().find(|n| n.name == reference || n.id == reference) {
        return Ok(Some(exact.clone()));
    }
    let prefixed: Vec<_> = networks.into_iter().filter(|n| n.id.starts_with(reference)).collect();
    let Ok([network]) = <[_; 1]>::try_from(prefixed) else { return Ok(None) };
    // An overlay named `db` wins over an id that starts with `db`.
    let is_name = may_be_name(reference) && is_cluster_name(app, reference).await?;
    Ok((!is_name).then_some(network))
}

/// Finds a network of the cluster. A node that is not a manager finds only networks that it uses.
async fn find_cluster(app: &App, reference: &str) -> Result<Option<Arc<Network>>, ApiError> {
    let Ok(control) = app.backend.swarm.control() else {
        let known = cluster_networks(app).await?;
        let is_meant = |n: &&Arc<Network>| n.spec.annotations.name == reference || n.id.to_string() == reference;
        return Ok(known.iter().find(is_meant).cloned());
    };
    match control.network(reference).await {
        Ok(network) => Ok(Some(network)),
        Err(ControlError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// `POST /networks/create` (Engine API, Network, "Create a network").
async fn create(
    app: App,
    Json(body): Json<json::NetworkCreate>,
) -> Result<(StatusCode, axum::Json<json::NetworkCreated>), ApiError> {
    let name = body.name.clone();
    if PREDEFINED.contains(&name.as_str()) || name == "default" {
        return Err(ApiError::forbidden(format!("operation is not permitted on predefined {name} network")));
    }
    crate::one_host::check_creation(&app, &body.labels).await?;
    let new = network::read(body)?;
    let taken = || ApiError::conflict(format!("network with name {name} already exists"));
    let local = app.engine().networks().await?;
    if local.iter().any(|n| n.name == name) || is_cluster_name(&app, &name).await? {
        return Err(taken());
    }
    let id = match new {
        NewNetwork::Cluster(spec) => match app.control()?.create_network(spec).await {
            Err(ControlError::NameConflict(_)) => return Err(taken()),
            result => result?.to_string(),
        },
        NewNetwork::Local(network) => app.engine().create_network(network).await?.id,
    };
    Ok((StatusCode::CREATED, axum::Json(json::NetworkCreated { id, warning: String::new() })))
}

async fn is_cluster_name(app: &App, name: &str) -> Result<bool, ApiError> {
    let Ok(control) = app.backend.swarm.control() else {
        return Ok(cluster_networks(app).await?.iter().any(|network| network.spec.annotations.name == name));
    };
    // The lookup also takes ids and their prefixes.
    match control.network(name).await {
        Ok(network) => Ok(network.spec.annotations.name == name),
        Err(ControlError::NotFound { .. } | ControlError::Ambiguous { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// `DELETE /networks/{id}` (Engine API, Network, "Remove a network").
async fn remove(app: App, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    if PREDEFINED.contains(&id.as_str()) {
        return Err(ApiError::forbidden(format!("{id} is a pre-defined network and cannot be removed")));
    }
    if let Some(network) = find_local(&app, &id).await? {
        app.engine().remove_network(&network.id).await?;
    } else if let Some(network) = find_cluster(&app, &id).await? {
        app.control()?.remove_network(&network.id.to_string()).await?;
    } else if id == network::INGRESS && ingress(&app, &cluster_networks(&app).await?).await?.is_some() {
        app.control()?.remove_network(&id).await?;
    } else {
        return Err(ApiError::not_found(format!("network {id} not found")));
    }
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /networks/prune` (Engine API, Network, "Delete unused networks"). Networks that tasks use are kept.
async fn prune(app: App, Query(query): Query<ListQuery>) -> Result<axum::Json<json::NetworksPruned>, ApiError> {
    let filters = query.filters;
    filters.only(&PruneFilter::KEYS)?;
    let prune_filter = filters.prune_filter((app.local.clock)())?;
    let containers = app.engine().containers(true).await?;
    let unused = |id: &str| !containers.iter().any(|c| c.networks.iter().any(|e| e.network_id == id));
    let mut deleted = Vec::new();
    for network in cluster_networks(&app).await? {
        let id = network.id.to_string();
        let spec = &network.spec;
        let is_selected = prune_filter.matches(&spec.annotations.labels, network.meta.created_at);
        let wanted = !spec.ingress && is_selected && unused(&id);
        if wanted && app.control()?.remove_network(&id).await.is_ok() {
            deleted.push(spec.annotations.name.clone());
        }
    }
    for network in app.engine().networks().await? {
        let wanted = !PREDEFINED.contains(&network.name.as_str())
            && prune_filter.matches(&network.labels, network.created_at)
            && unused(&network.id);
        if wanted && app.engine().remove_network(&network.id).await.is_ok() {
            deleted.push(network.name);
        }
    }
    Ok(axum::Json(json::NetworksPruned { networks_deleted: (!deleted.is_empty()).then_some(deleted) }))
}
