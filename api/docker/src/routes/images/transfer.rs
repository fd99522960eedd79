//! Images that leave the node or come to it: `docker save`, `push`, `search` and `import` (Engine API, Image).

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::get;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use futures_util::stream::{self as streams, StreamExt};
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue};
use serde::Deserialize;
use skep_backend::EngineError;
use skep_backend::image_transfer::{Archive, RemoteArchive};
use skep_docker_json::types::image as json;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::{ByteProgress, Image, PullProgress};
use skep_proto::model::image_transfer::{FoundRepository, PushProgress};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{CreateQuery, full_reference, show_progress};
use crate::error::ApiError;
use crate::extract::{Filters, Query, body_stream, registry_auth};
use crate::state::App;
use crate::stream;

/// Results of a search without a limit, and the most that Docker Hub returns (moby `registry/search.go`).
const DEFAULT_RESULTS: i64 = 25;
const MAX_RESULTS: i64 = 100;
/// Progress messages of an import that wait for a slow client; further ones are skipped.
const QUEUE: usize = 4;

pub(crate) fn routes() -> Router<App> {
    Router::new().route("/images/get", get(save_several)).route("/images/search", get(search))
}

/// `GET /images/get` (Engine API, Image, "Export several images"). `names` is given once for each image.
///
/// Query: `names`, `platform`.
async fn save_several(
    State(app): State<App>,
    Query(pairs): Query<Vec<(String, String)>>,
) -> Result<Response, ApiError> {
    let names: Vec<String> = pairs.iter().filter(|(key, _)| key == "names").map(|(_, name)| name.clone()).collect();
    save(&app, &names, only_platform(&pairs)?).await
}

/// The argument `platform`, or nothing. Several are refused as by Docker's classic image store.
pub(crate) fn only_platform(pairs: &[(String, String)]) -> Result<&str, ApiError> {
    let mut platforms = pairs.iter().filter(|(key, _)| key == "platform").map(|(_, value)| value.as_str());
    match (platforms.next(), platforms.next()) {
        (platform, None) => Ok(platform.unwrap_or_default()),
        (_, Some(_)) => Err(ApiError::not_supported("saving or loading images of several platforms")),
    }
}

/// Also `GET /images/{name}/get` (Engine API, Image, "Export an image").
pub(crate) async fn save(app: &App, names: &[String], platform: &str) -> Result<Response, ApiError> {
    let archive = app.engine().save(names, parse_platform(platform)?).await?;
    let mut response = Response::new(Body::from_stream(archive));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
    Ok(response)
}

/// Converts the JSON of a platform (OCI image-spec, image index) to `OS/ARCH[/VARIANT]`.
pub(crate) fn parse_platform(text: &str) -> Result<Option<String>, ApiError> {
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Platform {
        os: String,
        architecture: String,
        variant: String,
    }
    if text.is_empty() {
        return Ok(None);
    }
    let platform: Platform =
        serde_json::from_str(text).map_err(|e| ApiError::bad_request(format!("failed to parse platform: {e}")))?;
    let Platform { os, architecture, variant } = platform;
    if os.is_empty() || architecture.is_empty() {
        return Err(ApiError::bad_request("both OS and Architecture must be provided"));
    }
    Ok(Some(if variant.is_empty() { format!("{os}/{architecture}") } else { format!("{os}/{architecture}/{variant}") }))
}

/// Refuses to show an image of another platform than the client asked for.
pub(crate) fn check_platform(image: &Image, name: &str, wanted: &str) -> Result<(), ApiError> {
    let has = format!("{}/{}", image.os, image.architecture);
    match parse_platform(wanted)? {
        Some(wanted) if wanted != has && !wanted.starts_with(&format!("{has}/")) => Err(ApiError::not_found(format!(
            "image with reference {name} was found but its platform ({has}) does not match the specified platform ({wanted})"
        ))),
        _ => Ok(()),
    }
}

/// `POST /images/{name}/push` (Engine API, Image, "Push an image"). Without a tag all tags are pushed.
///
/// Query: `tag`, `platform`.
pub(crate) async fn push(
    app: &App,
    name: &str,
    tag: &str,
    platform: &str,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let reference = full_reference(name, tag, false);
    let steps = app.engine().push(&reference, parse_platform(platform)?, registry_caller(headers)).await?;
    Ok(stream::ndjson(steps.map(show_push).boxed()))
}

pub(crate) fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// What a registry receives of the client: its credentials, and its user agent.
pub(crate) fn registry_caller(headers: &HeaderMap) -> Option<RegistryAuth> {
    with_user_agent(registry_auth(headers), user_agent(headers))
}

/// Adds the user agent to the JSON of credentials, with which it reaches the node that asks the registry.
pub(crate) fn with_user_agent(auth: Option<RegistryAuth>, agent: &str) -> Option<RegistryAuth> {
    let read = |RegistryAuth(text): &RegistryAuth| {
        serde_json::from_slice(&BASE64_URL_SAFE.decode(text).or_else(|_| BASE64_STANDARD.decode(text)).ok()?).ok()
    };
    let fields: Option<serde_json::Map<_, _>> = auth.as_ref().map_or_else(|| Some(Default::default()), read);
    if agent.is_empty() {
        return auth;
    }
    let Some(mut fields) = fields else { return auth };
    fields.insert("useragent".into(), agent.into());
    Some(RegistryAuth(BASE64_URL_SAFE.encode(serde_json::Value::Object(fields).to_string())))
}

fn show_push(step: Result<PushProgress, EngineError>) -> json::Progress {
    match step {
        Ok(PushProgress::Step(step)) => show_progress(Ok(step)),
        Ok(PushProgress::Pushed(pushed)) => json::Progress {
            progress_detail: Some(json::ProgressDetail { current: 0, total: 0 }),
            aux: Some(json::Aux::Pushed(json::Pushed { tag: pushed.tag, digest: pushed.digest, size: pushed.size })),
            ..Default::default()
        },
        Err(error) => show_progress(Err(error)),
    }
}

#[derive(Deserialize)]
struct SearchQuery {
    #[serde(default)]
    term: String,
    #[serde(default)]
    limit: String,
    #[serde(default)]
    filters: Filters,
}

/// `GET /images/search` (Engine API, Image, "Search images").
async fn search(
    State(app): State<App>,
    Query(query): Query<SearchQuery>,
    headers: HeaderMap,
) -> Result<axum::Json<Vec<json::SearchResult>>, ApiError> {
    let limit = match query.limit.as_str() {
        "" => 0,
        text => text.parse().map_err(|_| ApiError::bad_request(format!("invalid limit specified: {text:?}")))?,
    };
    let limit = if limit == 0 { DEFAULT_RESULTS } else { limit };
    if !(1..=MAX_RESULTS).contains(&limit) {
        return Err(ApiError::bad_request(format!("Limit {limit} is outside the range of [1, {MAX_RESULTS}]")));
    }
    if query.term.trim().is_empty() {
        return Err(ApiError::bad_request("the search has no term"));
    }
    let wanted = search_filter(&query.filters)?;
    let limit = usize::try_from(limit).unwrap_or_default();
    let found = app.engine().search(query.term.trim(), limit, registry_caller(&headers)).await?;
    let shown = found.into_iter().filter(wanted).map(|repository| json::SearchResult {
        star_count: repository.stars,
        is_official: repository.is_official,
        name: repository.name,
        is_automated: repository.is_automated,
        description: repository.description,
    });
    Ok(axum::Json(shown.collect()))
}

fn search_filter(filters: &Filters) -> Result<impl Fn(&FoundRepository) -> bool + use<>, ApiError> {
    filters.only(&["is-automated", "is-official", "stars"])?;
    let automated = filters.flag("is-automated")?;
    let official = filters.flag("is-official")?;
    let mut stars = 0;
    for text in filters.get("stars") {
        let least: u64 = text.parse().map_err(|_| ApiError::bad_request(format!("invalid filter 'stars=[{text}]'")))?;
        stars = stars.max(least);
    }
    Ok(move |found: &FoundRepository| {
        found.stars >= stars
            && automated.is_none_or(|wanted| found.is_automated == wanted)
            && official.is_none_or(|wanted| found.is_official == wanted)
    })
}

/// `POST /images/create` with `fromSrc`: imports the request's body, or an archive that a server sends.
pub(crate) async fn import(app: &App, query: CreateQuery, request: Request) -> Result<Response, ApiError> {
    match query.from_src.as_str() {
        "" => Err(ApiError::bad_request("neither fromImage nor fromSrc was given")),
        "-" => {
            let status = import_archive(app, query, body_stream(request.into_body())).await?;
            Ok(stream::deferred(async move { json::Progress { status, ..Default::default() } }))
        }
        url => {
            let archive = app.engine().download(url).await?;
            Ok(import_download(app.clone(), query, archive))
        }
    }
}

async fn import_archive(app: &App, query: CreateQuery, archive: Archive) -> Result<String, EngineError> {
    let reference = (!query.repo.is_empty()).then(|| full_reference(&query.repo, &query.tag, true));
    let platform = (!query.platform.is_empty()).then_some(query.platform);
    app.engine().import(archive, reference, query.changes, query.message, platform).await
}

/// Sends progress while the archive arrives, then the image's id.
fn import_download(app: App, mut query: CreateQuery, archive: RemoteArchive) -> Response {
    let RemoteArchive { url, size, content } = archive;
    if query.message.is_empty() {
        query.message = format!("Imported from {url}");
    }
    let (lines, shown) = mpsc::channel(QUEUE);
    let progress = lines.clone();
    let mut read = 0;
    let content = content.inspect(move |chunk| {
        read += chunk.as_ref().map_or(0, |bytes| bytes.len() as u64);
        let bytes = Some(ByteProgress { done: read, total: size.unwrap_or(read) });
        // Full when the client is slow.
        let _ =
            progress.try_send(show_progress(Ok(PullProgress { id: String::new(), status: "Importing".into(), bytes })));
    });
    let content = content.boxed();
    let work = async move {
        let last = match import_archive(&app, query, content).await {
            Ok(status) => json::Progress { status, ..Default::default() },
            Err(error) => show_progress(Err(error)),
        };
        // In the channel too, so that it comes after all progress. Fails if the client disconnected.
        let _ = lines.send(last).await;
    };
    let begin = json::Progress { status: format!("Downloading from {url}"), ..Default::default() };
    let work = streams::once(work).filter_map(|()| std::future::ready(None));
    let lines = streams::select(ReceiverStream::new(shown), work);
    stream::ndjson(streams::once(async { begin }).chain(lines).boxed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_platform_is_json_with_system_and_architecture() {
        let parse = |text: &str| parse_platform(text).map_err(|e| e.message().to_owned());
        assert_eq!(parse(""), Ok(None));
        assert_eq!(parse(r#"{"os":"linux","architecture":"arm64"}"#), Ok(Some("linux/arm64".into())));
        assert_eq!(parse(r#"{"os":"linux","architecture":"arm","variant":"v7"}"#), Ok(Some("linux/arm/v7".into())));
        assert_eq!(parse(r#"{"os":"linux"}"#), Err("both OS and Architecture must be provided".into()));
        assert!(parse("linux/arm64").unwrap_err().starts_with("failed to parse platform"));
    }

    #[test]
    fn results_of_a_search_are_filtered() {
        let found = FoundRepository { stars: 5, is_official: true, ..FoundRepository::default() };
        let passes = |filters: &str| search_filter(&Filters::parse(filters).unwrap()).map(|wanted| wanted(&found));
        assert_eq!(passes(r#"{"stars":["3"],"is-official":["true"]}"#), Ok(true));
        assert_eq!(passes(r#"{"stars":["3","6"]}"#), Ok(false));
        assert_eq!(passes(r#"{"is-automated":["true"]}"#), Ok(false));
        for wrong in [r#"{"stars":["many"]}"#, r#"{"is-official":["perhaps"]}"#, r#"{"colour":["red"]}"#] {
            assert!(passes(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_user_agent_travels_with_the_credentials() {
        let auth = |json: &str| Some(RegistryAuth(BASE64_URL_SAFE.encode(json)));
        assert_eq!(with_user_agent(auth(r#"{"auth":"x"}"#), "cli/1"), auth(r#"{"auth":"x","useragent":"cli/1"}"#));
        assert_eq!(
            (with_user_agent(None, "cli/1"), with_user_agent(None, "")),
            (auth(r#"{"useragent":"cli/1"}"#), None)
        );
    }
}
