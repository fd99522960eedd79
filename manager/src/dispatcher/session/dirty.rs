//! Which keys a session must send again, and how soon.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::{DocumentId, NetworkId, NodeId, ServiceId};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::dispatcher::directory::Owner;

/// A change is collected for one more debounce period for each so many nodes that get it.
const NODES_PER_PERIOD: usize = 10;
/// The most periods: a second.
const LONGEST: u32 = 200;
/// With more dirty sessions than this, changes that can wait are collected for one more period for each of them.
const SHORT_BACKLOG: usize = 128;
/// Beyond a second, so many of those sessions are served in a period: a manager sends them 1,000 messages a second.
const BUDGET: usize = 5;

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
    pub gateway_documents: BTreeSet<DocumentId>,
}

/// For how long after a session's last step a change is collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Delay {
    /// Orders for the node's own tasks: as urgent, and with a queue of their own in [`Turns`](super::turns::Turns).
    Orders,
    /// One debounce period.
    Urgent,
    /// So many periods, or more while the [`Backlog`] is long.
    Periods(u32),
}

impl Delay {
    /// For a change that `nodes` get. Without this, a burst would cost a message for each change and node.
    pub fn among(nodes: usize) -> Self {
        Self::Periods(periods(nodes / NODES_PER_PERIOD))
    }

    fn periods(self, backlog: &Backlog) -> u32 {
        match self {
            Self::Orders | Self::Urgent => 1,
            Self::Periods(own) => {
                let sessions = backlog.0.load(Ordering::Relaxed);
                let within_budget = u32::try_from(sessions / BUDGET).ok().filter(|periods| *periods > LONGEST);
                within_budget.unwrap_or_else(|| own.max(periods(sessions.saturating_sub(SHORT_BACKLOG))))
            }
        }
    }
}

fn periods(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(LONGEST).clamp(1, LONGEST)
}

/// The number of a manager's sessions that have dirty keys. Many changes that each concern few nodes add up in it.
#[derive(Debug, Clone, Default)]
pub struct Backlog(Arc<AtomicUsize>);

/// The dirty keys of one session. The lock is held for updates only and never across an await.
#[derive(Debug)]
pub struct DirtyCell {
    dirty: Mutex<Marked>,
    wake: Notify,
    backlog: Backlog,
}

#[derive(Debug, Default)]
struct Marked {
    keys: DirtyKeys,
    /// The shortest delay of the keys; `None` if none is dirty.
    delay: Option<Delay>,
}

impl Drop for DirtyCell {
    fn drop(&mut self) {
        self.take();
    }
}

impl DirtyCell {
    pub fn new(backlog: &Backlog) -> Self {
        Self { dirty: Mutex::default(), wake: Notify::new(), backlog: backlog.clone() }
    }

    /// Takes all dirty keys.
    pub fn take(&self) -> DirtyKeys {
        let Marked { keys, delay } = std::mem::take(&mut *self.lock());
        self.backlog.0.fetch_sub(delay.is_some().into(), Ordering::Relaxed);
        keys
    }

    /// Waits until a key is dirty, and its delay after `last_step` has passed. So a change after a pause is sent at once.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait(&self, last_step: Instant, debounce: Duration) {
        loop {
            let due = self.lock().delay.map(|delay| last_step + debounce * delay.periods(&self.backlog));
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

    /// Waits until a key is marked with [`Delay::Orders`].
    pub async fn wait_for_orders(&self) {
        while self.lock().delay != Some(Delay::Orders) {
            self.wake.notified().await;
        }
    }

    pub fn mark(&self, delay: Delay, mark: impl FnOnce(&mut DirtyKeys)) {
        let mut dirty = self.lock();
        mark(&mut dirty.keys);
        if dirty.delay.is_none_or(|before| delay < before) {
            self.backlog.0.fetch_add(dirty.delay.replace(delay).is_none().into(), Ordering::Relaxed);
            drop(dirty);
            self.wake.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Marked> {
        self.dirty.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_many_nodes_get_is_collected_until_it_is_due_or_an_urgent_key_is_dirty() {
        let cell = DirtyCell::new(&Backlog::default());
        let began = Instant::now();
        let debounce = Duration::from_millis(5);
        let mark_node = |id| cell.mark(Delay::among(10_000), |dirty| dirty.nodes.extend([NodeId(id)]));
        mark_node(1);
        cell.wait(began, debounce).await;
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        assert_eq!(cell.take().nodes.len(), 1);

        let last_step = Instant::now() - debounce;
        mark_node(2);
        assert!(cell.wait(last_step, debounce).now_or_never().is_none());
        cell.mark(Delay::Urgent, |dirty| dirty.cluster = true);
        assert!(cell.wait(last_step, debounce).now_or_never().is_some());
        assert_eq!(cell.take().nodes, BTreeSet::from([NodeId(2)]));
        assert!(cell.wait(last_step, debounce).now_or_never().is_none(), "nothing is dirty");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_backlog_delays_all_but_urgent_changes() {
        let backlog = Backlog::default();
        let debounce = Duration::from_millis(5);
        let mut cells: Vec<_> = (0..400).map(|_| DirtyCell::new(&backlog)).collect();
        cells.iter().for_each(|cell| cell.mark(Delay::among(1), |dirty| dirty.cluster = true));
        cells[1].mark(Delay::Urgent, |dirty| dirty.volumes = true);
        let wait = async |cell: &DirtyCell| {
            let began = Instant::now();
            cell.wait(began, debounce).await;
            began.elapsed()
        };
        assert_eq!([wait(&cells[0]).await, wait(&cells[1]).await], [Duration::from_secs(1), debounce]);
        let more: Vec<_> = (400..3000).map(|_| DirtyCell::new(&backlog)).collect();
        more.iter().for_each(|cell| cell.mark(Delay::among(1), |dirty| dirty.cluster = true));
        assert_eq!([wait(&cells[0]).await, wait(&cells[1]).await], [Duration::from_secs(3), debounce]);
        drop(more);
        cells.truncate(200);
        cells[100..].iter().for_each(|cell| drop(cell.take()));
        assert_eq!(wait(&cells[0]).await, debounce, "sessions that have ended or had their step do not count");
    }
}
