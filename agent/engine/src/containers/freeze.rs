//! Freezes the writers of volumes for a limited time. Unlike a pause, this has no status and no event.
//!
//! A freeze belongs to its connection to the shim, and ends with it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use skep_io::task::boxed;
use skep_proto::model::ContainerId;
use skep_shim::clock::{boot_time, nanos};
use skep_shim::protocol::{Answer, Freeze, FrozenSince, Op, Thaw};
use tokio::time::timeout;

use super::entry::Entry;
use super::shim::{ANSWER_TIMEOUT, Connection, ShimError};
use super::{ContainerError, Containers};

/// A freeze excuses a failed probe if it took this part of the probe's time. If any overlap did, regular short freezes
/// would hide a container whose probes hang.
const EXCUSING_PART: u32 = 10;

/// Frozen containers. Dropping it thaws them.
pub struct Frozen {
    shims: Vec<(Arc<Entry>, Connection)>,
    _writers: Vec<NoRestart>,
}

/// Keeps the restart policy from starting a container.
struct NoRestart(Arc<Entry>);

impl Containers {
    /// Freezes the running containers that mount one of the volumes for writing; their shims thaw them after `at_most`.
    /// Restart policies wait for the thaw. The caller prevents other starts. An absolute path stands for the binds
    /// at or below it.
    ///
    /// # Errors
    /// When a container does not freeze in time; [`ContainerError::Conflict`] for a shim of an earlier release.
    pub async fn freeze_writers(&self, volumes: &[String], at_most: Duration) -> Result<Frozen, ContainerError> {
        let mut writers = self.entries();
        writers.retain(|entry| entry.read(|record| volumes.iter().any(|source| record.writes_to(source))));
        let writers: Vec<NoRestart> = writers.into_iter().map(NoRestart::new).collect();
        // Restarts in progress end first, before any container stands still.
        for NoRestart(entry) in &writers {
            drop(entry.run_state.lock().await);
        }
        let shims = try_join_all(writers.iter().map(|NoRestart(entry)| freeze(entry.clone(), at_most))).await?;
        Ok(Frozen { shims: shims.into_iter().flatten().collect(), _writers: writers })
    }

    /// Whether a freeze or an expired lease explains the failure of a probe that began at this [`boot_time`].
    pub async fn was_frozen_since(&self, id: ContainerId, began: Duration) -> bool {
        let Ok(entry) = self.entry(id) else { return false };
        if entry.read(|record| record.written_volumes().next().is_none() && !record.writes_to("/")) {
            return false;
        }
        let least = boot_time().saturating_sub(began) / EXCUSING_PART;
        let request = Op::FrozenSince(FrozenSince { since_nanos: nanos(began) });
        let asked = timeout(ANSWER_TIMEOUT, ask_running(&entry, request)).await;
        matches!(asked, Ok(Ok(Some((_, Answer::FrozenFor(frozen))))) if frozen.nanos > nanos(least))
    }

    /// The containers that mount a wanted volume for writing, whether they run or not.
    pub(super) fn writers(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Arc<Entry>> {
        let mut writers = self.entries();
        writers.retain(|entry| entry.read(|record| record.written_volumes().any(&is_wanted)));
        writers
    }
}

impl Frozen {
    /// # Errors
    /// When a container may have run since the freeze. All are thawed in any case.
    pub async fn thaw(mut self) -> Result<(), ContainerError> {
        join_all(self.shims.iter_mut().map(|(entry, shim)| thaw(entry, shim))).await.into_iter().collect()
    }
}

impl NoRestart {
    fn new(entry: Arc<Entry>) -> Self {
        entry.freezes.fetch_add(1, Ordering::SeqCst);
        Self(entry)
    }
}

impl Drop for NoRestart {
    fn drop(&mut self) {
        self.0.freezes.fetch_sub(1, Ordering::SeqCst);
    }
}

async fn freeze(entry: Arc<Entry>, at_most: Duration) -> Result<Option<(Arc<Entry>, Connection)>, ContainerError> {
    let request = Op::Freeze(Freeze { at_most_nanos: nanos(at_most) });
    let limit = at_most.saturating_add(ANSWER_TIMEOUT);
    let asked = within(limit, ask_running(&entry, request)).await.map_err(|e| failure("freezing", &entry, e))?;
    Ok(asked.map(|(shim, _)| (entry, shim)))
}

async fn thaw(entry: &Entry, shim: &mut Connection) -> Result<(), ContainerError> {
    within(ANSWER_TIMEOUT, shim.ask(Op::Thaw(Thaw {}))).await.map(drop).map_err(|e| failure("thawing", entry, e))
}

/// Sends a request on a new connection; `None` if the container does not run, or ends first.
#[boxed]
pub(super) async fn ask_running(entry: &Entry, op: Op) -> Result<Option<(Connection, Answer)>, ShimError> {
    let mut progress = entry.progress.subscribe();
    let exits = progress.borrow().exits;
    let ask = async {
        let mut shim = Connection::open(&entry.paths.run()).await?;
        shim.ask(op).await.map(|answer| Some((shim, answer)))
    };
    let answered = async {
        match ask.await {
            // A container may outlive its shim, until the supervisor has killed it.
            Err(ShimError::Disconnected(_)) => std::future::pending().await,
            other => other,
        }
    };
    tokio::select! {
        biased;
        _ = progress.wait_for(|p| !p.running || p.exits > exits) => Ok(None),
        answer = answered => answer,
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, ShimError>>,
) -> Result<T, ShimError> {
    timeout(limit, request).await.map_err(|elapsed| ShimError::Disconnected(elapsed.into()))?
}

/// A container keeps its shim through upgrades, so that shim may lack a request.
pub(super) fn restart_needed(entry: &Entry) -> ContainerError {
    let name = entry.read(|record| record.config.name.clone());
    ContainerError::Conflict(format!("restart the container {name}: its shim is of an earlier release"))
}

pub(super) fn failure(context: &'static str, entry: &Entry, error: ShimError) -> ContainerError {
    if error.is_unsupported() {
        return restart_needed(entry);
    }
    let name = entry.read(|record| record.config.name.clone());
    ContainerError::internal(context, io::Error::other(format!("container {name}: {}", skep_proto::chain(&error))))
}
