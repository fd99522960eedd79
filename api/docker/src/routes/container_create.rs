//! Creating containers.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use serde::Deserialize;
use skep_backend::{Engine, EngineError};
use skep_docker_json::spec::container_config::{self, NewContainer};
use skep_docker_json::spec::{container_network, ports, sharing};
use skep_docker_json::types::container as json;
use skep_proto::model::container::MountKind;
use skep_proto::model::engine::{Container, ContainerLink, NetworkEndpoint, NetworkMode};
use skep_proto::platform::go_architecture;
use skep_proto::reference::Reference;

use crate::error::ApiError;
use crate::extract::{ApiVersion, Json, Query};
use crate::names;
use crate::state::App;

#[derive(Deserialize)]
pub(crate) struct CreateQuery {
    #[serde(default)]
    name: String,
    #[serde(default)]
    platform: String,
}

/// `POST /containers/create` (Engine API, Container, "Create a container").
pub(crate) async fn create(
    State(app): State<App>,
    version: ApiVersion,
    Query(query): Query<CreateQuery>,
    Json(mut body): Json<json::ContainerCreate>,
) -> Result<(StatusCode, axum::Json<json::ContainerCreated>), ApiError> {
    let mut warnings = for_version(&mut body, version)?;
    let cgroupns_mode = &mut body.host_config.cgroupns_mode;
    if version < ApiVersion(1, 41) && cgroupns_mode.is_empty() && app.engine().info().await?.cgroup_version == "1" {
        // These clients cannot name a mode, and expect the node's namespace whatever the daemon's default is.
        "host".clone_into(cgroupns_mode);
    }
    if !query.platform.is_empty() {
        check_platform(&app, &query.platform, &body.image).await?;
    }
    let id = (app.host.new_id)();
    let drawn = names::generate(id, 0);
    let name = if query.name.is_empty() { &drawn } else { &query.name };
    let mut new = container_config::read(id, name, body)?;
    crate::one_host::check_creation(&app, &new.config.spec.labels).await?;
    warnings.extend(skep_proto::settings::mistakes::of_plain_container(&new.config.spec));
    warnings.extend(super::volumes::unprotected(&app, &new.config.spec).await);
    warnings.extend(super::volumes::check_owners(&app, &new.config.spec).await?);
    warnings.extend(super::volumes::beside_backups(&app, &new.config.spec).await);
    if version < ApiVersion(1, 44) {
        // Before this version, mounts below a read-only one stay writable.
        let read_only =
            new.config.spec.mounts.iter_mut().filter(|mount| mount.kind == MountKind::Bind && mount.read_only);
        for options in read_only.map(|mount| mount.bind.get_or_insert_default()) {
            options.read_only_non_recursive = !options.read_only_force_recursive;
        }
    }
    match &new.config.network {
        NetworkMode::ContainerNamed(name) => match app.engine().container(name).await {
            Ok(other) => new.config.network = NetworkMode::Container(other.config.id),
            Err(EngineError::NoSuchContainer(_)) => {}
            Err(error) => return Err(error.into()),
        },
        NetworkMode::Networks(endpoints) => check_addresses(app.engine(), endpoints, version).await?,
        _ => {}
    }
    join_others(&app, &mut new).await?;
    if new.publish_all || new.only_images_command {
        let image = app.engine().image(&new.config.spec.image).await?.config;
        if new.publish_all {
            ports::publish(&image.exposed, &mut new.config.ports);
        }
        if new.only_images_command {
            new.config.spec.command = image.command;
        }
    }
    warnings.append(&mut new.warnings);
    let created = match app.engine().create(new.config.clone()).await {
        // A generated name may be taken: try a longer one.
        Err(EngineError::Conflict(_)) if query.name.is_empty() => {
            new.config.name = names::generate(id, 1);
            app.engine().create(new.config).await
        }
        result => result,
    };
    let created = created.map_err(|error| match error {
        // Clients pull the image after any 404.
        EngineError::NoSuchNetwork(_) | EngineError::NoSuchContainer(_) | EngineError::NoSuchVolume(_) => {
            ApiError::bad_request(error.to_string())
        }
        EngineError::NoSuchImage(ref image) => malformed_reference(image).unwrap_or_else(|| error.into()),
        other => other.into(),
    })?;
    warnings.extend(created.warnings);
    let answer = json::ContainerCreated { id: created.id.to_string(), warnings };
    Ok((StatusCode::CREATED, axum::Json(answer)))
}

/// The error for a name that no image can have. An id is no reference, but may name an image.
fn malformed_reference(image: &str) -> Option<ApiError> {
    let is_id = image.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_id {
        return None;
    }
    let error = image.parse::<Reference>().err()?;
    Some(ApiError::bad_request(error.to_string()))
}

/// Applies what differs between the versions of the API to a request. Returns warnings.
fn for_version(body: &mut json::ContainerCreate, version: ApiVersion) -> Result<Vec<String>, ApiError> {
    let host = &mut body.host_config;
    let endpoints = &body.networking_config.endpoints_config;
    if version < ApiVersion(1, 40) && host.ipc_mode.is_empty() {
        "shareable".clone_into(&mut host.ipc_mode);
    }
    if version < ApiVersion(1, 44) && endpoints.len() > 1 {
        let names = endpoints.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        return Err(ApiError::bad_request(format!(
            "Container cannot be created with multiple network endpoints: {names}"
        )));
    }
    if version < ApiVersion(1, 52) {
        return Ok(Vec::new());
    }
    if !body.mac_address.is_empty() {
        let text = "container-wide MAC address no longer supported; use endpoint-specific MAC address instead";
        return Err(ApiError::bad_request(text));
    }
    let empty = host.port_bindings.iter().filter(|(_, hosts)| hosts.as_ref().is_none_or(Vec::is_empty));
    let empty = empty.map(|(port, _)| port.as_str()).collect::<Vec<_>>().join(", ");
    let warning = format!(
        "Following container port(s) have an empty list of port-bindings: {empty}. Starting with API 1.53, such \
         bindings will be discarded."
    );
    Ok(if empty.is_empty() { Vec::new() } else { vec![warning] })
}

/// Checks requested addresses by the rule of the API's version.
pub(super) async fn check_addresses(
    engine: &Arc<dyn Engine>,
    endpoints: &[NetworkEndpoint],
    version: ApiVersion,
) -> Result<(), ApiError> {
    if version >= ApiVersion(1, 52) || endpoints.iter().all(|endpoint| endpoint.addresses.is_empty()) {
        return Ok(());
    }
    let networks = engine.networks().await?;
    Ok(endpoints.iter().try_for_each(|endpoint| container_network::check_subnet_is_given(endpoint, &networks))?)
}

/// Resolves the containers that the new one shares something with.
async fn join_others(app: &App, new: &mut NewContainer) -> Result<(), ApiError> {
    let sharing = &new.sharing;
    let config = &mut new.config;
    if let Some(other) = &sharing.pid_of {
        config.isolation.pid_of = Some(find(app, other).await?.config.id);
    }
    if let Some(other) = &sharing.ipc_of {
        config.isolation.ipc_of = Some(find(app, other).await?.config.id);
    }
    for from in &sharing.volumes_from {
        sharing::add_mounts(
            &mut config.spec.mounts,
            &new.named_mounts,
            &find(app, &from.container).await?,
            from.read_only,
        );
    }
    for link in &new.links {
        let target = link_target(app, &link.name).await?;
        let container = target.config.id;
        let name = target.config.name;
        config.links.push(ContainerLink { container, name, alias: link.alias.clone() });
    }
    Ok(())
}

/// The container with that name, or the one whose network it shares.
async fn link_target(app: &App, name: &str) -> Result<Container, ApiError> {
    let missing = |error| ApiError::bad_request(format!("could not get container for {name}: {error}"));
    let mut target = app.engine().container(name).await.map_err(missing)?;
    while let NetworkMode::Container(other) = target.config.network {
        target = app.engine().container(&other.to_string()).await.map_err(missing)?;
    }
    if target.config.network == NetworkMode::Host {
        return Err(ApiError::bad_request(
            "conflicting options: host type networking can't be used with links. This would result in undefined behavior",
        ));
    }
    Ok(target)
}

/// Finds another container. Clients pull the image after a 404, so a missing container is a 400.
async fn find(app: &App, name: &str) -> Result<Container, ApiError> {
    let error = match app.engine().container(name).await {
        Ok(found) => return Ok(found),
        Err(error) => error,
    };
    Err(ApiError::bad_request(match app.backend.locate_any(name).await {
        Ok(skep_operations::locate::Location::Node(node)) => {
            let node = app
                .control()?
                .state()
                .node(node)
                .map_or_else(|| node.to_string(), |node| node.description.hostname.clone());
            format!("the container {name} is on the node {node}: run this command there")
        }
        _ => error.to_string(),
    }))
}

/// An image for another platform than the requested one counts as missing, so that clients pull the right one. Whether
/// the node can run a platform is up to its kernel (binfmt_misc).
async fn check_platform(app: &App, platform: &str, image: &str) -> Result<(), ApiError> {
    let Ok(found) = app.engine().image(image).await else { return Ok(()) };
    let WantedPlatform { os, architecture } = normalized(platform);
    if os.is_none_or(|os| os == found.os) && architecture.is_none_or(|wanted| wanted == found.architecture) {
        return Ok(());
    }
    Err(ApiError::not_found(format!(
        "image with reference {image} was found but does not match the specified platform: wanted {platform}, actual: {}/{}",
        found.os, found.architecture
    )))
}

#[derive(Debug, PartialEq)]
struct WantedPlatform<'a> {
    os: Option<&'a str>,
    architecture: Option<&'a str>,
}

/// Splits `linux/x86_64`, `amd64` or `linux` into operating system and architecture, in Go's names (containerd
/// `platforms`).
fn normalized(platform: &str) -> WantedPlatform<'_> {
    match platform.split('/').collect::<Vec<_>>()[..] {
        [os @ ("linux" | "windows" | "darwin" | "freebsd")] => WantedPlatform { os: Some(os), architecture: None },
        [word] => WantedPlatform { os: None, architecture: Some(go_architecture(word)) },
        [os, word, ..] => WantedPlatform { os: Some(os), architecture: Some(go_architecture(word)) },
        [] => WantedPlatform { os: None, architecture: None },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platforms_are_written_in_many_ways() {
        let wanted = |os, architecture| WantedPlatform { os, architecture };
        assert_eq!(normalized("linux/x86_64"), wanted(Some("linux"), Some("amd64")));
        assert_eq!(normalized("linux/arm64/v8"), wanted(Some("linux"), Some("arm64")));
        assert_eq!(normalized("aarch64"), wanted(None, Some("arm64")));
        assert_eq!(normalized("linux"), wanted(Some("linux"), None));
    }
}
