//! The replicated log on disk: segment files, one writer, and all entries since the last purge in memory.
//!
//! ```text
//! openraft ──append, vote, purge──► LogStore ──queue──► appender thread ──one write, one flush a batch──► segment
//!    ▲                                 │ entries can be read at once                    │
//!    └──────── reads: memory only ◄────┘          flushed: callback ◄──────────────────┘
//! ```
//! Invariants: entries in memory are consecutive; a callback is called only after its bytes are flushed; a disk error
//! is final.

mod appender;
mod arena;
pub mod fuzz;
mod record;
mod recover;
mod segment;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use appender::{Appender, Op};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use recover::State;
use skep_io::thread::Workers;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::disk::Disk;
use super::pace::SharedPace;
use super::types::{Entry, LogId, TypeConfig, Vote};

pub use record::{DecodeError, Seal};
pub use recover::RecoverError;
pub use segment::SegmentSizes;

/// Operations that may wait for the disk. openraft keeps far fewer in flight.
const QUEUE: usize = 1024;
/// Payload bytes in one message to a follower. The last entry may exceed this.
const READ_BYTES: u64 = 1 << 20;

/// Reads the entries of a log that no member uses, oldest first.
///
/// # Errors
/// When the log cannot be read or is damaged.
pub(crate) fn read_entries(disk: &dyn Disk, seal: &Seal) -> Result<Vec<Entry>, RecoverError> {
    Ok(recover::recover(disk, seal)?.state.entries.into_iter().collect())
}

/// The log of one manager. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    state: Arc<Mutex<State>>,
    appended: Arc<std::sync::atomic::AtomicU64>,
    queue: mpsc::Sender<Op>,
    failed: watch::Receiver<Option<String>>,
    pace: Option<SharedPace>,
}

impl LogStore {
    /// Reads the log and starts its writer. Blocks meanwhile.
    pub fn open(disk: Arc<dyn Disk>, seal: Seal, sizes: SegmentSizes, workers: Workers) -> Result<Self, RecoverError> {
        let io = |source| RecoverError::Io { file: "folder".into(), source };
        let mut recovered = recover::recover(&*disk, &seal)?;
        if recovered.cut > 0 {
            tracing::info!(
                bytes = recovered.cut,
                "removed an incomplete write from the end of the raft log, left by a crash; it was never acknowledged"
            );
        }
        let (failed_tx, failed) = watch::channel(None);
        let in_background = matches!(workers, Workers::Threads);
        let appender = Appender::new(disk, seal, sizes, in_background, &mut recovered, failed_tx).map_err(io)?;
        let (queue, rx) = mpsc::channel(QUEUE);
        match workers {
            Workers::Threads => {
                std::thread::Builder::new().name("raft-log".into()).spawn(move || appender.run(rx)).map_err(io)?;
            }
            Workers::Local { delay } => {
                skep_io::task::spawn(appender.run_local(rx, delay));
            }
        }
        let appended = Arc::new(recovered.state.bytes.into());
        Ok(Self { state: Arc::new(Mutex::new(recovered.state)), appended, queue, failed, pace: None })
    }

    /// A handle that reports to `pace` when it stores a vote.
    pub(super) fn timed_by(&self, pace: SharedPace) -> Self {
        Self { pace: Some(pace), ..self.clone() }
    }

    /// The disk error that ended the log, if there was one.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.failed.clone()
    }

    /// Payload bytes in the log when it was opened and appended since. Never decreases.
    pub fn appended_bytes(&self) -> u64 {
        self.appended.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The highest index up to which entries can be purged so that at most `bytes` remain; at most `limit`.
    pub fn purge_point(&self, bytes: u64, limit: u64) -> Option<u64> {
        let state = self.state();
        let mut kept = state.bytes;
        let mut point = None;
        for entry in state.entries.iter().take_while(|e| e.log_id.index <= limit) {
            if kept <= bytes {
                break;
            }
            kept -= recover::weight(entry);
            point = Some(entry.log_id.index);
        }
        point
    }

    /// Whether the entry at `index` was purged.
    pub(crate) fn is_purged(&self, index: u64) -> bool {
        self.state().purged.is_some_and(|purged| index <= purged.index)
    }

    /// All entries since the last purge.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.read(.., u64::MAX)
    }

    /// Waits until everything appended so far is on disk.
    pub async fn flush(&self) -> io::Result<()> {
        let (done, rx) = oneshot::channel();
        self.send(Op::Barrier(done)).await?;
        rx.await.unwrap_or_else(|_| Err(self.stopped()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    async fn send(&self, op: Op) -> io::Result<()> {
        self.queue.send(op).await.map_err(|_| self.stopped())
    }

    fn stopped(&self) -> io::Error {
        let reason = self.failed.borrow().clone().unwrap_or_else(|| "it was closed".into());
        io::Error::other(format!("the raft log no longer takes writes: {reason}"))
    }

    fn read(&self, range: impl RangeBounds<u64>, bytes: u64) -> Vec<Entry> {
        let state = self.state();
        let Some(front) = state.entries.front().map(|e| e.log_id.index) else { return Vec::new() };
        let start = match range.start_bound() {
            Bound::Included(&i) => i,
            Bound::Excluded(&i) => i.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&i) => i.saturating_add(1),
            Bound::Excluded(&i) => i,
            Bound::Unbounded => u64::MAX,
        };
        let skip = usize::try_from(start.saturating_sub(front)).unwrap_or(usize::MAX);
        let mut budget = bytes;
        state
            .entries
            .iter()
            .skip(skip)
            .take_while(|e| e.log_id.index < end)
            .take_while(|e| {
                let more = budget > 0;
                budget = budget.saturating_sub(recover::weight(e));
                more
            })
            .cloned()
            .collect()
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.read(range, u64::MAX))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.state().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        // openraft may request entries that were purged meanwhile. Later entries would leave a gap in the follower's
        // log. Without entries, the link detects that the stream cannot continue, see `network::client`.
        if self.is_purged(start) {
            return Ok(Vec::new());
        }
        Ok(self.read(start..end, READ_BYTES))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.state();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (done, rx) = oneshot::channel();
        let began = Instant::now();
        if let Some(pace) = &self.pace {
            pace.lock().vote_begun();
        }
        self.send(Op::Vote { vote: *vote, done }).await?;
        rx.await.unwrap_or_else(|_| Err(self.stopped()))?;
        if let Some(pace) = &self.pace {
            pace.lock().vote_stored(vote.committed, began.elapsed(), Instant::now());
        }
        self.state().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.state().committed.clone_from(&committed);
        self.send(Op::Committed(committed)).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.state().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut state = self.state();
            let mut next = state.last().map(|last| last.index + 1);
            for entry in &entries {
                let index = entry.log_id.index;
                if next.is_some_and(|next| next != index) {
                    // Raft only checks the last entry, so it would never detect a gap.
                    return Err(io::Error::other(format!("entry {index} does not follow the log's last entry")));
                }
                next = Some(index + 1);
            }
            let before = state.bytes;
            for entry in &entries {
                state.push(entry.clone());
            }
            self.appended.fetch_add(state.bytes - before, std::sync::atomic::Ordering::Relaxed);
        }
        self.send(Op::Append { entries, flushed }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.state().truncate_after(last.as_ref());
        self.send(Op::Truncate(last)).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.state().purge(&upto);
        self.send(Op::Purge(upto)).await
    }
}
