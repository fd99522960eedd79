//! Measures containers while somebody watches them: once a second each, for any number of watchers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::ContainerId;
use skep_proto::model::engine::NetworkMode;
use skep_proto::model::stats::{Measured, Measurement};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::entry::Entry;
use super::{ContainerError, Containers};
use crate::runtime::usage::{NodeCpu, Probe};

/// Time between two measurements, as with Docker.
const INTERVAL: Duration = Duration::from_secs(1);

/// The latest measurement of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Reading {
    /// The first measurement is not complete.
    #[default]
    Pending,
    NotRunning,
    Measured(Measured),
}

/// Containers that somebody watches.
#[derive(Default)]
pub(super) struct Watched {
    senders: Mutex<HashMap<ContainerId, watch::Sender<Reading>>>,
    node: Arc<NodeCpu>,
}

impl Watched {
    fn senders(&self) -> MutexGuard<'_, HashMap<ContainerId, watch::Sender<Reading>>> {
        // Changed by single inserts and removals.
        self.senders.lock()
    }
}

impl Containers {
    /// Subscribes to measurements of a container, until it is removed. The first one is made at once.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub fn stats(&self, id: ContainerId) -> Result<watch::Receiver<Reading>, ContainerError> {
        let entry = self.entry(id)?;
        let mut senders = self.inner.watched.senders();
        // Without watchers, the last measurement is one that an earlier request got.
        if let Some(sender) = senders.get(&id).filter(|sender| sender.receiver_count() > 0) {
            return Ok(sender.subscribe());
        }
        let sender = watch::Sender::new(Reading::Pending);
        let receiver = sender.subscribe();
        senders.insert(id, sender.clone());
        drop(senders);
        skep_io::task::spawn(self.clone().measure(entry, sender));
        Ok(receiver)
    }

    async fn measure(self, entry: Arc<Entry>, sender: watch::Sender<Reading>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut probe = None;
        let mut before = None;
        loop {
            timer.tick().await;
            if !self.is_watched(&entry, &sender) {
                return;
            }
            let reading = match entry.state().pid {
                0 => {
                    probe = None;
                    before = None;
                    Reading::NotRunning
                }
                pid => {
                    let kept = probe.take().filter(|probe: &Probe| probe.pid() == pid);
                    if kept.is_none() {
                        before = None;
                    }
                    let Some((used, measurement)) = self.read(&entry, pid, kept).await else { continue };
                    let now = Arc::new(measurement);
                    probe = Some(used);
                    Reading::Measured(Measured { before: before.replace(now.clone()), now })
                }
            };
            sender.send_replace(reading);
        }
    }

    /// Whether anybody receives the next measurement. Otherwise the container is forgotten.
    fn is_watched(&self, entry: &Entry, sender: &watch::Sender<Reading>) -> bool {
        let mut senders = self.inner.watched.senders();
        let is_watched = sender.receiver_count() > 0 && !entry.progress.borrow().removed;
        if !is_watched && senders.get(&entry.id).is_some_and(|current| current.same_channel(sender)) {
            senders.remove(&entry.id);
        }
        is_watched
    }

    /// `None` only if the daemon stops.
    async fn read(&self, entry: &Entry, pid: u32, probe: Option<Probe>) -> Option<(Probe, Measurement)> {
        let cgroups = self.cgroups_of(entry);
        let id = entry.id.to_string();
        let node = self.inner.watched.node.clone();
        let memory = self.inner.memory;
        let has_network = entry.record().network != NetworkMode::Host;
        let work = move || {
            let mut probe = probe.unwrap_or_else(|| Probe::open(&cgroups, &id, pid, has_network));
            let measurement = probe.measure(&node, memory);
            (probe, measurement)
        };
        skep_io::task::spawn_blocking(work).await.ok()
    }
}
