use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skep_control::state::{Changed, ObjectId};
use skep_proto::model::Timestamp;
use skep_proto::model::role::Role;

use super::*;
use crate::kinds::known;
use crate::testing::Cluster;
use crate::view::key;

/// What a client knows from the events of a watch.
pub struct Picture {
    watcher: Watcher,
    state: Arc<View>,
    objects: BTreeMap<Key, Value>,
}

impl Picture {
    pub fn new(kind: &'static Kind, selector: &str, world: &World) -> Self {
        let shared = Shared {
            history: Arc::default(),
            feeds: Feeds::default(),
            caller: Arc::new(crate::testing::Unreachable),
            clock: Arc::new(|| Timestamp(0)),
        };
        let selector = Selector::read(None, selector, "").expect("a selector");
        let objects = world.matching(kind, None, &selector);
        let objects = objects.into_iter().map(|object| (key(&object), object)).collect();
        let watcher = Watcher {
            kind: kind.clone(),
            namespace: None,
            selector,
            form: Form { table: None, is_metadata: false, role: Role::Admin },
            bookmarks: true,
            shared,
        };
        Self { watcher, state: Arc::clone(&world.0), objects }
    }

    /// `is_elsewhere` simulates a failover to another manager, which does not report what changed.
    pub fn follow(&mut self, world: &World, is_elsewhere: bool) {
        let changed = (!is_elsewhere).then(|| Changed::Some(changes(&self.state, &world.0)));
        let old = World(Arc::clone(&self.state));
        let entries = delta::between(&self.watcher.kind, &old, world, changed.as_ref());
        for event in parsed(&self.watcher.events(&entries, &old.0, &world.0, old.0.index())) {
            assert!((old.0.index()..=world.0.index()).contains(&version_of(&event["object"])), "{event}");
            self.learn(&event);
        }
        self.state = Arc::clone(&world.0);
    }

    fn learn(&mut self, event: &Value) {
        let object = event["object"].clone();
        let known = self.objects.remove(&key(&object));
        assert_eq!(known.is_some(), event["type"] != "ADDED", "{event}");
        if event["type"] != "DELETED" {
            self.objects.insert(key(&object), object);
        }
    }

    /// A fresh list and the client's cache, both without versions: a change of version alone produces no event.
    pub fn compare(&self, world: &World) -> [Vec<Value>; 2] {
        let listed = world.matching(&self.watcher.kind, None, &self.watcher.selector);
        let mut both = [listed, self.objects.values().cloned().collect()];
        for object in both.iter_mut().flatten() {
            object["metadata"]["resourceVersion"] = Value::Null;
        }
        both
    }
}

/// The changes that the manager would report.
fn changes(old: &Arc<View>, new: &Arc<View>) -> BTreeSet<ObjectId> {
    let objects = |state: &Arc<View>| {
        let mut all: BTreeMap<ObjectId, u64> = BTreeMap::new();
        all.extend(state.documents("").iter().map(|d| (ObjectId::Document(d.id), d.meta.version.0)));
        all.extend(state.services().iter().map(|s| (ObjectId::Service(s.id), s.meta.version.0)));
        let task = |task: &skep_proto::model::Task| {
            (ObjectId::Task { id: task.id, service: task.service }, task.meta.version.0)
        };
        all.extend(state.tasks().iter().map(task));
        all
    };
    let before = objects(old);
    let after = objects(new);
    let ids = before.keys().chain(after.keys());
    ids.filter(|id| before.get(id) != after.get(id)).copied().collect()
}

fn parsed(pieces: &[Bytes]) -> Vec<Value> {
    serde_json::Deserializer::from_slice(&pieces.concat()).into_iter().map(|event| event.expect("JSON")).collect()
}

fn summary(pieces: &[Bytes]) -> Vec<String> {
    let text = |event: &Value| {
        format!("{} {} {}", event["type"], event["object"]["metadata"]["name"], version_of(&event["object"]))
    };
    parsed(pieces).iter().map(|event| text(event).replace('"', "")).collect()
}

#[tokio::test]
async fn a_client_gets_each_write_after_any_version() {
    for kind in ["ConfigMap", "ServiceAccount"] {
        let mut cluster = Cluster::default();
        let watcher = Picture::new(known(kind), "", &cluster.world()).watcher;
        watcher.shared.history.keep_for(&watcher.kind, &cluster.world().0);
        let object = |name: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
        ["a", "a", "b"].into_iter().for_each(|name| cluster.put(object(name)));
        cluster.remove(kind, "a");
        cluster.put(object("a"));
        // The first two versions are those of the cluster and its node.
        let all = ["ADDED a 3", "MODIFIED a 4", "ADDED b 5", "DELETED a 6", "ADDED a 7"];
        for from in 0..=all.len() {
            assert_eq!(
                summary(&watcher.since(from as u64 + 2, &cluster.world().0).await.unwrap()),
                all[from..],
                "{kind}"
            );
        }
    }
}

#[tokio::test]
async fn a_client_that_was_cut_off_within_a_step_gets_its_other_writes() {
    let mut cluster = Cluster::default();
    let watcher = Picture::new(known("ConfigMap"), "", &cluster.world()).watcher;
    for name in ["a", "b"] {
        cluster.put(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}));
    }
    cluster.remove_together("ConfigMap", &["a", "b"]);
    assert_eq!(summary(&watcher.since(5, &cluster.world().0).await.unwrap()), ["DELETED b 5"]);
}

#[tokio::test(start_paused = true)]
async fn bookmarks_come_while_other_objects_change() {
    let world = Cluster::default().world();
    let (sender, steps) = tokio::sync::broadcast::channel(4);
    let watcher = Picture::new(known("Secret"), "", &world).watcher;
    let lines = Arc::new(watcher)
        .follow(Joined { state: Arc::clone(&world.0), steps }, Instant::now() + Duration::from_secs(70));
    let changes = async move {
        for _ in 0..8 {
            tokio::time::sleep(Duration::from_secs(9)).await;
            let _ = sender.send(Arc::new(FeedUpdate { state: Arc::clone(&world.0), entries: Vec::new() }));
        }
    };
    let (lines, ()) = tokio::join!(lines.collect::<Vec<_>>(), changes);
    assert_eq!(summary(&lines), ["BOOKMARK null 2"; 2]);
}
