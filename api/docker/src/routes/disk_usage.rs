//! `/system/df` (Engine API, System).

use axum::extract::State;
use serde_json::{Map, Value, json};
use skep_backend::layers::Layers;
use skep_docker_json::disk_usage::sums;
use skep_docker_json::spec::container_view;
use skep_docker_json::types::system as json;
use skep_docker_json::types::volume::UsageData;

use super::container_list::size_of;
use crate::error::ApiError;
use crate::extract::{ApiVersion, Query};
use crate::state::App;

const KINDS: [&str; 4] = ["image", "container", "volume", "build-cache"];

/// `GET /system/df` (Engine API, System, "Get data usage information"). Since 1.52 it has a sum for each kind of
/// objects, and with `verbose` the objects are below those.
///
/// Query: `type`, `verbose`.
pub(super) async fn show(
    State(app): State<App>,
    version: ApiVersion,
    Query(query): Query<Vec<(String, String)>>,
) -> Result<axum::Json<Value>, ApiError> {
    let values = |name: &'static str| query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str());
    let asked: Vec<&str> = values("type").collect();
    if let Some(wrong) = asked.iter().find(|kind| !KINDS.contains(kind)) {
        return Err(ApiError::bad_request(format!("unknown object type: {wrong}")));
    }
    let is_wanted = |kind: &str| asked.is_empty() || asked.contains(&kind);
    let usage = measure(&app, version, is_wanted).await?;
    if version < ApiVersion(1, 52) {
        return Ok(axum::Json(json!(usage)));
    }
    let is_verbose = values("verbose").any(|value| !["", "0", "no", "false", "none"].contains(&value));
    let mut shown = if is_verbose { Map::new() } else { json!(usage).as_object().cloned().unwrap_or_default() };
    let names = ["ImageUsage", "ContainerUsage", "VolumeUsage", "BuildCacheUsage"];
    for ((kind, name), (sums, items)) in KINDS.into_iter().zip(names).zip(sums(&usage)) {
        if is_wanted(kind) {
            let mut sums = json!(sums);
            if is_verbose {
                sums["Items"] = items;
            }
            shown.insert(name.to_owned(), sums);
        }
    }
    Ok(axum::Json(shown.into()))
}

async fn measure(
    app: &App,
    version: ApiVersion,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<json::DiskUsage, ApiError> {
    let engine = app.engine();
    let mut images = engine.images().await?;
    let containers = engine.containers(true).await?;
    let mut volumes = engine.volumes().await?;
    images.retain(|_| is_wanted("image"));
    volumes.retain(|_| is_wanted("volume"));
    let now = (app.local.clock)();
    let layers = if is_wanted("image") { Layers::read(&**engine).await? } else { Layers::default() };
    let mut shown_images = Vec::with_capacity(images.len());
    for image in &images {
        let mut shown = super::images::summary(image, ApiVersion(1, 43));
        let users = containers.iter().filter(|c| c.image_id == image.id).count();
        shown.containers = i64::try_from(users).unwrap_or(i64::MAX);
        shown.shared_size = layers.shared_size(image);
        shown_images.push(shown);
    }
    let mut shown_containers = Vec::with_capacity(containers.len());
    if is_wanted("container") {
        for container in &containers {
            let size = size_of(engine, container).await;
            shown_containers.push(container_view::summary(container, now, size));
        }
    }
    let mut shown_volumes = Vec::with_capacity(volumes.len());
    for volume in &volumes {
        let users = containers.iter().filter(|c| c.mounts.iter().any(|m| m.name == volume.name)).count();
        let size = engine.volume_size(&volume.name).await.ok().and_then(|size| i64::try_from(size).ok());
        let mut shown = super::volumes::show(volume, version);
        let ref_count = i64::try_from(users).unwrap_or(i64::MAX);
        shown.usage_data = Some(UsageData { ref_count, size: size.unwrap_or(-1) });
        shown_volumes.push(shown);
    }
    let build_cache = if is_wanted("build-cache") { super::build::cache(engine).await? } else { Vec::new() };
    Ok(json::DiskUsage {
        layers_size: layers.total(),
        images: shown_images,
        containers: shown_containers,
        volumes: shown_volumes,
        builder_size: build_cache.iter().filter(|record| !record.shared).map(|record| record.size).sum(),
        build_cache: is_wanted("build-cache").then_some(build_cache),
    })
}
