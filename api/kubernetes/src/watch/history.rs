//! Versions of the state that clients know.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use skep_backend::state::ClusterState;
use tokio::time::Instant;

/// How long a version is kept from which a watch can begin.
const KEPT: Duration = Duration::from_secs(300);
/// Versions that are kept at most. Each costs some kilobytes for each task that changed after it.
const MAX_KEPT: usize = 256;

/// Versions that lists were answered from, by their index, so that a watch can begin there.
#[derive(Default)]
pub struct History(Mutex<Versions>);

/// Each version has the time at which it was last sent to a client.
type Versions = BTreeMap<u64, (Instant, Arc<dyn ClusterState>)>;

impl History {
    /// Retains a version that is sent to a client.
    pub fn keep(&self, state: &Arc<dyn ClusterState>) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        kept.insert(state.index(), (now, Arc::clone(state)));
        kept.retain(|_, (at, _)| now.duration_since(*at) < KEPT);
        while kept.len() > MAX_KEPT {
            kept.pop_first();
        }
    }

    /// The latest version that is not newer than `index`.
    pub fn before(&self, index: u64) -> Option<Arc<dyn ClusterState>> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.range(..=index).next_back().map(|(_, (_, state))| Arc::clone(state))
    }
}
