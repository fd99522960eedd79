//! Watches: a chunked answer with one event a line.
//!
//! | file | does |
//! |---|---|
//! | `history.rs` | keeps the versions of the state that clients know, so that a watch can begin there |
//! | `affected.rs`, `delta.rs` | compare two versions: only what the changes can have touched |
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

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::{HeaderValue, Response, header};
use serde_json::{Value, json};
use skep_backend::ControlPlane;
use skep_backend::state::ClusterState;
use skep_proto::model::Clock;
use skep_proto::model::role::Role;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};

pub use feed::Feeds;
pub use history::History;

use crate::kinds::{Class, Kind};
use crate::options::WatchOptions;
use crate::refusal::Refusal;
use crate::request::{Form, Target};
use crate::selector::Selector;
use crate::table;
use crate::view::hidden::hide;
use crate::view::{Key, World};
use delta::{Entry, Object};
use feed::{Joined, Step};

/// Interval between bookmarks, which keep an idle watcher from falling behind.
const BOOKMARK: Duration = Duration::from_secs(30);
/// The longest watch, when the client names no other.
const MAX_WATCH: Duration = Duration::from_secs(3600);
/// How long to wait for a version that the client has already received from another manager.
const CATCH_UP: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct Shared {
    pub history: Arc<History>,
    pub feeds: Feeds,
    pub clock: Clock,
}

/// What a watcher wants to see.
struct Watcher {
    kind: &'static Kind,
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
    target: &Target,
    WatchOptions { mut selector, from, initial_events, bookmarks, seconds }: WatchOptions,
    form: Form,
) -> Result<Response<Body>, Refusal> {
    target.name.iter().for_each(|name| selector.only(name));
    let watcher = Watcher { kind: target.kind, namespace: target.namespace.clone(), selector, form, bookmarks, shared };
    let Joined { mut state, mut steps } = watcher.shared.feeds.join(target.kind, control);
    // The feed, or this manager, may be behind what the client has read.
    let deadline = Instant::now() + CATCH_UP;
    while let Some(from) = from.filter(|from| state.index() < *from) {
        match timeout_at(deadline, steps.recv()).await {
            Ok(Ok(step)) => state = Arc::clone(&step.state),
            Ok(Err(RecvError::Lagged(_))) => {}
            Ok(Err(RecvError::Closed)) | Err(_) => return Err(Refusal::too_new(from, state.index())),
        }
    }
    let mut first = match (initial_events, from) {
        (Some(true), _) | (None, None) => watcher.list(&state).await?,
        (_, Some(from)) => watcher.since(from, &state).await?,
        (Some(false), None) => Vec::new(),
    };
    if initial_events == Some(true) {
        first.push(watcher.bookmark(&state, true));
    }
    watcher.shared.history.keep(&state);
    let seconds = seconds.map_or(MAX_WATCH, Duration::from_secs).min(MAX_WATCH);
    let lines = stream::iter(first).chain(watcher.follow(Joined { state, steps }, Instant::now() + seconds));
    let mut response = Response::new(Body::from_stream(lines.map(Ok::<_, std::convert::Infallible>)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json;stream=watch"));
    Ok(response)
}

/// Runs work that may be slow with many objects off the threads that serve clients.
pub async fn computed<T: Send + 'static>(compute: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    let stopped = |error: tokio::task::JoinError| match error.is_panic() {
        true => Refusal::new(500, "InternalError", "the request failed: see the daemon's log"),
        false => Refusal::new(503, "ServiceUnavailable", "the manager stops"),
    };
    tokio::task::spawn_blocking(compute).await.map_err(stopped)
}

impl Watcher {
    /// The existing objects, as events.
    async fn list(&self, state: &Arc<dyn ClusterState>) -> Result<Vec<Bytes>, Refusal> {
        let (kind, namespace, selector) = (self.kind, self.namespace.clone(), self.selector.clone());
        let world = World(Arc::clone(state));
        let mut objects = computed(move || world.matching(kind, namespace.as_deref(), &selector)).await?;
        objects.sort_by_cached_key(version_of);
        Ok(objects.into_iter().map(|object| self.event("ADDED", &Object::new(object), None)).collect())
    }

    /// The events after the version that the client has.
    async fn since(&self, from: u64, now: &Arc<dyn ClusterState>) -> Result<Vec<Bytes>, Refusal> {
        if from == now.index() {
            return Ok(Vec::new());
        }
        let (known, next) = self.shared.history.around(self.kind.kind, from).ok_or_else(Refusal::expired)?;
        // The client may have objects that `known` lacks. Their deletion shows only from a version that has them.
        let next = next.filter(|next| next.index() < now.index()).unwrap_or_else(|| Arc::clone(now));
        let mut events = Vec::new();
        for (old, new) in [(&known, &next), (&next, now)].into_iter().filter(|(old, new)| old.index() < new.index()) {
            let (kind, worlds) = (self.kind, [old, new].map(|state| World(Arc::clone(state))));
            let changed = self.shared.feeds.changed(kind, old.index(), new.index());
            let mut entries = computed(move || delta::between(kind, &worlds[0], &worlds[1], changed.as_ref())).await?;
            // Other objects can change without a version of their own, so they are sent again.
            if matches!(kind.class, Class::Kept(_)) || matches!(kind.kind, "ConfigMap" | "Secret") {
                entries.retain(|entry| entry.version > from || entry.after.is_none());
            }
            events.extend(self.events(&entries, old, new, from));
        }
        Ok(events)
    }

    fn is_wanted(&self, key: &Key, object: &Object) -> bool {
        self.namespace.as_ref().is_none_or(|namespace| *namespace == key.0) && self.selector.matches(&object.value)
    }

    /// The events that the differences of two versions produce for this watcher, with versions of at least `least`.
    fn events(
        &self,
        entries: &[Entry],
        old: &Arc<dyn ClusterState>,
        new: &Arc<dyn ClusterState>,
        least: u64,
    ) -> Vec<Bytes> {
        let mut found: Vec<(&str, &Object, u64)> = Vec::new();
        for Entry { key, version, before, after } in entries {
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
            0 => {}
            1 => self.shared.history.keep(new),
            _ => self.shared.history.keep_batch(self.kind.kind, old, new),
        }
        let (mut pieces, mut last): (Vec<Vec<u8>>, u64) = (Vec::new(), least.max(old.index()));
        for (at, (kind, object, version)) in found.iter().enumerate() {
            // A client that has the version of a later event would not ask for that event again.
            let is_early = *kind == "DELETED" && found.get(at + 1).is_some_and(|(_, _, next)| next == version);
            let version = last.max(version - u64::from(is_early));
            let line = self.event(kind, object, Some(version).filter(|version| *version != version_of(&object.value)));
            match pieces.last_mut().filter(|_| version == last) {
                Some(piece) => piece.extend(line),
                None => pieces.push(line.into()),
            }
            last = version;
        }
        pieces.into_iter().map(Bytes::from).collect()
    }

    fn follow(self, joined: Joined, end: Instant) -> BoxStream<'static, Bytes> {
        let next = move |(watcher, Joined { mut state, mut steps }, mut due): (Self, Joined, Instant)| async move {
            let mut events = Vec::new();
            match timeout_at(end.min(due), steps.recv()).await {
                _ if Instant::now() >= end => return None,
                Ok(Ok(step)) => {
                    let Step { state: new, entries } = &*step;
                    events = watcher.events(entries, &state, new, 0);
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
                    watcher.shared.history.keep(&state);
                    events.push(watcher.bookmark(&state, false));
                }
            }
            Some((stream::iter(events), (watcher, Joined { state, steps }, due)))
        };
        stream::unfold((self, joined, Instant::now() + BOOKMARK), next).flatten().boxed()
    }

    /// `version` replaces that of the object.
    fn event(&self, kind: &str, object: &Object, version: Option<u64>) -> Bytes {
        let line = |text: &str| Bytes::from(format!("{{\"type\":\"{kind}\",\"object\":{text}}}\n"));
        let Form { table, role } = self.form;
        let mut value = Cow::Borrowed(&object.value);
        if let Some(version) = version {
            value.to_mut()["metadata"]["resourceVersion"] = json!(version.to_string());
        }
        if role < Role::Admin {
            hide(self.kind, value.to_mut());
        }
        match (table, &value) {
            (Some(include), _) => {
                let version = version_of(&value).to_string();
                line(&table::table(self.kind, &value, include, &version, (self.shared.clock)()).to_string())
            }
            (None, Cow::Owned(changed)) => line(&changed.to_string()),
            (None, Cow::Borrowed(_)) => line(object.text()),
        }
    }

    fn bookmark(&self, state: &Arc<dyn ClusterState>, ends_initial: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": state.index().to_string(), "creationTimestamp": null});
        if ends_initial {
            // Without it clients that asked for initial events wait until their timeout.
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let event = json!({"type": "BOOKMARK", "object": {"kind": self.kind.kind, "apiVersion": self.kind.api_version(),
            "metadata": metadata, "spec": {}, "status": {}}});
        Bytes::from(format!("{event}\n"))
    }
}

fn version_of(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}
