//! Watches: a chunked answer with one event a line.
//!
//! | file | does |
//! |---|---|
//! | `history.rs` | keeps the versions of the state that clients know, so that a watch can begin there |
//! | `affected.rs`, `delta.rs` | compare two versions: only what the changes can have touched |
//! | `feed.rs` | does that once for all watchers of a kind |
//!
//! Selectors see both sides of each change: an object that no longer matches is deleted for its watcher.

mod affected;
mod delta;
mod feed;
mod history;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::{HeaderValue, Response, header};
use serde_json::json;
use skep_backend::ControlPlane;
use skep_backend::access::Role;
use skep_backend::state::ClusterState;
use skep_proto::model::Timestamp;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};

pub use feed::Feeds;
pub use history::History;

use crate::kinds::Kind;
use crate::refusal::Refusal;
use crate::request::{Query, Target};
use crate::selector::Selector;
use crate::table::{self, Include};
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

/// The wall clock. The state's own time is only the time of its last change.
type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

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
    table: Option<Include>,
    /// Viewers do not see the values of variables.
    role: Role,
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
    query: &Query,
    (table, role): (Option<Include>, Role),
) -> Result<Response<Body>, Refusal> {
    let selector = match target.name.as_deref() {
        Some(name) => Selector::new("", &format!("metadata.name={name}")),
        None => query.selector(),
    };
    let kind = target.kind;
    let watcher = Watcher {
        kind,
        namespace: target.namespace.clone(),
        selector,
        table,
        role,
        bookmarks: query.is_true("allowWatchBookmarks"),
        shared,
    };
    let Joined { mut state, mut steps } = watcher.shared.feeds.join(kind, control);
    let from: u64 = query.number("resourceVersion").unwrap_or(0);
    // The feed, or this manager, may be behind what the client has read.
    let deadline = Instant::now() + CATCH_UP;
    while state.index() < from {
        match timeout_at(deadline, steps.recv()).await {
            Ok(Ok(step)) => state = Arc::clone(&step.state),
            Ok(Err(RecvError::Lagged(_))) => {}
            Ok(Err(RecvError::Closed)) | Err(_) => break,
        }
    }
    let initial = query.is_true("sendInitialEvents");
    let mut first = Vec::new();
    if initial || from == 0 {
        first.extend(watcher.list(&state).await?);
    } else if state.index() != from {
        let earlier = watcher.shared.history.before(from).ok_or_else(Refusal::expired)?;
        first.extend(watcher.since(earlier, &state).await?);
    }
    if initial {
        first.push(watcher.bookmark(&state, true));
    }
    watcher.shared.history.keep(&state);
    let seconds = query.number("timeoutSeconds").map_or(MAX_WATCH, Duration::from_secs).min(MAX_WATCH);
    let lines = stream::iter(first).chain(watcher.follow(Joined { state, steps }, Instant::now() + seconds));
    let mut response = Response::new(Body::from_stream(lines.map(Ok::<_, std::convert::Infallible>)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json;stream=watch"));
    Ok(response)
}

/// Runs work that may be slow with many objects off the threads that serve clients.
pub async fn computed<T: Send + 'static>(compute: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    let stopped = |_| Refusal::new(503, "ServiceUnavailable", "the manager stops");
    tokio::task::spawn_blocking(compute).await.map_err(stopped)
}

impl Watcher {
    /// The existing objects, as events.
    async fn list(&self, state: &Arc<dyn ClusterState>) -> Result<Vec<Bytes>, Refusal> {
        let (kind, namespace, selector) = (self.kind, self.namespace.clone(), self.selector.clone());
        let world = World(Arc::clone(state));
        let objects = computed(move || world.matching(kind, namespace.as_deref(), &selector)).await?;
        Ok(objects.into_iter().map(|object| self.event("ADDED", &Object::new(object))).collect())
    }

    /// Events between a version that the client knows and a later one.
    async fn since(&self, old: Arc<dyn ClusterState>, new: &Arc<dyn ClusterState>) -> Result<Vec<Bytes>, Refusal> {
        let (kind, new) = (self.kind, Arc::clone(new));
        let changed = self.shared.feeds.changed(kind, old.index(), new.index());
        let compare = move || delta::between(kind, &World(old), &World(new), changed.as_ref());
        Ok(computed(compare).await?.iter().flat_map(|entry| self.events(entry)).collect())
    }

    fn is_wanted(&self, key: &Key, object: &Object) -> bool {
        self.namespace.as_ref().is_none_or(|namespace| *namespace == key.0) && self.selector.matches(&object.value)
    }

    /// The events that a change produces for this watcher.
    fn events(&self, Entry { key, before, after }: &Entry) -> Vec<Bytes> {
        let wanted = |object: &'_ Option<Object>| object.as_ref().is_some_and(|object| self.is_wanted(key, object));
        let uid = |object: &Option<Object>| object.as_ref().map(|object| object.value["metadata"]["uid"].clone());
        let (had, has, is_another) = (wanted(before), wanted(after), uid(before) != uid(after));
        let show = |kind: &str, object: &Option<Object>| object.as_ref().map(|object| self.event(kind, object));
        let events = match (had, has) {
            (false, false) => [None, None],
            (false, true) => [show("ADDED", after), None],
            (true, false) => [show("DELETED", before), None],
            // Created again under the same name.
            (true, true) if is_another => [show("DELETED", before), show("ADDED", after)],
            (true, true) => [show("MODIFIED", after), None],
        };
        events.into_iter().flatten().collect()
    }

    fn follow(self, joined: Joined, end: Instant) -> BoxStream<'static, Bytes> {
        let next = move |(watcher, Joined { state, mut steps }): (Self, Joined)| async move {
            let deadline = end.min(Instant::now() + BOOKMARK);
            let (state, events) = match timeout_at(deadline, steps.recv()).await {
                Ok(Ok(step)) => {
                    let Step { state, entries } = &*step;
                    let events: Vec<Bytes> = entries.iter().flat_map(|entry| watcher.events(entry)).collect();
                    if !events.is_empty() {
                        watcher.shared.history.keep(state);
                    }
                    (Arc::clone(state), events)
                }
                // The client is too slow: it watches again from the last event that it got, or lists.
                Ok(Err(_)) => return None,
                Err(_) if Instant::now() >= end => return None,
                Err(_) if watcher.bookmarks => {
                    watcher.shared.history.keep(&state);
                    let bookmark = watcher.bookmark(&state, false);
                    (state, vec![bookmark])
                }
                Err(_) => (state, Vec::new()),
            };
            Some((stream::iter(events), (watcher, Joined { state, steps })))
        };
        stream::unfold((self, joined), next).flatten().boxed()
    }

    fn event(&self, kind: &str, object: &Object) -> Bytes {
        let line = |text: &str| Bytes::from(format!("{{\"type\":\"{kind}\",\"object\":{text}}}\n"));
        let mut hidden = None;
        if self.role == Role::Viewer {
            hide(hidden.insert(object.value.clone()));
        }
        let value = hidden.as_ref().unwrap_or(&object.value);
        match self.table {
            Some(include) => {
                let version = value["metadata"]["resourceVersion"].as_str().unwrap_or_default();
                line(&table::table(self.kind, value, include, version, (self.shared.clock)()).to_string())
            }
            None if hidden.is_some() => line(&value.to_string()),
            None => line(object.text()),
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

#[cfg(test)]
pub mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::Value;
    use skep_backend::state::{Changed, ObjectId};

    use super::*;
    use crate::view::key;

    /// What a client knows from the events of a watch.
    pub struct Picture {
        watcher: Watcher,
        state: Arc<dyn ClusterState>,
        objects: BTreeMap<Key, Value>,
    }

    impl Picture {
        pub fn new(kind: &'static Kind, selector: &str, world: &World) -> Self {
            let shared = Shared { history: Arc::default(), feeds: Feeds::default(), clock: Arc::new(|| Timestamp(0)) };
            let selector = Selector::new(selector, "");
            let objects = world.matching(kind, None, &selector);
            let objects = objects.into_iter().map(|object| (key(&object), object)).collect();
            let watcher =
                Watcher { kind, namespace: None, selector, table: None, role: Role::Admin, bookmarks: false, shared };
            Self { watcher, state: Arc::clone(&world.0), objects }
        }

        /// `is_elsewhere` simulates a failover to another manager, which does not report what changed.
        pub fn follow(&mut self, world: &World, is_elsewhere: bool) {
            let changed = (!is_elsewhere).then(|| Changed::Some(changes(&self.state, &world.0)));
            let old = World(Arc::clone(&self.state));
            for entry in delta::between(self.watcher.kind, &old, world, changed.as_ref()) {
                self.watcher.events(&entry).iter().for_each(|line| self.learn(line));
            }
            self.state = Arc::clone(&world.0);
        }

        fn learn(&mut self, line: &[u8]) {
            let event: Value = serde_json::from_slice(line).expect("a line is JSON");
            let object = event["object"].clone();
            let known = self.objects.remove(&key(&object));
            assert_eq!(known.is_some(), event["type"] != "ADDED", "{event}");
            if event["type"] != "DELETED" {
                self.objects.insert(key(&object), object);
            }
        }

        /// A fresh list and the client's cache, both without versions: a change of version alone produces no event.
        pub fn compare(&self, world: &World) -> [Vec<Value>; 2] {
            let listed = world.matching(self.watcher.kind, None, &self.watcher.selector);
            let mut both = [listed, self.objects.values().cloned().collect()];
            for object in both.iter_mut().flatten() {
                object["metadata"]["resourceVersion"] = Value::Null;
            }
            both
        }
    }

    /// The changes that the manager would report.
    fn changes(old: &Arc<dyn ClusterState>, new: &Arc<dyn ClusterState>) -> BTreeSet<ObjectId> {
        let objects = |state: &Arc<dyn ClusterState>| {
            let mut all: BTreeMap<ObjectId, u64> = BTreeMap::new();
            all.extend(state.documents("").iter().map(|d| (ObjectId::Document(d.id), d.meta.version.0)));
            all.extend(state.services().iter().map(|s| (ObjectId::Service(s.id), s.meta.version.0)));
            let task = |task: &skep_proto::model::Task| {
                (ObjectId::Task { id: task.id, service: task.service }, task.meta.version.0)
            };
            all.extend(state.tasks().iter().map(task));
            all
        };
        let (before, after) = (objects(old), objects(new));
        let ids = before.keys().chain(after.keys());
        ids.filter(|id| before.get(id) != after.get(id)).copied().collect()
    }
}
