//! Computes the changes of a kind once for all its watchers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_control::ControlPlane;
use skep_control::state::{Changed, Followed, ObjectId};
use skep_core::view::View;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout};

use super::delta::{self, Entry};
use crate::custom::CustomKind;
use crate::kinds::Kind;
use crate::metadata::Metadata;
use crate::view::World;
use crate::webhook::{Caller, conversion};

/// Maximum lag of a watcher, in steps. A slower watcher is closed, and its client lists again.
const QUEUE: usize = 1024;
/// Steps that are remembered for watchers that begin at an earlier version.
const RECENT: usize = 1024;
/// How long a feed without watchers stays: clients list and watch again and again.
const IDLE: Duration = Duration::from_secs(30);
/// The longest pause between two steps.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The differences between two versions.
pub struct FeedUpdate {
    pub state: Arc<View>,
    pub entries: Vec<Entry>,
}

/// The feeds of all kinds that somebody watches, by their [`name`].
#[derive(Clone, Default)]
pub struct Feeds(Arc<Mutex<HashMap<String, Feed>>>);

struct Feed {
    steps: broadcast::Sender<Arc<FeedUpdate>>,
    latest: Arc<View>,
    /// What changed with each version, oldest first, after the version `since`.
    recent: VecDeque<(u64, Arc<Changed>)>,
    since: u64,
}

/// A subscription to a feed: its current version and the following steps.
pub struct Joined {
    pub state: Arc<View>,
    pub steps: broadcast::Receiver<Arc<FeedUpdate>>,
}

impl Feeds {
    pub fn join(&self, kind: &Kind, control: &dyn ControlPlane, caller: &Arc<dyn Caller>) -> Joined {
        let mut feeds = self.lock();
        let feed = feeds.entry(name(kind)).or_insert_with(|| {
            let followed = control.follow();
            let latest = Arc::clone(&followed.state);
            skep_io::task::spawn(run(self.clone(), kind.clone(), Arc::clone(caller), followed));
            let since = latest.index();
            Feed { steps: broadcast::Sender::new(QUEUE), latest, recent: VecDeque::new(), since }
        });
        Joined { state: Arc::clone(&feed.latest), steps: feed.steps.subscribe() }
    }

    /// What changed after a version and up to another; `None` when that is no longer known.
    pub fn changed(&self, kind: &Kind, from: u64, to: u64) -> Option<Changed> {
        let feeds = self.lock();
        let feed = feeds.get(&name(kind)).filter(|feed| feed.since <= from)?;
        let steps = feed.recent.iter().skip_while(|(index, _)| *index <= from);
        let mut all = std::collections::BTreeSet::<ObjectId>::new();
        for (_, changed) in steps.take_while(|(index, _)| *index <= to) {
            let Changed::Some(objects) = &**changed else { return None };
            all.extend(objects);
        }
        Some(Changed::Some(all))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Feed>> {
        self.0.lock()
    }

    fn has_watchers(&self, kind: &Kind) -> bool {
        self.lock().get(&name(kind)).is_some_and(|feed| feed.steps.receiver_count() > 0)
    }

    /// Publishes a new version with its differences. `entries` is `None` if there was no watcher to compute them for. If one
    /// has joined since, nothing is published and the result is false: the caller must compute them.
    fn publish(&self, kind: &Kind, changed: &Arc<Changed>, state: &Arc<View>, entries: Option<Vec<Entry>>) -> bool {
        let mut feeds = self.lock();
        let Some(feed) = feeds.get_mut(&name(kind)) else { return true };
        if entries.is_none() && feed.steps.receiver_count() > 0 {
            return false;
        }
        feed.latest = Arc::clone(state);
        feed.recent.push_back((state.index(), Arc::clone(changed)));
        if feed.recent.len() > RECENT
            && let Some((index, _)) = feed.recent.pop_front()
        {
            feed.since = index;
        }
        if let Some(entries) = entries {
            // Fails without watchers.
            let _ = feed.steps.send(Arc::new(FeedUpdate { state: Arc::clone(state), entries }));
        }
        true
    }

    /// Removes a feed, unless a watcher has just joined.
    fn end(&self, kind: &Kind, even_if_used: bool) -> bool {
        let mut feeds = self.lock();
        let is_used = feeds.get(&name(kind)).is_some_and(|feed| feed.steps.receiver_count() > 0);
        let ends = even_if_used || !is_used;
        if ends {
            feeds.remove(&name(kind));
        }
        ends
    }
}

/// A custom kind gets another feed when its definition changes.
fn name(kind: &Kind) -> String {
    let definition = kind.custom().map(|custom| (custom.definition().id.0, custom.definition().generation));
    format!("{}/{} {definition:?}", kind.api_version(), kind.plural())
}

/// Whether the definition of a custom kind is gone or has another spec. Clients then watch again.
fn is_outdated(kind: &Kind, changed: &Changed, state: &View) -> bool {
    let Some(definition) = kind.custom().map(CustomKind::definition) else { return false };
    let is_touched =
        !matches!(changed, Changed::Some(objects) if !objects.contains(&ObjectId::Document(definition.id)));
    // The deletion of a definition counts as a generation, but its watchers must see its objects go.
    let is_same = |now: Metadata| now.generation == definition.generation || now.is_terminating();
    is_touched && !state.document_with(definition.id).is_some_and(|stored| is_same(Metadata::of(&stored)))
}

async fn run(feeds: Feeds, kind: Kind, caller: Arc<dyn Caller>, Followed { mut state, mut changes }: Followed) {
    let kind = &kind;
    use futures_util::StreamExt;
    let mut used_at = Instant::now();
    loop {
        let change = timeout(IDLE, changes.next()).await;
        let is_used = feeds.has_watchers(kind);
        if is_used {
            used_at = Instant::now();
        } else if used_at.elapsed() >= IDLE && feeds.end(kind, false) {
            return;
        }
        let change = match change {
            Ok(Some(change)) => change,
            // The manager stops: the watchers end with the feed.
            Ok(None) => break,
            Err(_) => continue,
        };
        let began = Instant::now();
        let changed = Arc::new(change.changed);
        let old = World(state);
        let new = World(Arc::clone(&change.state));
        let by = Arc::clone(&changed);
        state = change.state;
        if is_used || !feeds.publish(kind, &changed, &state, None) {
            // Only logged writes are converted. Otherwise the watchers list again, and get the webhook's error there.
            if kind.custom().is_some_and(CustomKind::has_webhook) && state.document_changes(old.0.index()).is_none() {
                break;
            }
            let Ok(kind_of_step) = conversion::of_changes(&*caller, &new, kind, old.0.index()).await else { break };
            let compute = move || delta::between(&kind_of_step, &old, &new, Some(&by));
            let Ok(entries) = skep_io::task::spawn_blocking(compute).await else {
                break;
            };
            feeds.publish(kind, &changed, &state, Some(entries));
        }
        if is_outdated(kind, &changed, &state) {
            break;
        }
        // So that watchers never take more than half of one CPU. Changes gather meanwhile.
        sleep(began.elapsed().min(MAX_PAUSE)).await;
    }
    feeds.end(kind, true);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::known;
    use crate::testing::Cluster;

    #[test]
    fn a_watcher_that_joins_during_a_change_does_not_miss_it() {
        let kind = known("Pod");
        let feeds = Feeds::default();
        let cluster = Cluster::default();
        let latest = cluster.world().0;
        let feed = Feed { steps: broadcast::Sender::new(QUEUE), latest, recent: VecDeque::new(), since: 0 };
        feeds.lock().insert(name(kind), feed);
        let changed = Arc::new(Changed::All);
        let state = cluster.world().0;
        assert!(feeds.publish(kind, &changed, &state, None), "nobody watches");
        let mut steps = feeds.lock()[&name(kind)].steps.subscribe();
        assert!(!feeds.publish(kind, &changed, &state, None), "the differences are needed");
        assert!(steps.is_empty() && feeds.publish(kind, &changed, &state, Some(Vec::new())));
        assert!(steps.try_recv().is_ok());
    }
}
