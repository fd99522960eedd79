//! `/images` and `/distribution` (Engine API, Image, Distribution). `one.rs` has the routes of one image.

mod one;
pub(crate) mod transfer;

use std::collections::BTreeMap;
use std::path::PathBuf;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use futures_util::stream::StreamExt;
use http::HeaderMap;
use serde::Deserialize;
use skep_backend::EngineError;
use skep_backend::layers::Layers;
use skep_docker_json::spec::container_spec::show_healthcheck;
use skep_docker_json::spec::history;
use skep_docker_json::spec::service::protocol_word;
use skep_docker_json::time::{ZERO, parse_past_time};
use skep_docker_json::types::Empty;
use skep_docker_json::types::container::Config;
use skep_docker_json::types::image as json;
use skep_proto::glob::Glob;
use skep_proto::model::Timestamp;
use skep_proto::model::engine::{ByteProgress, Image, ImageConfig, PullProgress};
use skep_proto::platform::ImagePlatform;
use skep_proto::reference::Parts;
use skep_proto::reference::{familiar, is_builtin, with_default_tag};

use self::transfer::{parse_platform, registry_caller};
use crate::api_version::page_not_found;
use crate::error::ApiError;
use crate::extract::{ApiVersion, Filters, Flag, PruneFilter, Query, body_stream, has_label, registry_auth};
use crate::state::App;
use crate::stream;

/// The last version with `VirtualSize`, which equals `Size`.
const LAST_VIRTUAL_SIZE: ApiVersion = ApiVersion(1, 43);

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/images/json", get(list))
        .route("/images/create", post(create))
        .route("/images/load", post(load))
        .route("/images/prune", post(prune))
        .route("/images/{*rest}", any(one::route))
        .route("/distribution/{*rest}", get(distribution))
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    filters: Filters,
    #[serde(default, rename = "shared-size")]
    shared_size: Flag,
}

/// `GET /images/json` (Engine API, Image, "List images").
async fn list(
    State(app): State<App>,
    version: ApiVersion,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<Vec<json::ImageSummary>>, ApiError> {
    let filters = query.filters;
    filters.only(&["before", "dangling", "label", "label!", "reference", "since", "until"])?;
    let dangling = filters.flag("dangling")?;
    // All bounds hold, however many there are.
    let mut before = Vec::new();
    let mut since = Vec::new();
    for (bounds, key) in [(&mut before, "before"), (&mut since, "since")] {
        for reference in filters.get(key) {
            bounds.push(created_nanos(&app.engine().image(&reference).await?));
        }
    }
    for text in filters.get("until") {
        let until = parse_past_time(&text, (app.local.clock)()).map_err(ApiError::bad_request)?;
        before.push(i128::from(until.0) * 1_000_000);
    }
    let before = before.into_iter().min();
    let since = since.into_iter().max();
    let unwanted = filters.get("label!");
    // A malformed pattern matches nothing.
    let patterns: Vec<_> = filters.get("reference").iter().map(|pattern| Glob::new(pattern)).collect();
    let is_wanted = |name: &String| patterns.iter().flatten().any(|pattern| matches_reference(pattern, name));
    let layers = if query.shared_size.0 { Some(Layers::read(&**app.engine()).await?) } else { None };
    let mut images = app.engine().images().await?;
    images.sort_by_cached_key(|image| std::cmp::Reverse(created_nanos(image)));
    let matching = images.iter().filter(|image| {
        dangling.is_none_or(|wanted| image.tags.is_empty() == wanted)
            && before.is_none_or(|at| created_nanos(image) < at)
            && since.is_none_or(|at| created_nanos(image) > at)
            && filters.labels("label", &image.config.labels)
            && !unwanted.iter().any(|label| has_label(&image.config.labels, label))
            && (patterns.is_empty() || image.tags.iter().chain(&image.digests).any(is_wanted))
    });
    let containers = if version >= ApiVersion(1, 51) { Some(app.engine().containers(true).await?) } else { None };
    let shown = matching.map(|image| {
        let mut line = summary(image, version);
        if let Some(containers) = &containers {
            line.containers = containers.iter().filter(|container| container.image_id == image.id).map(|_| 1).sum();
        }
        line.shared_size = layers.as_ref().map_or(-1, |layers| layers.shared_size(image));
        // Show only the names that match the filter.
        for names in [&mut line.repo_tags, &mut line.repo_digests] {
            names.retain(|name| patterns.is_empty() || is_wanted(name));
        }
        line
    });
    Ok(axum::Json(shown.collect()))
}

/// Matches a pattern against `name:tag` or `name@digest`, or against the name alone.
fn matches_reference(pattern: &Glob, tag: &str) -> bool {
    [tag, Parts::of(tag).name].iter().any(|text| pattern.is_match(text.as_bytes()))
}

/// Seconds since the Unix epoch; 0 when unknown.
fn created_seconds(image: &Image) -> i64 {
    image.created.parse::<jiff::Timestamp>().map_or(0, jiff::Timestamp::as_second)
}

/// Nanoseconds since the Unix epoch; 0 when unknown.
fn created_nanos(image: &Image) -> i128 {
    image.created.parse::<jiff::Timestamp>().map_or(0, jiff::Timestamp::as_nanosecond)
}

fn created_at(image: &Image) -> Timestamp {
    Timestamp(u64::try_from(created_nanos(image) / 1_000_000).unwrap_or(0))
}

pub(crate) fn summary(image: &Image, version: ApiVersion) -> json::ImageSummary {
    let names = |list: &[String], none: &str| match list {
        [] if version < ApiVersion(1, 43) => vec![none.to_owned()],
        names => names.to_vec(),
    };
    json::ImageSummary {
        containers: -1,
        created: created_seconds(image),
        id: image.id.clone(),
        labels: (!image.config.labels.is_empty()).then(|| image.config.labels.clone()),
        parent_id: image.ancestors.first().cloned().unwrap_or_default(),
        repo_digests: names(&image.digests, "<none>@<none>"),
        repo_tags: names(&image.tags, "<none>:<none>"),
        shared_size: -1,
        size: image.size,
        virtual_size: (version <= LAST_VIRTUAL_SIZE).then_some(image.size),
    }
}

pub(crate) fn inspect(
    image: &Image,
    document: history::Document,
    folders: &[PathBuf],
    version: ApiVersion,
) -> json::ImageInspect {
    let comment = document.comment();
    let mut config =
        Config { shell: document.config.shell, on_build: document.config.on_build, ..show_config(&image.config) };
    if document.config.cmd.as_array().is_some_and(Vec::is_empty) {
        config.cmd = Some(Vec::new());
    }
    json::ImageInspect {
        id: image.id.clone(),
        repo_tags: image.tags.clone(),
        repo_digests: image.digests.clone(),
        parent: image.ancestors.first().cloned().unwrap_or_default(),
        comment,
        created: if image.created.is_empty() { ZERO.into() } else { image.created.clone() },
        docker_version: String::new(),
        author: image.author.clone(),
        config,
        architecture: image.architecture.clone(),
        variant: document.variant,
        os: image.os.clone(),
        size: image.size,
        virtual_size: (version <= LAST_VIRTUAL_SIZE).then_some(image.size),
        graph_driver: json::GraphDriver { data: graph_data(folders), name: "overlay2".to_owned() },
        root_fs: json::RootFs { kind: "layers".to_owned(), layers: image.layers.clone() },
        metadata: json::ImageMetadata { last_tag_time: ZERO.to_owned() },
    }
}

/// The directories of the layers: the highest one, and those below it, highest first. An image has no merged directory.
fn graph_data(folders: &[PathBuf]) -> Option<BTreeMap<String, String>> {
    let (top, below) = folders.split_last()?;
    let mut data = BTreeMap::from([("UpperDir".to_owned(), top.display().to_string())]);
    if !below.is_empty() {
        let below: Vec<String> = below.iter().rev().map(|folder| folder.display().to_string()).collect();
        data.insert("LowerDir".to_owned(), below.join(":"));
    }
    Some(data)
}

fn show_config(config: &ImageConfig) -> Config {
    let some = |list: &[String]| (!list.is_empty()).then(|| list.to_vec());
    Config {
        user: config.user.clone(),
        exposed_ports: config.exposed.iter().map(|(p, n)| (format!("{n}/{}", protocol_word(*p)), Empty {})).collect(),
        env: some(&config.env),
        cmd: some(&config.command),
        healthcheck: config.healthcheck.as_ref().map(show_healthcheck),
        volumes: (!config.volumes.is_empty())
            .then(|| config.volumes.iter().map(|path| (path.clone(), Empty {})).collect()),
        working_dir: config.dir.clone(),
        entrypoint: some(&config.entrypoint),
        labels: (!config.labels.is_empty()).then(|| config.labels.clone()),
        stop_signal: config.stop_signal.clone(),
        shell: some(&config.shell),
        ..Default::default()
    }
}

/// The query of `POST /images/create`; `changes` may occur several times.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct CreateQuery {
    pub(crate) from_image: String,
    pub(crate) from_src: String,
    pub(crate) repo: String,
    pub(crate) tag: String,
    pub(crate) message: String,
    pub(crate) platform: String,
    pub(crate) changes: Vec<String>,
}

impl From<Vec<(String, String)>> for CreateQuery {
    fn from(pairs: Vec<(String, String)>) -> Self {
        let mut query = Self::default();
        for (key, value) in pairs {
            match key.as_str() {
                "fromImage" => query.from_image = value,
                "fromSrc" => query.from_src = value,
                "repo" => query.repo = value,
                "tag" => query.tag = value,
                "message" => query.message = value,
                "platform" => query.platform = value,
                "changes" => query.changes.push(value),
                _ => {}
            }
        }
        query
    }
}

/// `POST /images/create` (Engine API, Image, "Create an image"). Pulls the image `fromImage`, or imports the root file
/// system `fromSrc`.
///
/// Query: `fromImage`, `fromSrc`, `repo`, `tag`, `message`, `platform`, `changes`.
async fn create(
    State(app): State<App>,
    Query(pairs): Query<Vec<(String, String)>>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = CreateQuery::from(pairs);
    if query.from_image.is_empty() {
        return transfer::import(&app, query, request).await;
    }
    let platform = (!query.platform.is_empty()).then_some(query.platform);
    let auth = registry_caller(request.headers());
    let reference = full_reference(&query.from_image, &query.tag, false);
    if is_tagged(&reference) {
        let progress = app.engine().pull(&reference, platform, auth).await?;
        return Ok(stream::ndjson(progress.map(show_progress).boxed()));
    }
    // `docker pull -a`. For a plain pull without a tag, the client adds `latest` itself.
    let engine = app.engine().clone();
    let tags = app.engine().tags(&reference, auth.clone()).await?;
    let pulls = futures_util::stream::iter(tags).then(move |tag| {
        let engine = engine.clone();
        let platform = platform.clone();
        let auth = auth.clone();
        let reference = full_reference(&reference, &tag, false);
        async move {
            let begun = engine.pull(&reference, platform, auth).await;
            begun.unwrap_or_else(|error| futures_util::stream::iter([Err(error)]).boxed())
        }
    });
    Ok(stream::ndjson(pulls.flatten().map(show_progress).boxed()))
}

fn is_tagged(name: &str) -> bool {
    Parts::of(name).name != name
}

/// Joins a name and a tag or digest to a reference.
pub(crate) fn full_reference(name: &str, tag: &str, latest: bool) -> String {
    match tag {
        "" if is_tagged(name) || !latest => name.to_owned(),
        "" => format!("{name}:latest"),
        digest if digest.contains(':') => format!("{name}@{digest}"),
        tag => format!("{name}:{tag}"),
    }
}

pub(crate) fn show_progress(progress: Result<PullProgress, EngineError>) -> json::Progress {
    match progress {
        Ok(PullProgress { id, status, bytes }) => json::Progress {
            progress_detail: match bytes {
                Some(ByteProgress { done, total }) => Some(json::ProgressDetail { current: done, total }),
                // Progress of a layer has a detail even when it is empty; that of the whole image has none.
                None if !id.is_empty() && !status.starts_with("Pulling from") => {
                    Some(json::ProgressDetail { current: 0, total: 0 })
                }
                None => None,
            },
            id,
            status,
            ..Default::default()
        },
        Err(error) => show_failure(error),
    }
}

/// The last line of a stream that failed.
fn show_failure(error: EngineError) -> json::Progress {
    let message = ApiError::from(error).message().to_owned();
    json::Progress {
        error_detail: Some(json::ErrorDetail { code: None, message: message.clone() }),
        error: message,
        ..Default::default()
    }
}

/// `POST /images/load` (Engine API, Image, "Import images"). `platform` may be given once.
///
/// Query: `platform`.
async fn load(
    State(app): State<App>,
    Query(pairs): Query<Vec<(String, String)>>,
    request: Request,
) -> Result<Response, ApiError> {
    let platform = parse_platform(transfer::only_platform(&pairs)?)?;
    let show_loaded = |name: String| {
        let line = if name.starts_with("Loaded image") { name } else { format!("Loaded image: {name}") };
        json::Progress { stream: format!("{line}\n"), ..Default::default() }
    };
    // dockerd has answered 200 before it reads the archive, so clients expect a failure in the stream.
    let lines = match app.engine().load(body_stream(request.into_body()), platform).await {
        Ok(names) => names.into_iter().map(show_loaded).collect(),
        Err(error) => vec![show_failure(error)],
    };
    Ok(stream::ndjson(futures_util::stream::iter(lines).boxed()))
}

/// `POST /images/prune` (Engine API, Image, "Delete unused images").
async fn prune(
    State(app): State<App>,
    Query(query): Query<ListQuery>,
) -> Result<axum::Json<json::ImagesPruned>, ApiError> {
    let filters = query.filters;
    filters.only(&[&["dangling"], &PruneFilter::KEYS[..]].concat())?;
    let prune_filter = filters.prune_filter((app.local.clock)())?;
    let dangling_only = filters.flag("dangling")?.unwrap_or(true);
    let containers = app.engine().containers(true).await?;
    let before = Layers::read(&**app.engine()).await?;
    let mut deleted = Vec::new();
    // Listed first: an image that arrives after the managers were asked may be needed.
    let images = app.engine().images().await?;
    let needed = app.engine().needed_images().await;
    for image in images.into_iter().filter(|image| !needed.contains(&image.id)) {
        let is_candidate = !dangling_only || image.tags.is_empty();
        let wanted = is_candidate && prune_filter.matches(&image.config.labels, created_at(&image));
        if !wanted
            || image.tags.iter().any(|tag| is_builtin(tag))
            || containers.iter().any(|c| c.image_id == image.id && c.config.task.is_some())
        {
            continue;
        }
        // Of an image that a container has, the name that it uses stays, or else the last name, as with Docker.
        let users = containers.iter().filter(|c| c.image_id == image.id);
        let used: Vec<_> = users.map(|c| with_default_tag(familiar(&c.config.spec.image))).collect();
        let mut names = [&image.tags[..], &image.digests].concat();
        if names.is_empty() {
            names.push(image.id.clone());
        } else if names.iter().any(|name| used.contains(name)) {
            let repository = |name: &str| name.parse::<skep_proto::reference::Reference>().ok().map(|name| name.name());
            // A repository's last tag would take the digest with it.
            let is_in_the_way = |tag: &String| used.iter().any(|u| u.contains('@') && repository(u) == repository(tag));
            names.retain(|name| image.tags.contains(name) && !used.contains(name) && !is_in_the_way(name));
        }
        for name in names {
            // The engine refuses to remove an image that is in use. A repository's last tag takes its digests
            // with it.
            let Ok(removed) = app.engine().remove_image(&name, false).await else { continue };
            deleted.extend(removed.untagged.into_iter().map(json::ImageDeleted::Untagged));
            deleted.extend(removed.deleted.into_iter().map(json::ImageDeleted::Deleted));
        }
    }
    Ok(axum::Json(json::ImagesPruned {
        images_deleted: (!deleted.is_empty()).then_some(deleted),
        space_reclaimed: before.freed(&Layers::read(&**app.engine()).await?),
    }))
}

/// `GET /distribution/{name}/json` (Engine API, Distribution, "Get image information from the registry"). 404 for the
/// built-in images `skep/…`, which have no digest.
async fn distribution(
    State(app): State<App>,
    Path(rest): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Some(name) = rest.strip_suffix("/json") else { return Ok(page_not_found().await) };
    if is_builtin(name) {
        return Err(ApiError::not_found(format!("{name} is built in: it is in no registry and has no digest")));
    }
    let found = app.backend.distribution_for_client(name, registry_auth(&headers)).await?;
    Ok(axum::Json(json::Distribution {
        descriptor: json::Descriptor { media_type: found.media_type, digest: found.digest, size: found.size },
        platforms: found
            .platforms
            .into_iter()
            .map(|ImagePlatform { architecture, os, variant }| json::OciPlatform { architecture, os, variant })
            .collect(),
    })
    .into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_joined_with_a_colon_and_a_digest_with_an_at_sign() {
        assert_eq!(full_reference("localhost:5000/a", "", true), "localhost:5000/a:latest");
        assert_eq!(full_reference("a", "1", true), "a:1");
        assert_eq!(full_reference("a", "sha256:00", true), "a@sha256:00");
        assert_eq!(full_reference("a:1", "", true), "a:1");
    }

    #[test]
    fn the_graph_driver_names_the_highest_layer_and_those_below_it() {
        let data = |folders: &[&str]| {
            let data = graph_data(&folders.iter().map(PathBuf::from).collect::<Vec<_>>()).unwrap_or_default();
            data.into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(data(&["/1", "/2", "/3"]), ["LowerDir=/2:/1", "UpperDir=/3"]);
        assert_eq!(data(&["/1"]), ["UpperDir=/1"]);
        assert!(data(&[]).is_empty());
    }

    #[test]
    fn references_match_names_tags_and_patterns() {
        let matches_reference = |pattern, name| matches_reference(&Glob::new(pattern).unwrap(), name);
        for pattern in ["bb", "bb:1", "b*", "bb:?", "*", "[a-c]b"] {
            assert!(matches_reference(pattern, "bb:1"), "{pattern}");
        }
        assert!(matches_reference("bb", "bb@sha256:00") && !matches_reference("b", "bb@sha256:00"));
        assert!(!matches_reference("b", "bb:1") && !matches_reference("*", "a/b:1"));
    }
}
