//! Connects the containers of tasks with the node's [`History`].
//!
//! A removal does not wait for the archive. The removed container's directory keeps its record and its log until the
//! archiver releases them, also across a restart of the daemon.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::ContainerId;
use skep_proto::model::history::{Failure, HistoryQuery, LogBatch, Origin, Pattern};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::oneshot;

use super::record::Record;
use super::run::{self, Paths};
use super::{Containers, blocking};
use crate::history::{self, Archiver, History, LiveLog, LiveLogs, LogState, Pace};

/// Pauses between two rounds of the archiver. The default log of a container holds at least 20 MB.
const BUSY: Duration = Duration::from_millis(500);
const QUIET: Duration = Duration::from_secs(5);
const UNUSED: Duration = Duration::from_secs(3600);

/// The logs of removed containers, each with the sender that lets it be deleted.
#[derive(Default)]
pub(super) struct RemovedLogs(Mutex<BTreeMap<ContainerId, (LiveLog, oneshot::Sender<()>)>>);

impl RemovedLogs {
    fn all(&self) -> MutexGuard<'_, BTreeMap<ContainerId, (LiveLog, oneshot::Sender<()>)>> {
        // Changed by single inserts and removals.
        self.0.lock()
    }

    /// Lists a log that `step` brings to its path. Nobody sees the list in between.
    pub fn add(
        &self,
        log: LiveLog,
        step: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Option<oneshot::Receiver<()>>> {
        let mut all = self.all();
        step()?;
        if !log.path.exists() {
            return Ok(None);
        }
        let (release, released) = oneshot::channel();
        all.insert(log.container, (LiveLog { state: LogState::Removed, ..log }, release));
        Ok(Some(released))
    }
}

/// Deletes the directory of a removed container: its layer at once, and its log when that is `released`.
pub(super) async fn remove_files(trash: Paths, released: Option<oneshot::Receiver<()>>) -> io::Result<()> {
    let Some(released) = released else { return blocking(move || run::remove_files(&trash)).await };
    let paths = trash.clone();
    blocking(move || run::remove_folders(&paths)).await?;
    match released.await {
        Ok(()) => blocking(move || run::remove_all(&trash.dir)).await,
        // The daemon stops, and the next one finds the log.
        Err(_) => Ok(()),
    }
}

impl Record {
    /// `None` for a plain container, and for one whose log may not be read.
    pub(super) fn live_log(&self, paths: &Paths) -> Option<LiveLog> {
        let origin = Origin::of(&self.config)?;
        let files = self.log_settings().ok().filter(|settings| settings.readable)?.files?;
        let container = self.config.id;
        let state = if self.state.pid == 0 { LogState::Stopped } else { LogState::Growing };
        Some(LiveLog { container, origin, path: paths.log(&container.to_string()), max_size: files.max_size, state })
    }
}

impl LiveLogs for Containers {
    fn list(&self) -> Vec<LiveLog> {
        // In this order, because a log is among the removed ones before its container leaves the index.
        let entries = self.entries();
        let logs = entries.iter().filter_map(|entry| entry.read(|record| record.live_log(&entry.paths)));
        let mut logs: BTreeMap<_, _> = logs.map(|log| (log.container, log)).collect();
        logs.extend(self.inner.removed_logs.all().iter().map(|(id, (log, _))| (*id, log.clone())));
        logs.into_values().collect()
    }

    fn release(&self, container: ContainerId) {
        if let Some((_, release)) = self.inner.removed_logs.all().remove(&container) {
            // Fails if the removal of the other files has failed; the next start repeats both.
            let _ = release.send(());
        }
    }
}

impl Containers {
    /// Keeps the history of tasks from now on. [`Self::archive_logs`] must run then. A second call changes nothing.
    pub fn keep_history(&self, history: History) {
        self.inner.history.get_or_init(|| Arc::new(history));
    }

    pub fn history(&self) -> io::Result<Arc<History>> {
        self.inner.history.get().cloned().ok_or_else(|| io::Error::other("this engine keeps no history"))
    }

    /// As [`History::search`].
    pub fn search_logs(
        &self,
        query: HistoryQuery,
        pattern: Option<Pattern>,
    ) -> io::Result<BoxStream<'static, io::Result<LogBatch>>> {
        self.history()?.search(Arc::new(self.clone()), query, pattern, self.inner.config.clock)
    }

    /// Records a failure with the last lines of these containers.
    pub async fn record_failure(&self, failure: Failure, containers: &[ContainerId]) -> io::Result<()> {
        let Some(history) = self.inner.history.get().cloned() else { return Ok(()) };
        let entries = containers.iter().filter_map(|id| self.entry(*id).ok());
        let logs = entries.filter_map(|entry| Some(entry.read(|record| record.live_log(&entry.paths))?.path)).collect();
        // The cause is worth keeping without its lines.
        blocking(move || {
            history.record_failure(&Failure { lines: history::last_lines(logs).unwrap_or_default(), ..failure })
        })
        .await
    }

    /// Runs the archiver. Never returns.
    pub async fn archive_logs(&self) {
        let Ok(history) = self.history() else { return std::future::pending().await };
        let archiver = Arc::new(Mutex::new(Archiver::new(history, Arc::new(self.clone()))));
        let mut events = self.events();
        let mut was_failing = false;
        loop {
            while matches!(events.try_recv(), Ok(_) | Err(TryRecvError::Lagged(_))) {}
            let archiver = archiver.clone();
            let root = self.inner.config.root.clone();
            let now = (self.inner.config.clock)();
            let shortage = move || {
                let bytes =
                    |disk: rustix::fs::StatVfs| [disk.f_bavail, disk.f_blocks].map(|n| n.saturating_mul(disk.f_frsize));
                rustix::fs::statvfs(&root).map(bytes).map_or(0, |[free, whole]| history::shortage(free, whole))
            };
            let round = blocking(move || archiver.lock().round(now, &shortage)).await;
            if let Some(error) = round.as_ref().err()
                && !was_failing
            {
                tracing::warn!(%error, "cannot archive the logs of tasks");
            }
            was_failing = round.is_err();
            match round.unwrap_or(Pace::Quiet) {
                Pace::Behind => {}
                Pace::Busy => tokio::time::sleep(BUSY).await,
                Pace::Quiet => tokio::time::sleep(QUIET).await,
                Pace::Unused => {
                    drop(tokio::time::timeout(UNUSED, events.recv()).await);
                    tokio::time::sleep(BUSY).await;
                }
            }
        }
    }
}
