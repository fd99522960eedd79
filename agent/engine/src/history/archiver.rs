//! Copies lines from the logs of containers to the archive, and removes what is too old or too much.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::{ContainerId, Timestamp};

use super::catalog::Segment;
use super::lines::Lines;
use super::retention::{self, Stored, StoredSegment};
use super::tail::Tail;
use super::{History, LiveLog, LiveLogs, LogState, block, nanos};

/// Bytes of a full block before compression. It fits the processor's cache while it is searched.
const BLOCK: usize = 256 << 10;
/// Blocks of one container in a round, so that a noisy one does not delay the others.
const BLOCKS_IN_ROUND: usize = 32;
/// Bytes of a full segment, unless the archive is small.
const SEGMENT: u64 = 4 << 20;
/// A segment is removed as a whole, so it has at most this part of the size and of the time that are kept.
const PARTS: u32 = 16;
/// Time between two removals of old failures and load.
const SWEEP: Duration = Duration::from_secs(3600);

/// When the next round is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pace {
    /// There is no task and no archive.
    Unused,
    Quiet,
    /// A log fills blocks.
    Busy,
    /// Lines are waiting.
    Behind,
}

pub struct Archiver {
    history: Arc<History>,
    logs: Arc<dyn LiveLogs>,
    /// Each log's current file when all its lines were archived.
    drained: BTreeMap<ContainerId, FileState>,
    swept_at: Option<Timestamp>,
}

impl Archiver {
    pub fn new(history: Arc<History>, logs: Arc<dyn LiveLogs>) -> Self {
        Self { history, logs, drained: BTreeMap::new(), swept_at: None }
    }

    /// `shortage` measures the bytes that the disk lacks. While it lacks any, nothing is archived.
    ///
    /// # Errors
    /// The first failure. The logs of removed containers are released all the same, or they would fill the disk.
    pub fn round(&mut self, now: Timestamp, shortage: &dyn Fn() -> u64) -> io::Result<Pace> {
        let logs = self.logs.list();
        let mut failure = None;
        let mut released = Vec::new();
        let mut pace = self.evict(now, shortage()).unwrap_or_else(|error| {
            failure = Some(error);
            Pace::Quiet
        });
        for log in &logs {
            let left = self.archive(log, now, shortage).unwrap_or_else(|error| {
                failure.get_or_insert(error);
                Pace::Quiet
            });
            pace = pace.max(left);
            if log.state == LogState::Removed && left != Pace::Behind {
                released.push(log.container);
            }
        }
        let synced = if released.is_empty() { Ok(()) } else { self.sync() };
        let live = logs.iter().map(|log| log.container).filter(|id| !released.contains(id)).collect::<BTreeSet<_>>();
        self.drained.retain(|id, _| live.contains(id));
        let mut catalog = self.history.catalog.lock();
        released.iter().for_each(|container| self.logs.release(*container));
        if let Some(catalog) = catalog.as_mut() {
            catalog.archived.retain(|id, _| live.contains(id));
        }
        drop(catalog);
        if self.swept_at.is_none_or(|at| now.since(at) >= SWEEP) {
            self.swept_at = Some(now);
            self.history.expire_failures(now).and(self.history.expire_load(now))?;
        }
        failure.map_or(synced, Err).map(|()| pace)
    }

    fn archive(&mut self, log: &LiveLog, now: Timestamp, shortage: &dyn Fn() -> u64) -> io::Result<Pace> {
        // Before the lines are read, so that the next round notices concurrent writes.
        let current = log.path.metadata().ok().map(|file| FileState { inode: file.ino(), size: file.len() });
        let is_due = is_due(log, self.drained.get(&log.container).copied(), current);
        if !is_due || !self.history.keeps(&log.origin) || shortage() > 0 {
            return Ok(Pace::Quiet);
        }
        let history = &self.history;
        let logs = &*self.logs;
        let cursor =
            history.with_catalog(logs, |catalog| Ok(catalog.archived.get(&log.container).map(|part| part.cursor)))?;
        let Some(mut tail) = Tail::open(logs, log, cursor.unwrap_or_default())? else { return Ok(Pace::Quiet) };
        let oldest = Timestamp(now.0.saturating_sub(millis(history.keep(log.origin.keep_seconds) / PARTS)));
        let most = SEGMENT.min(history.limits.size / u64::from(PARTS));
        let is_complete = |segment: &Segment| segment.size >= most || segment.first < nanos(oldest);
        let mut pace = Pace::Behind;
        for number in 0..BLOCKS_IN_ROUND {
            let mut lines = Lines::default();
            while lines.size() < BLOCK && tail.read(&mut lines)? {}
            if !lines.entries.is_empty() {
                let block = block::encode(log.container, &log.origin, &lines, tail.cursor(&lines))?;
                history.with_catalog(logs, |catalog| catalog.append(&log.origin, &block, is_complete))?;
            }
            if lines.size() < BLOCK {
                self.drained.extend(current.map(|current| (log.container, current)));
                pace = if number == 0 { Pace::Quiet } else { Pace::Busy };
                break;
            }
        }
        self.evict(now, shortage())?;
        Ok(pace)
    }

    fn evict(&self, now: Timestamp, shortage: u64) -> io::Result<Pace> {
        let history = &self.history;
        history.with_catalog(&*self.logs, |catalog| {
            let stored = catalog.services.iter().map(|(id, service)| Stored {
                id,
                name: &service.origin.service,
                expired_before: nanos(Timestamp(
                    now.0.saturating_sub(millis(history.keep(service.origin.keep_seconds))),
                )),
                segments: service
                    .segments
                    .iter()
                    .map(|segment| StoredSegment { bytes: segment.size, last: segment.last })
                    .collect(),
            });
            let removed = retention::plan(stored.collect(), history.limits.size, shortage);
            let removed: Vec<String> = removed.into_iter().map(str::to_owned).collect();
            if shortage > 0 && !removed.is_empty() {
                tracing::warn!(segments = removed.len(), "the disk is nearly full; old logs are removed");
            }
            removed.iter().try_for_each(|id| catalog.remove_oldest(id))?;
            Ok(if catalog.services.is_empty() { Pace::Unused } else { Pace::Quiet })
        })
    }

    /// A loss of power must not take lines whose originals are deleted.
    fn sync(&self) -> io::Result<()> {
        let dirty: Vec<_> = self.history.with_catalog(&*self.logs, |catalog| {
            let segments = catalog.services.values_mut().flat_map(|service| &mut service.segments);
            Ok(segments.filter_map(|one| std::mem::take(&mut one.is_dirty).then(|| one.path.clone())).collect())
        })?;
        dirty.iter().try_for_each(|path| File::open(path)?.sync_all())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileState {
    inode: u64,
    size: u64,
}

/// Lines wait in a log until they make a good block, or until a rotation or a removal could take them.
fn is_due(log: &LiveLog, drained: Option<FileState>, current: Option<FileState>) -> bool {
    let enough = if log.max_size == 0 { BLOCK as u64 } else { (BLOCK as u64).min(log.max_size / 4) };
    match (log.state, drained, current) {
        (LogState::Removed, ..) => true,
        (_, _, None) => false,
        (LogState::Growing, Some(before), Some(now)) if before.inode == now.inode && before.size <= now.size => {
            now.size - before.size >= enough.max(1)
        }
        _ => drained != current,
    }
}

fn millis(time: Duration) -> u64 {
    Timestamp(0).after(time).0
}
