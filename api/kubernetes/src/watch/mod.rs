//! Watches: a chunked answer with one event a line.
//!
//! | file | does |
//! |---|---|
//! | `delta.rs` | reads the writes from the store's log; for kinds with computed parts it also compares two versions |
//! | `affected.rs` | limits that comparison to what the changes can have touched |
//! | `history.rs` | keeps the versions of the state that clients know, so that a watch of such a kind can begin there |
//! | `feed.rs` | does that once for all watchers of a kind |
//!
//! Selectors see both sides of each change: an object that no longer matches is deleted for its watcher. Events are ordered
//! by version, and a client can continue from that of any event. Only events of one version cannot be told apart; they are
//! sent as one piece.

mod affected;
mod delta;
mod feed;
mod history;
#[cfg(test)]
pub mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::{HeaderValue, Response, header};
use serde_json::json;
use skep_proto::model::{Clock, Document};

use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};

pub use feed::Feeds;
pub use history::History;

use crate::kinds::Kind;
use crate::options::WatchOptions;
use crate::refusal::Refusal;
use crate::request::{Form, RequestTarget};
use crate::selector::Selector;
use crate::table;
use crate::view::meta::version_of;
use crate::view::{Key, LEASES, World};
use crate::webhook::{Caller, conversion};
use delta::{Entry, Object};
use feed::{FeedUpdate, Joined};
use skep_control::ControlPlane;
use skep_core::view::View;

/// Interval between bookmarks, which keep an idle watcher from falling behind.
const BOOKMARK: Duration = Duration::from_secs(30);
/// The longest watch, when the client names no other.
const MAX_WATCH: Duration = Duration::from_secs(3600);
/// The size up to which events are sent together.
const PIECE_BYTES: usize = 16 << 10;
/// How long to wait for a version that the client has already received from another manager.
const CATCH_UP: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct Shared {
    pub history: Arc<History>,
    pub feeds: Feeds,
    pub clock: Clock,
    pub caller: Arc<dyn Caller>,
}

/// What a watcher wants to see.
struct Watcher {
    kind: Kind,
    namespace: Option<String>,
    selector: Selector,
    form: Form,
    bookmarks: bool,
    shared: Shared,
}

/// Answers a watch.
///
/// # Errors
/// 410 when the version that it begins at is no longer known.
pub async fn watch(
    control: &dyn ControlPlane,
    shared: Shared,
    target: &RequestTarget,
    WatchOptions { mut selector, from, initial_events, bookmarks, seconds }: WatchOptions,
    form: Form,
) -> Result<Response<Body>, Refusal> {
    if let Some(name) = &target.name {
        selector.only(name);
    }
    let watcher =
        Watcher { kind: target.kind.clone(), namespace: target.namespace.clone(), selector, form, bookmarks, shared };
    let Joined { mut state, mut steps } = watcher.shared.feeds.join(&target.kind, control, &watcher.shared.caller);
    // The feed, or this manager, may be behind what the client has read.
    let deadline = Instant::now() + CATCH_UP;
    while let Some(from) = from.filter(|from| state.index() < *from) {
        match timeout_at(deadline, steps.recv()).await {
            Ok(Ok(step)) => state = Arc::clone(&step.state),
            Ok(Err(RecvError::Lagged(_))) => {}
            Ok(Err(RecvError::Closed)) | Err(_) => return Err(Refusal::too_new(from, state.index())),
        }
    }
    let watcher = Arc::new(watcher);
    let first = match (initial_events, from) {
        (Some(true), _) | (None, None) => Arc::clone(&watcher).list(&state).await?,
        (_, Some(from)) => stream::iter(watcher.since(from, &state).await?).boxed(),
        (Some(false), None) => stream::empty().boxed(),
    };
    let first = first.chain(stream::iter((initial_events == Some(true)).then(|| watcher.bookmark(&state, true))));
    watcher.shared.history.keep_for(&watcher.kind, &state);
    let seconds = seconds.map_or(MAX_WATCH, Duration::from_secs).min(MAX_WATCH);
    let lines = first.chain(watcher.follow(Joined { state, steps }, Instant::now() + seconds));
    let mut response = Response::new(Body::from_stream(lines.map(Ok::<_, !>)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json;stream=watch"));
    Ok(response)
}

/// Runs work that may be slow with many objects off the threads that serve clients.
pub async fn computed<T: Send + 'static>(compute: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    let stopped = |error: tokio::task::JoinError| match error.is_panic() {
        true => Refusal::new(500, "InternalError", "the request failed: see the daemon's log"),
        false => Refusal::new(503, "ServiceUnavailable", "the manager stops"),
    };
    skep_io::task::spawn_blocking(compute).await.map_err(stopped)
}

impl Watcher {
    /// The existing objects, as events.
    async fn list(self: Arc<Self>, state: &Arc<View>) -> Result<BoxStream<'static, Bytes>, Refusal> {
        let watcher = Arc::clone(&self);
        let world = World(Arc::clone(state));
        let documents = || world.documents(&self.kind, self.namespace.as_deref());
        let kind = conversion::prepare(&*self.shared.caller, &world, &self.kind, documents).await?;
        if self.kind.is_plain() && self.selector.name().is_none() && self.namespace.as_deref() != Some(LEASES) {
            // One at a time, as the client reads them: many clients may watch many objects.
            let mut documents = world.documents(&self.kind, self.namespace.as_deref());
            documents.sort_by_key(|document| document.meta.version);
            let added = move |document: Arc<Document>| {
                let object = Some(world.show(&kind, &document)).filter(|object| self.selector.matches(object))?;
                Some(self.event("ADDED", &Object::new(object), None))
            };
            return Ok(stream::iter(documents.into_iter().filter_map(added)).boxed());
        }
        let mut objects =
            computed(move || world.matching(&kind, watcher.namespace.as_deref(), &watcher.selector)).await?;
        objects.sort_by_cached_key(version_of);
        Ok(stream::iter(
            objects.into_iter().map(|object| self.event("ADDED", &Object::new(object), None)).collect::<Vec<_>>(),
        )
        .boxed())
    }

    /// The events after the version that the client has.
    async fn since(&self, from: u64, now: &Arc<View>) -> Result<Vec<Bytes>, Refusal> {
        if self.kind.is_plain() {
            let world = World(Arc::clone(now));
            let kind = conversion::of_changes(&*self.shared.caller, &world, &self.kind, from.saturating_sub(1)).await?;
            let logged = move || {
                [from.saturating_sub(1), from].into_iter().find_map(|after| delta::logged(&kind, after, &world))
            };
            let entries = computed(logged).await?.ok_or_else(Refusal::expired)?;
            // Of several writes with the client's version, it may have got only the first. The others are sent again.
            let is_seen = |entry: &Entry| {
                let mut objects = entry.before.iter().chain(&entry.after);
                entry.version == from && objects.any(|object| self.is_wanted(&entry.key, object))
            };
            let rest = entries.iter().position(is_seen).map_or(0, |first| first + 1);
            return Ok(self.events(&entries[rest..], now, now, from));
        }
        if from == now.index() {
            return Ok(Vec::new());
        }
        let (known, next) = self.shared.history.around(self.kind.kind, from).ok_or_else(Refusal::expired)?;
        // The client may have objects that `known` lacks. Their deletion shows only from a version that has them.
        let next = next.filter(|next| next.index() < now.index()).unwrap_or_else(|| Arc::clone(now));
        let mut events = Vec::new();
        for (old, new) in [(&known, &next), (&next, now)].into_iter().filter(|(old, new)| old.index() < new.index()) {
            let kind = self.kind.clone();
            let worlds = [old, new].map(|state| World(Arc::clone(state)));
            let changed = self.shared.feeds.changed(&kind, old.index(), new.index());
            let mut entries = computed(move || delta::between(&kind, &worlds[0], &worlds[1], changed.as_ref())).await?;
            // Computed parts can change without a version of their own, so they are sent again.
            entries.retain(|entry| entry.version > from || !entry.is_logged);
            events.extend(self.events(&entries, old, new, from.max(old.index())));
        }
        Ok(events)
    }

    fn is_wanted(&self, key: &Key, object: &Object) -> bool {
        self.namespace.as_ref().is_none_or(|namespace| *namespace == key.0) && self.selector.matches(&object.value)
    }

    /// The events that the differences of two versions produce for this watcher, with versions of at least `least`.
    fn events(&self, entries: &[Entry], old: &Arc<View>, new: &Arc<View>, least: u64) -> Vec<Bytes> {
        let mut found: Vec<(&str, &Object, u64)> = Vec::new();
        for Entry { key, version, before, after, .. } in entries {
            let [before, after] =
                [before, after].map(|object| object.as_ref().filter(|object| self.is_wanted(key, object)));
            match (before, after) {
                (Some(before), Some(after)) if before.value["metadata"]["uid"] == after.value["metadata"]["uid"] => {
                    found.push(("MODIFIED", after, *version));
                }
                // With both, it was created again under the same name.
                _ => {
                    found.extend(before.map(|before| ("DELETED", before, *version)));
                    found.extend(after.map(|after| ("ADDED", after, *version)));
                }
            }
        }
        match found.len() {
            _ if self.kind.is_plain() => {}
            0 => {}
            1 => self.shared.history.keep(new),
            _ => self.shared.history.keep_batch(self.kind.kind, old, new),
        }
        // A piece ends with a version, and holds several while they are small: each piece costs a write.
        let mut pieces: Vec<Vec<u8>> = Vec::new();
        let mut last: u64 = least;
        for (at, (kind, object, version)) in found.iter().enumerate() {
            // A client that has the version of a later event would not ask for that event again.
            let is_early = *kind == "DELETED"
                && !self.kind.is_plain()
                && found.get(at + 1).is_some_and(|(_, _, next)| next == version);
            let version = last.max(version - u64::from(is_early));
            let line = self.event(kind, object, Some(version).filter(|version| *version != version_of(&object.value)));
            match pieces.last_mut().filter(|piece| version == last || piece.len() < PIECE_BYTES) {
                Some(piece) => piece.extend(line),
                None => pieces.push(line.into()),
            }
            last = version;
        }
        pieces.into_iter().map(Bytes::from).collect()
    }

    fn follow(self: Arc<Self>, joined: Joined, end: Instant) -> BoxStream<'static, Bytes> {
        struct Following {
            watcher: Arc<Watcher>,
            joined: Joined,
            /// When the next bookmark is due.
            due: Instant,
        }

        let next = move |following: Following| async move {
            let Following { watcher, joined: Joined { mut state, mut steps }, mut due } = following;
            let mut events = Vec::new();
            match timeout_at(end.min(due), steps.recv()).await {
                _ if Instant::now() >= end => return None,
                Ok(Ok(step)) => {
                    let FeedUpdate { state: new, entries } = &*step;
                    events = watcher.events(entries, &state, new, state.index());
                    state = Arc::clone(new);
                }
                // The client is too slow: it watches again from the last event that it got, or lists.
                Ok(Err(_)) => return None,
                Err(_) => {}
            }
            // Changes that are not for this watcher do not delay it.
            if Instant::now() >= due {
                due = Instant::now() + BOOKMARK;
                if watcher.bookmarks {
                    watcher.shared.history.keep_for(&watcher.kind, &state);
                    events.push(watcher.bookmark(&state, false));
                }
            }
            Some((stream::iter(events), Following { watcher, joined: Joined { state, steps }, due }))
        };
        stream::unfold(Following { watcher: self, joined, due: Instant::now() + BOOKMARK }, next).flatten().boxed()
    }

    /// `version` replaces that of the object.
    fn event(&self, kind: &str, object: &Object, version: Option<u64>) -> Bytes {
        let line = |text: &str| Bytes::from(format!("{{\"type\":\"{kind}\",\"object\":{text}}}\n"));
        if version.is_none() && self.form.is_whole() {
            return line(object.text());
        }
        let mut value = object.value.clone();
        if let Some(version) = version {
            value["metadata"]["resourceVersion"] = json!(version.to_string());
        }
        let value = self.form.reduce(&self.kind, value);
        match self.form.table {
            Some(include) => {
                let version = version_of(&value).to_string();
                line(&table::table(&self.kind, &value, include, &version, (self.shared.clock)()).to_string())
            }
            None => line(&value.to_string()),
        }
    }

    fn bookmark(&self, state: &Arc<View>, ends_initial: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": state.index().to_string(), "creationTimestamp": null});
        if ends_initial {
            // Without it clients that asked for initial events wait until their timeout.
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let object = json!({"kind": self.kind.name(), "apiVersion": self.kind.api_version(), "metadata": metadata,
            "spec": {}, "status": {}});
        let object = if self.form.is_metadata { table::metadata_of(&object) } else { object };
        Bytes::from(format!("{}\n", json!({"type": "BOOKMARK", "object": object})))
    }
}
