//! Where the writer publishes versions of the state and readers get them.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::State;
use super::{Changes, Ring, Touched};

/// Memory for the changes that are remembered for watchers, in bytes. At 10,000 changes a second, many in one entry, a
/// watcher may lag by 13 s and still receive only the differences.
const RING: usize = 4 << 20;

/// The published state.
pub struct Store {
    current: ArcSwap<State>,
    ring: Mutex<Ring>,
    index: watch::Sender<u64>,
    version_risen_at: watch::Sender<u64>,
}

impl Default for Store {
    fn default() -> Self {
        Self {
            current: ArcSwap::default(),
            ring: Mutex::new(Ring::new(RING)),
            index: watch::Sender::new(0),
            version_risen_at: watch::Sender::new(0),
        }
    }
}

impl Store {
    /// The latest version: consistent and immutable.
    pub fn view(&self) -> Arc<State> {
        self.current.load_full()
    }

    /// The latest version, and a watch that reports every change after it.
    pub fn view_and_watch(self: &Arc<Self>) -> (Arc<State>, Watch) {
        let published = self.index.subscribe();
        let mut ring = self.ring();
        let view = self.view();
        ring.hold(view.index());
        let watch = Watch { store: Arc::clone(self), seen: view.index(), published };
        (view, watch)
    }

    /// The index of the last entry since the start that has raised the cluster version, or 0.
    pub fn version_rises(&self) -> watch::Receiver<u64> {
        self.version_risen_at.subscribe()
    }

    pub(super) fn publish_version_rise(&self, index: u64) {
        self.version_risen_at.send_replace(index);
    }

    /// Publishes a version. `touched` are all changes since the last one; `None` after a restore, when everything may
    /// differ.
    pub(super) fn publish(&self, state: State, touched: Option<Touched>) {
        let index = state.index();
        {
            let mut ring = self.ring();
            match touched {
                Some(touched) => ring.push(touched),
                None => ring.reset(index),
            }
            self.current.store(Arc::new(state));
        }
        self.index.send_replace(index);
    }

    /// Versions are published under this lock, so a view that is taken under it matches the ring.
    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock()
    }
}

/// Reports changes since the last call.
pub struct Watch {
    store: Arc<Store>,
    seen: u64,
    published: watch::Receiver<u64>,
}

impl Watch {
    /// Waits for a newer version, and returns it with the changes. `None` when the store no longer exists.
    ///
    /// # Cancel safety
    /// Safe: no change is lost.
    pub async fn next(&mut self) -> Option<(Arc<State>, Changes)> {
        let seen = self.seen;
        self.published.wait_for(|index| *index > seen).await.ok()?;
        let mut ring = self.store.ring();
        let view = self.store.view();
        let changes = ring.since(seen);
        self.seen = view.index();
        ring.hold(self.seen);
        ring.release(seen);
        Some((view, changes))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.store.ring().release(self.seen);
    }
}
