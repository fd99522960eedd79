//! Versions of the state that clients know.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_core::view::View;
use tokio::time::Instant;

use crate::kinds::Kind;

type State = Arc<View>;

/// How long a version is kept from which a watch can begin.
const KEPT: Duration = Duration::from_secs(300);
/// Versions that are kept at most. Each costs some kilobytes for each task that changed after it.
const MAX_KEPT: usize = 256;

/// Versions that were sent to clients, by their index, so that a watch can begin there.
#[derive(Default)]
pub struct History(Mutex<BTreeMap<u64, Kept>>);

struct Kept {
    /// When it was last sent to a client.
    at: Instant,
    state: Arc<View>,
    /// The earliest version from which several events led to this one at once, by kind.
    batches: HashMap<&'static str, Arc<View>>,
}

impl History {
    /// Retains a version that is sent to a client.
    pub fn keep(&self, state: &Arc<View>) {
        self.change(state, |_| {});
    }

    /// As [`Self::keep`], unless watches of the kind begin from the log of changes alone.
    pub fn keep_for(&self, kind: &Kind, state: &Arc<View>) {
        if !kind.is_plain() {
            self.keep(state);
        }
    }

    /// Retains the two ends of several events. A client that is cut off between them continues from the earlier one.
    pub fn keep_batch(&self, kind: &'static str, from: &Arc<View>, to: &Arc<View>) {
        self.change(to, |kept| {
            if kept.batches.get(kind).is_none_or(|known| known.index() > from.index()) {
                kept.batches.insert(kind, Arc::clone(from));
            }
        });
    }

    fn change(&self, state: &Arc<View>, change: impl FnOnce(&mut Kept)) {
        let mut all = self.lock();
        let now = Instant::now();
        let new = || Kept { at: now, state: Arc::clone(state), batches: HashMap::new() };
        let kept = all.entry(state.index()).or_insert_with(new);
        kept.at = now;
        change(kept);
        all.retain(|_, kept| now.duration_since(kept.at) < KEPT);
        while all.len() > MAX_KEPT {
            all.pop_first();
        }
    }

    pub fn at(&self, index: u64) -> Option<Arc<View>> {
        self.lock().get(&index).map(|kept| Arc::clone(&kept.state))
    }

    /// For a client that continues from `index`: a version of which it knows everything, and the first one that it does
    /// not know more than, if that is kept.
    pub fn around(&self, kind: &str, index: u64) -> Option<(State, Option<State>)> {
        let all = self.lock();
        let before = all.range(..=index).next_back().map(|(_, kept)| &kept.state);
        let later = all.range((Bound::Excluded(index), Bound::Unbounded));
        let batches = later.filter_map(|(_, kept)| kept.batches.get(kind)).filter(|from| from.index() <= index);
        let known = batches.chain(before).min_by_key(|state| state.index())?;
        Some((Arc::clone(known), all.range(index..).next().map(|(_, kept)| Arc::clone(&kept.state))))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Kept>> {
        self.0.lock()
    }
}
