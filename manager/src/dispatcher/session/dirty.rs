//! Which keys a session must send again, and how soon.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skep_proto::model::{DocumentId, NetworkId, NodeId, ServiceId};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::dispatcher::directory::Owner;

/// A change is collected for one more debounce period for each so many nodes that get it.
const NODES_PER_PERIOD: usize = 10;
/// The most periods: a second.
const LONGEST: u32 = 200;

/// Keys that may have changed for one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DirtyKeys {
    /// All keys: the session has just begun, or is too far behind.
    pub all: bool,
    /// Positions of tasks that are, or were, assigned to the node.
    pub own: BTreeSet<u32>,
    pub endpoints: BTreeSet<Owner>,
    pub services: BTreeSet<ServiceId>,
    pub networks: BTreeSet<NetworkId>,
    pub nodes: BTreeSet<NodeId>,
    /// The cluster's own record.
    pub cluster: bool,
    pub volumes: bool,
    pub pod_documents: bool,
    pub certificates: BTreeSet<DocumentId>,
}

/// For how many debounce periods after a session's last step a change is collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delay(u32);

impl Delay {
    pub const SHORTEST: Self = Self(1);

    /// For a change that `nodes` get. Without this, a burst would cost a message for each change and node.
    pub fn among(nodes: usize) -> Self {
        Self(u32::try_from(nodes / NODES_PER_PERIOD).unwrap_or(LONGEST).clamp(1, LONGEST))
    }
}

/// The dirty keys of one session. The lock is held for updates only and never across an await.
#[derive(Debug, Default)]
pub struct DirtyCell {
    /// With the shortest delay of the keys; `None` without any.
    dirty: Mutex<(DirtyKeys, Option<Delay>)>,
    wake: Notify,
}

impl DirtyCell {
    /// Takes all dirty keys.
    pub fn take(&self) -> DirtyKeys {
        std::mem::take(&mut *self.lock()).0
    }

    /// Waits until a key is dirty, and its delay after `last_step` has passed. So a change after a pause is sent at once.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait(&self, last_step: Instant, debounce: Duration) {
        loop {
            let due = self.lock().1.map(|Delay(periods)| last_step + debounce * periods);
            match due {
                None => self.wake.notified().await,
                Some(due) if Instant::now() < due => tokio::select! {
                    () = self.wake.notified() => {}
                    () = sleep_until(due) => {}
                },
                Some(_) => return,
            }
        }
    }

    pub fn mark(&self, delay: Delay, mark: impl FnOnce(&mut DirtyKeys)) {
        let mut dirty = self.lock();
        mark(&mut dirty.0);
        if dirty.1.is_none_or(|before| delay < before) {
            dirty.1 = Some(delay);
            drop(dirty);
            self.wake.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, (DirtyKeys, Option<Delay>)> {
        self.dirty.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_many_nodes_get_is_collected_until_it_is_due_or_an_urgent_key_is_dirty() {
        let (cell, began, debounce) = (DirtyCell::default(), Instant::now(), Duration::from_millis(5));
        let mark_node = |id| cell.mark(Delay::among(10_000), |dirty| dirty.nodes.extend([NodeId(id)]));
        mark_node(1);
        cell.wait(began, debounce).await;
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        assert_eq!(cell.take().nodes.len(), 1);

        let last_step = Instant::now() - debounce;
        mark_node(2);
        assert!(cell.wait(last_step, debounce).now_or_never().is_none());
        cell.mark(Delay::SHORTEST, |dirty| dirty.cluster = true);
        assert!(cell.wait(last_step, debounce).now_or_never().is_some());
        assert_eq!(cell.take().nodes, BTreeSet::from([NodeId(2)]));
        assert!(cell.wait(last_step, debounce).now_or_never().is_none(), "nothing is dirty");
    }
}
