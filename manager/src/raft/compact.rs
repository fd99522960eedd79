//! Decides when a snapshot is written, and how much of the log is kept behind it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio_util::sync::CancellationToken;

use super::node::Shared;
use super::types::LogId;

/// Time between two checks while entries are written. At 200 MB/s of log, the limit is exceeded by up to 50 MB.
const LOOK: Duration = Duration::from_millis(250);

/// Bytes of log that are always kept.
const SMALL: u64 = 1 << 20;

/// Snapshot settings that the operator may change at run time.
#[derive(Debug)]
pub struct Retention {
    /// Number of entries after which a snapshot is due.
    pub(super) interval: AtomicU64,
    /// Number of snapshots that are kept besides the latest.
    pub(super) older: AtomicUsize,
}

impl Retention {
    /// Sets how many entries cause a snapshot, and how many older ones are kept from the next snapshot on.
    pub fn set(&self, interval: u64, older: u64) {
        self.interval.store(interval, Ordering::Relaxed);
        self.older.store(usize::try_from(older).unwrap_or(usize::MAX), Ordering::Relaxed);
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self { interval: AtomicU64::new(10_000), older: AtomicUsize::new(0) }
    }
}

/// An amount of log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Growth {
    pub bytes: u64,
    pub entries: u64,
}

/// Whether a snapshot is due: the log has grown by one of the limits, and by at least the size of the last snapshot. So
/// writing snapshots never costs more than writing the log.
pub(super) fn is_due(grown: Growth, limit: Growth, last_snapshot: u64) -> bool {
    (grown.bytes >= limit.bytes || grown.entries >= limit.entries) && grown.bytes >= last_snapshot
}

/// Bytes of log that are kept behind a snapshot of this size. A follower that lacks more gets the snapshot sooner than
/// the log, all of which is in memory.
fn kept(snapshot: u64, limit: u64) -> u64 {
    snapshot.max(SMALL).min(limit)
}

/// Triggers snapshots and purges until `stop`. At most `behind` stays of the log that a snapshot contains.
pub(super) async fn keep(shared: Arc<Shared>, after_bytes: u64, behind: Growth, stop: CancellationToken) {
    let mut at_last = 0;
    let mut last_seen = None;
    // Index at which the last snapshot was requested.
    let mut asked = 0;
    let mut entries = shared.applied.clone();
    loop {
        let (snapshot, applied) = {
            let metrics = shared.raft.metrics();
            let metrics = metrics.borrow_watched();
            let index = |id: &Option<LogId>| id.as_ref().map(|id| id.index);
            (index(&metrics.snapshot), index(&metrics.last_applied).unwrap_or_default())
        };
        let size = shared.snapshots.current().map_or(0, |(_, file)| file.length);
        if let Some(index) = snapshot.filter(|index| last_seen < Some(*index)) {
            last_seen = Some(index);
            let by_bytes = shared.log.purge_point(kept(size, behind.bytes), index);
            if let Some(point) = by_bytes.max(index.checked_sub(behind.entries)) {
                // An error means that the member has stopped, which is reported elsewhere.
                let _ = shared.raft.trigger().purge_log(point).await;
            }
        }
        let appended = shared.log.appended_bytes();
        let interval = shared.snapshots.retention().interval.load(Ordering::Relaxed).max(1);
        let since = applied.saturating_sub(snapshot.unwrap_or_default().max(asked));
        let grown = Growth { bytes: appended - at_last, entries: since };
        if is_due(grown, Growth { bytes: after_bytes, entries: interval }, size) {
            asked = applied;
            at_last = appended;
            let _ = shared.raft.trigger().snapshot().await;
        }
        let is_written = snapshot.unwrap_or_default() >= asked;
        let next = async {
            // Only entries make the log grow.
            if is_written && entries.changed().await.is_err() {
                std::future::pending().await
            }
            tokio::time::sleep(LOOK).await;
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = next => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Growth, SMALL, is_due, kept};

    #[test]
    fn as_much_log_is_kept_as_the_snapshot_has() {
        assert_eq!([kept(0, 64 << 20), kept(5 << 20, 64 << 20), kept(90 << 20, 64 << 20)], [SMALL, 5 << 20, 64 << 20]);
        assert_eq!(kept(0, 100), 100, "less where less is set");
    }

    #[test]
    fn a_snapshot_is_due_by_bytes_or_entries_but_not_before_the_log_has_its_size() {
        let limit = Growth { bytes: 100, entries: 10 };
        let is_due = |bytes, entries, last| is_due(Growth { bytes, entries }, limit, last);
        assert!(!is_due(99, 9, 0));
        assert!(is_due(100, 1, 0));
        assert!(!is_due(100, 10, 500));
        assert!(is_due(500, 1, 500));
        assert!(is_due(50, 10, 50));
    }
}
