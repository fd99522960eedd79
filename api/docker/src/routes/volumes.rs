//! `/volumes` of this node (Engine API, Volume).

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use http::StatusCode;
use serde::Deserialize;
use skep_backend::engine::NewVolume;
use skep_control::LocalState;
use skep_docker_json::time::rfc3339;
use skep_docker_json::types::volume as json;
use skep_operations::volumes::is_anonymous;
use skep_proto::model::ContainerSpec;
use skep_proto::model::compose::PROJECT_LABEL;
use skep_proto::model::container::MountKind;
use skep_proto::model::engine::{Container, Volume};
use skep_proto::model::{Labels, Timestamp, protection};
use skep_proto::settings::{self, mistakes};

use crate::error::ApiError;
use crate::extract::{ApiVersion, Filters, Flag, Json, Query};
use crate::state::App;

/// Compose creates a volume just before its containers. An older one that is empty costs no request to a target.
const NEW_FOR: Duration = Duration::from_secs(60);

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/create", post(create))
        .route("/volumes/prune", post(prune))
        .route("/volumes/{name}", get(inspect).delete(remove))
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    filters: Filters,
}

/// `GET /volumes` (Engine API, Volume, "List volumes").
async fn list(
    State(app): State<App>,
    version: ApiVersion,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<json::VolumeList>, ApiError> {
    let filters = query.filters;
    filters.only(&["dangling", "driver", "label", "name"])?;
    let volumes = app.engine().volumes().await?;
    let dangling = filters.flag("dangling")?;
    let containers = if dangling.is_some() { app.engine().containers(true).await? } else { Vec::new() };
    let names = filters.patterns("name")?;
    let matching = volumes.iter().filter(|volume| {
        names.matches(&volume.name)
            && filters.any("driver", |driver| volume.driver == driver)
            && filters.labels("label", &volume.labels)
            && dangling.is_none_or(|wanted| is_used(volume, &containers) != wanted)
    });
    Ok(axum::Json(json::VolumeList { volumes: matching.map(|volume| show(volume, version)).collect(), warnings: None }))
}

fn is_used(volume: &Volume, containers: &[Container]) -> bool {
    containers.iter().any(|c| c.mounts.iter().any(|m| m.kind == "volume" && m.name == volume.name))
}

/// `POST /volumes/create` (Engine API, Volume, "Create a volume").
async fn create(
    State(app): State<App>,
    version: ApiVersion,
    Json(body): Json<json::VolumeCreate>,
) -> Result<(StatusCode, axum::Json<json::Volume>), ApiError> {
    crate::one_host::check_creation(&app, &body.labels).await?;
    // The answer has no field for a warning. Compose gets one with its containers, so that a file can serve both it and
    // `skep apply`.
    if !body.labels.contains_key(PROJECT_LABEL)
        && let Some(text) = why_unprotected(&app, &body.name, &body.labels, &body.driver, &body.driver_opts)
    {
        return Err(ApiError::bad_request(text));
    }
    let volume = app
        .engine()
        .create_volume(NewVolume {
            name: body.name,
            driver: body.driver,
            options: body.driver_opts,
            labels: body.labels,
        })
        .await?;
    Ok((StatusCode::CREATED, axum::Json(show(&volume, version))))
}

/// Why a volume will not get the backups or standbys that its labels ask for.
fn why_unprotected(app: &App, name: &str, labels: &Labels, driver: &str, options: &Labels) -> Option<String> {
    if let Some(mistake) = labels.keys().find_map(|key| mistakes::of_plain_volume(name, key)) {
        return Some(mistake);
    }
    let key = labels.keys().find(|key| protection::is_label(key))?;
    if name.is_empty() || !["", "local"].contains(&driver) || !options.is_empty() {
        return Some(format!("the label {key} needs a volume with a name, the driver local and no options"));
    }
    if app.backend.swarm.status().state == LocalState::Inactive {
        return Some(format!("the label {key} needs a cluster, even of one node: run `docker swarm init` first"));
    }
    let mut labels = labels.clone();
    settings::normalise(&mut labels, settings::Object::Volume);
    protection::check::read(&labels).err().map(|error| error.to_string())
}

/// Warnings for a container of Compose whose volumes ask for backups or standbys in vain.
pub(super) async fn unprotected(app: &App, spec: &ContainerSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    if spec.labels.contains_key(PROJECT_LABEL) {
        for mount in spec.mounts.iter().filter(|mount| mount.kind == MountKind::Volume) {
            // One that does not exist yet gets the labels of its mount, which have their own warnings.
            let Ok(volume) = app.engine().volume(&mount.source).await else { continue };
            warnings.extend(why_unprotected(app, &volume.name, &volume.labels, &volume.driver, &volume.options));
        }
    }
    warnings
}

/// Refuses a container that would get an empty volume in place of a stack's. Returns warnings about other copies.
pub(super) async fn check_owners(app: &App, spec: &ContainerSpec) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    let names: Vec<_> = spec.mounts.iter().filter_map(|mount| mount.local_volume()).map(str::to_owned).collect();
    let Some(owners) = app.backend.other_owners(names.clone()).await else {
        for name in names {
            if app.engine().volume(&name).await.is_err() {
                warnings
                    .push(format!("the volume {name} is new and empty; no manager says whether another node has it"));
            }
        }
        return Ok(warnings);
    };
    for (name, node) in &owners {
        let advice =
            format!("the data of the volume {name} is on node {node}: run this there, or use `skep service run`");
        if app.engine().volume(name).await.is_err() {
            return Err(ApiError::conflict(format!("{advice}; `docker volume create {name}` makes an empty one here")));
        }
        warnings.push(advice);
    }
    Ok(warnings)
}

/// Warnings for new volumes of whose names a target has backups. Only a manager can read the targets.
pub(super) async fn beside_backups(app: &App, spec: &ContainerSpec) -> Vec<String> {
    let Ok(control) = app.backend.control() else { return Vec::new() };
    if control.state().cluster().is_none_or(|cluster| cluster.backup_targets.is_empty()) {
        return Vec::new();
    }
    let now = (app.local.clock)();
    let mut names = Vec::new();
    for mount in &spec.mounts {
        let Some(name) = mount.local_volume().filter(|name| !is_anonymous(name)) else { continue };
        let found = app.engine().volume(name).await.ok();
        if let Some(volume) = found
            && !is_new(&volume, now).await
        {
            continue;
        }
        names.push(name.to_owned());
    }
    skep_stack::empty_volumes(names, &*control).await
}

async fn is_new(volume: &Volume, now: Timestamp) -> bool {
    if volume.driver != "local" || !volume.options.is_empty() || now.since(volume.created_at) > NEW_FOR {
        return false;
    }
    let Ok(mut entries) = tokio::fs::read_dir(&volume.mountpoint).await else { return false };
    matches!(entries.next_entry().await, Ok(None))
}

/// `GET /volumes/{name}` (Engine API, Volume, "Inspect a volume").
async fn inspect(
    State(app): State<App>,
    version: ApiVersion,
    Path(name): Path<String>,
) -> Result<axum::Json<json::Volume>, ApiError> {
    let volume = app.engine().volume(&name).await?;
    Ok(axum::Json(json::Volume { status: status(&volume.labels), ..show(&volume, version) }))
}

/// Labels stay as they were at the creation, but services and `skep volume set` change the protection.
fn status(labels: &Labels) -> Option<serde_json::Value> {
    let text = "the labels are from the volume's creation: `skep volume ls --cluster` shows what is in force";
    labels.keys().any(|key| protection::is_label(key)).then(|| serde_json::json!({"Protection": text}))
}

#[derive(Deserialize)]
struct RemoveQuery {
    #[serde(default)]
    force: Flag,
}

/// `DELETE /volumes/{name}` (Engine API, Volume, "Remove a volume").
async fn remove(
    State(app): State<App>,
    Path(name): Path<String>,
    Query(query): Query<RemoveQuery>,
) -> Result<StatusCode, ApiError> {
    if app.engine().volume(&name).await.is_err()
        && let Some(node) = app.backend.other_owners(vec![name.clone()]).await.and_then(|mut all| all.remove(&name))
    {
        // With `force`, a 404 would count as success.
        let text =
            format!("the volume {name} is a stack's, on node {node}: `skep stack storage rm STACK {name}` deletes it");
        return Err(ApiError::conflict(text));
    }
    app.backend.remove_volume(&name, query.force.0).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /volumes/prune` (Engine API, Volume, "Delete unused volumes"). From API 1.42 on only anonymous volumes,
/// unless the filter `all` is set.
async fn prune(
    State(app): State<App>,
    version: ApiVersion,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<json::VolumesPruned>, ApiError> {
    let filters = query.filters;
    filters.only(&["all", "label", "label!"])?;
    let prune_filter = filters.prune_filter((app.local.clock)())?;
    let all = filters.flag("all")?.unwrap_or(version < ApiVersion(1, 42));
    let containers = app.engine().containers(true).await?;
    let mut volumes = app.engine().volumes().await?;
    volumes.retain(|volume| {
        // As with Docker: a plugin's volume may be in use on another node.
        volume.driver == "local"
            && (all || is_anonymous(&volume.name))
            && prune_filter.matches(&volume.labels, volume.created_at)
            && !is_used(volume, &containers)
    });
    let (deleted, reclaimed) =
        app.backend.prune_volumes(volumes.into_iter().map(|volume| volume.name).collect()).await?;
    Ok(axum::Json(json::VolumesPruned {
        volumes_deleted: (!deleted.is_empty()).then_some(deleted),
        space_reclaimed: reclaimed,
    }))
}

/// dockerd returns labels and options as the client sent them when it created the volume: before 1.42 empty maps, later
/// none.
pub(crate) fn show(volume: &Volume, version: ApiVersion) -> json::Volume {
    let has_maps = version < ApiVersion(1, 42);
    let some = |map: &BTreeMap<String, String>| (has_maps || !map.is_empty()).then(|| map.clone());
    json::Volume {
        created_at: rfc3339(volume.created_at),
        driver: volume.driver.clone(),
        labels: some(&volume.labels),
        mountpoint: volume.mountpoint.display().to_string(),
        name: volume.name.clone(),
        options: some(&volume.options),
        scope: if volume.is_global { "global".to_owned() } else { "local".to_owned() },
        status: None,
        usage_data: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_labels_of_protection_add_a_status() {
        let has_status = |key: &str| status(&Labels::from([(key.to_owned(), "@daily".to_owned())])).is_some();
        assert_eq!(["skep.backup", "owner"].map(has_status), [true, false]);
    }
}
