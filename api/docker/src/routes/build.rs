//! `/build`: the classic builder's API over the node's builder (Engine API, Image, "Build an image").

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Router};
use futures_util::future::BoxFuture;
use futures_util::stream::{self as streams, BoxStream, StreamExt};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use skep_backend::Engine;
use skep_backend::build::{
    BuildClient, BuildError, BuildErrorKind, BuildEvents, BuildRequest, Builder, CacheRecord, Context, PruneCache,
    StoredImage,
};
use skep_buildkit::BuildKit;
use skep_docker_json::time::rfc3339;
use skep_docker_json::types::image::STACK_HEADER;
use skep_docker_json::types::system as json;
use skep_proto::model::stack::rights::Right;
use skep_stack::StackLimit;
use tokio_util::sync::CancellationToken;

use super::build_context;
use super::build_output::{ClassicClient, Line, lines};
use super::build_query::{BuildQuery, credentials};
use super::build_session::{self, Uploads};
use super::images::transfer::user_agent;
use crate::error::ApiError;
use crate::extract::{Filters, Flag, Query, body_stream};
use crate::state::Local;
use crate::stream;

/// Builds in progress that have an id of their client.
#[derive(Default)]
pub(super) struct Running {
    cancelled: Mutex<HashMap<String, CancellationToken>>,
    pub(super) uploads: Uploads,
}

/// `buildkit` has the sessions of this node's clients.
pub(crate) fn routes(buildkit: Option<BuildKit>) -> Router<Local> {
    Router::new()
        .route("/build", post(build))
        .route("/build/cancel", post(cancel))
        .route("/build/prune", post(prune))
        .layer(Extension(Arc::new(Running::default())))
        .layer(Extension(buildkit))
}

fn builder(engine: &Arc<dyn Engine>) -> Result<Arc<dyn Builder>, ApiError> {
    engine.builder().ok_or_else(|| ApiError::not_supported("building images"))
}

/// `POST /build` (Engine API, Image, "Build an image"). The body is the context, a tar archive. An error before the
/// first step has a status of its own; a step that fails is reported in the last line of the answer.
///
/// Query: `dockerfile`, `t`, `target`, `platform`, `q`, `nocache`, `pull`, `buildargs`, `labels`, `cachefrom`,
/// `remote`, `buildid`, `version`, `session`, `outputs`, `rm`, `forcerm`, `networkmode`, `extrahosts`,
/// `cgroupparent`, `cpusetcpus`, `cpusetmems`, `cpushares`, `cpuperiod`, `cpuquota`, `memory`, `memswap`,
/// `shmsize`, `ulimits`.
async fn build(
    State(local): State<Local>,
    Extension(running): Extension<Arc<Running>>,
    Extension(buildkit): Extension<Option<BuildKit>>,
    Query(pairs): Query<Vec<(String, String)>>,
    headers: HeaderMap,
    request: Request,
) -> Result<Response, ApiError> {
    // Before anything can fail, since its end closes the session.
    let session = pairs.iter().find(|(key, value)| key == "session" && !value.is_empty()).zip(buildkit);
    let session = session.map(|((_, id), buildkit)| buildkit.session_build(id));
    let mut query = BuildQuery::read(pairs)?;
    if let Some(limit) = request.extensions().get::<StackLimit>() {
        if !limit.allows(&Right::host_network()) {
            query.steps.entitlements.clear();
        }
        query.steps.forbids_downloads = !limit.allows(&Right::downloads());
    }
    let has_facts = headers.contains_key(STACK_HEADER);
    let builder = builder(&local.engine)?;
    if let Some(session) = session {
        return Ok(build_session::build(session, running, query));
    }
    if !query.session.is_empty() {
        return Err(ApiError::not_supported("a session with the builder of another node"));
    }
    if let Some(id) = build_session::upload_of(&query) {
        let files = builder.receive_context(body_stream(request.into_body())).await?;
        running.uploads.give(id, files).await?;
        return Ok(StatusCode::OK.into_response());
    }
    let context = match query.remote.as_str() {
        "" => Context::Client(build_context::receive(&*builder, request).await?),
        url => Context::Url(url.to_owned()),
    };
    let (lines, mut sent) = lines();
    let credentials = credentials(&headers);
    let agent = user_agent(&headers).to_owned();
    let client = ClassicClient { lines, credentials, agent, is_classic: query.is_classic, partial: Mutex::default() };
    let is_quiet = query.quiet;
    let names = query.names.clone();
    let id = query.build_id.clone();
    let request = build_request(query, context, Arc::new(client));
    let mut work: Work = Box::pin(async move {
        let built = async {
            // Progress goes to the client directly, not through events.
            let events = BuildEvents::new(drop);
            let built = builder.build(request, events).await?;
            builder.store_image(&built, &names, &Default::default()).await
        };
        running.until_cancelled(&id, built).await
    });
    let first = tokio::select! {
        biased;
        Some(line) = sent.next() => line,
        result = &mut work => match result {
            Err(error) if has_facts && error.is_unavailable => {
                return Ok(stream::ndjson(streams::iter([Line::failure(&error).with_fact()]).boxed()));
            }
            Err(error) => return Err(error.into()),
            Ok(image) => return Ok(stream::ndjson(streams::iter(Line::success(&image)).boxed())),
        },
    };
    let lines = streams::once(async { first }).chain(sent).boxed();
    let lines = if is_quiet { quiet(lines, work) } else { with_end(lines, work, Line::success) };
    Ok(stream::ndjson(if has_facts { lines.map(Line::with_fact).boxed() } else { lines }))
}

type Work = BoxFuture<'static, Result<StoredImage, BuildError>>;

/// The lines of a build, which end with it, and then those of its result.
pub(super) fn with_end(
    lines: BoxStream<'static, Line>,
    work: Work,
    success: fn(&StoredImage) -> Vec<Line>,
) -> BoxStream<'static, Line> {
    let (result, last) = tokio::sync::oneshot::channel();
    let work = streams::once(async move {
        // Fails if the client has left.
        let _ = result.send(work.await);
    });
    let steps = streams::select(lines.map(Some), work.map(|()| None)).filter_map(std::future::ready);
    let end = streams::once(async move {
        streams::iter(match last.await {
            Ok(Ok(image)) => success(&image),
            Ok(Err(error)) => vec![Line::failure(&error)],
            Err(_) => Vec::new(),
        })
    });
    steps.chain(end.flatten()).boxed()
}

/// Only the id; after a failure all lines that were kept back.
pub(super) fn quiet(lines: BoxStream<'static, Line>, work: Work) -> BoxStream<'static, Line> {
    let all = async move {
        let (result, lines) = tokio::join!(work, lines.collect::<Vec<Line>>());
        streams::iter(match result {
            Ok(image) => vec![Line::id(&image)],
            Err(error) => lines.into_iter().chain([Line::failure(&error)]).collect(),
        })
    };
    streams::once(all).flatten().boxed()
}

pub(super) fn build_request(query: BuildQuery, context: Context, client: Arc<dyn BuildClient>) -> BuildRequest {
    let BuildQuery {
        dockerfile,
        target,
        platform,
        no_cache,
        pull,
        args,
        unset_args,
        labels,
        cache_from,
        contexts,
        steps,
        // These say where the context comes from and what becomes of the result, which the callers act on.
        names: _,
        quiet: _,
        remote: _,
        build_id: _,
        session: _,
        outputs: _,
        is_classic: _,
    } = query;
    let dockerfile_source = None;
    let contexts = contexts.into_iter().map(|(name, image)| (name, Context::Image(image))).collect();
    let cache_inline = false;
    BuildRequest {
        dockerfile,
        dockerfile_source,
        context,
        contexts,
        target,
        platform,
        args,
        unset_args,
        labels,
        no_cache,
        pull,
        cache_from,
        cache_inline,
        steps,
        client,
    }
}

impl Running {
    /// Does the work of a build that `POST /build/cancel` ends by this id.
    pub(super) async fn until_cancelled(
        &self,
        id: &str,
        work: impl Future<Output = Result<StoredImage, BuildError>>,
    ) -> Result<StoredImage, BuildError> {
        let cancelled = self.begin(id);
        // Also when the client leaves, and this is dropped.
        let _ended = Ended(self, id);
        let result = cancelled.run_until_cancelled(work).await;
        result.unwrap_or_else(|| Err(BuildError::new(BuildErrorKind::Canceled, "the build was canceled")))
    }

    /// The token stays unused for a build without an id.
    fn begin(&self, id: &str) -> CancellationToken {
        let token = CancellationToken::new();
        if !id.is_empty() {
            self.cancelled.lock().insert(id.to_owned(), token.clone());
        }
        token
    }
}

/// Removes a build from the list.
struct Ended<'a>(&'a Running, &'a str);

impl Drop for Ended<'_> {
    fn drop(&mut self) {
        self.0.cancelled.lock().remove(self.1);
    }
}

#[derive(Deserialize)]
struct CancelQuery {
    #[serde(default)]
    id: String,
}

/// `POST /build/cancel` (Engine API, Image, "Cancel a build"). Succeeds also when the build has already ended.
async fn cancel(
    Extension(running): Extension<Arc<Running>>,
    Query(query): Query<CancelQuery>,
) -> Result<StatusCode, ApiError> {
    if query.id.is_empty() {
        return Err(ApiError::bad_request("build ID not provided"));
    }
    let found = running.cancelled.lock().remove(&query.id);
    found.iter().for_each(CancellationToken::cancel);
    Ok(StatusCode::OK)
}

#[derive(Deserialize)]
struct PruneQuery {
    #[serde(default)]
    all: Flag,
    #[serde(default)]
    filters: Filters,
    /// In bytes.
    #[serde(default, rename = "keep-storage", alias = "reserved-space")]
    keep: u64,
    #[serde(default, rename = "max-used-space")]
    max_used: u64,
    #[serde(default, rename = "min-free-space")]
    min_free: u64,
}

/// `POST /build/prune` (Engine API, Image, "Delete builder cache").
async fn prune(
    State(local): State<Local>,
    Query(query): Query<PruneQuery>,
) -> Result<axum::Json<json::BuildsPruned>, ApiError> {
    let PruneQuery { all, filters, keep, max_used, min_free } = query;
    let now = (local.clock)();
    let mut options = PruneCache { all: all.0, keep, max_used, min_free, ..PruneCache::default() };
    for (key, values) in filters.pairs() {
        // `unused-for` is its earlier name.
        if matches!(key, "until" | "unused-for") {
            let [text] = &values[..] else { return Err(ApiError::bad_request("more than one until filter specified")) };
            let until = skep_docker_json::time::parse_past_time(text, now).map_err(ApiError::bad_request)?;
            options.unused_for = Some(now.since(until));
        } else {
            options.filters.insert(key.to_owned(), values);
        }
    }
    // Without a builder there is nothing to remove, which `docker system prune` must not fail for.
    let removed = match local.engine.builder() {
        Some(builder) => builder.prune_cache(options).await?,
        None => Vec::new(),
    };
    let space_reclaimed = removed.iter().map(|record| record.size).sum();
    let ids: Vec<String> = removed.into_iter().map(|record| record.id).collect();
    Ok(axum::Json(json::BuildsPruned { caches_deleted: (!ids.is_empty()).then_some(ids), space_reclaimed }))
}

/// The build cache as `GET /system/df` shows it.
pub(super) async fn cache(engine: &Arc<dyn Engine>) -> Result<Vec<json::BuildCache>, ApiError> {
    let Some(builder) = engine.builder() else { return Ok(Vec::new()) };
    let show = |record: CacheRecord| json::BuildCache {
        id: record.id,
        parents: record.parents,
        kind: record.kind.to_owned(),
        description: record.description,
        in_use: record.in_use,
        shared: record.shared,
        size: record.size,
        created_at: rfc3339(record.created),
        last_used_at: record.last_used.map(rfc3339),
        usage_count: record.uses,
    };
    Ok(builder.cache().await?.into_iter().map(show).collect())
}
