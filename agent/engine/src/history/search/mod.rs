//! Searches the archive and the logs of containers, on a thread that ends when its client leaves.
//!
//! A round takes what was written since the round before it, and merges that by time. The first one has the past.

mod merge;
mod scan;
mod sink;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use skep_proto::model::history::{HistoryQuery, LogBatch, Origin, Pattern};
use skep_proto::model::{ContainerId, Timestamp};
use tokio::sync::mpsc;

use self::merge::Merge;
use self::scan::{Part, Scanner};
use self::sink::Sink;
use super::tail::{Cursor, Tail};
use super::{History, LiveLogs, MAX_SEARCHES, nanos};

/// Time between two rounds of a search that follows.
const POLL: Duration = Duration::from_millis(200);

type Tails = BTreeMap<(ContainerId, Piece), (Origin, Tail)>;

/// The pieces of a container's own log around the part that the archive has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Piece {
    /// The archive has removed these lines, but `docker logs` still shows them.
    Before,
    After,
}

struct Search {
    history: Arc<History>,
    logs: Arc<dyn LiveLogs>,
    scanner: Scanner,
    /// The bytes of each segment that earlier rounds have covered.
    covered: BTreeMap<u64, u64>,
    /// Containers whose own logs are being read. Their later blocks have the same lines.
    tails: Tails,
}

impl History {
    /// The selected lines, sorted by time.
    ///
    /// # Errors
    /// When too many searches run, or no thread can be started.
    pub fn search(
        self: &Arc<Self>,
        logs: Arc<dyn LiveLogs>,
        query: HistoryQuery,
        pattern: Option<Pattern>,
        clock: fn() -> Timestamp,
    ) -> io::Result<BoxStream<'static, io::Result<LogBatch>>> {
        let busy = |_| io::Error::other(format!("{MAX_SEARCHES} clients are reading logs: end some of them"));
        let permit = Arc::clone(&self.searches).try_acquire_owned().map_err(busy)?;
        let (sender, mut batches) = mpsc::channel(2);
        let scanner = Scanner::new(query, pattern, Sink::new(sender.clone()));
        let search = Search { history: Arc::clone(self), logs, scanner, covered: BTreeMap::new(), tails: Tails::new() };
        std::thread::Builder::new().name("log-search".into()).spawn(move || {
            if let Err(error) = search.run(clock) {
                // Fails if the client has left.
                let _ = sender.blocking_send(Err(error));
            }
            drop(permit);
        })?;
        Ok(stream::poll_fn(move |context| batches.poll_recv(context)).boxed())
    }
}

impl Search {
    fn run(mut self, clock: fn() -> Timestamp) -> io::Result<()> {
        self.round(self.scanner.query.tail, clock())?;
        self.scanner.sink.catch_up()?;
        while self.scanner.query.follow {
            std::thread::sleep(POLL);
            self.round(None, clock())?;
            self.scanner.sink.flush()?;
        }
        Ok(())
    }

    fn round(&mut self, tail: Option<usize>, now: Timestamp) -> io::Result<()> {
        self.scanner.skipped = self.tails.keys().map(|(id, _)| *id).collect();
        let (parts, listed) = self.snapshot()?;
        let since = self.scanner.query.since;
        if let Some(lines) = tail {
            self.scanner.query.since = self.scanner.start_of_last(lines, &parts)?.max(since);
        }
        // The clock has only milliseconds.
        let now = nanos(now.after(Duration::from_millis(1)));
        let unfinished = Merge::new(&mut self.scanner, &mut self.tails, parts, now).run()?;
        self.scanner.query.since = since;
        // The blocks of a log that is no longer listed are all covered.
        self.tails.retain(|(id, piece), _| *piece == Piece::After && (listed.contains(id) || unfinished.contains(id)));
        Ok(())
    }

    /// The new parts of segments, and the listed containers. Their logs are opened at the end of these parts before any
    /// block can be added or any log released.
    fn snapshot(&mut self) -> io::Result<(Vec<Part>, BTreeSet<ContainerId>)> {
        let query = &self.scanner.query;
        let logs = &*self.logs;
        self.history.with_catalog(logs, |catalog| {
            let mut parts = Vec::new();
            let mut covered = BTreeMap::new();
            for service in catalog.services.values() {
                // Nothing says whose a service is if all its blocks are damaged.
                if !service.stacks.iter().any(|stack| query.selects_service(stack, &service.origin.service)) {
                    continue;
                }
                for segment in &service.segments {
                    covered.insert(segment.number, segment.size);
                    let from = self.covered.get(&segment.number).copied().unwrap_or_default();
                    let is_damaged = segment.readable < segment.size;
                    if from < segment.size && (is_damaged || query.overlaps(segment.first, segment.last)) {
                        parts.push(Part { segment: segment.clone(), from });
                    }
                }
            }
            self.covered = covered;
            let mut listed = BTreeSet::new();
            for log in logs.list().into_iter().filter(|log| query.selects(&log.origin)) {
                listed.insert(log.container);
                if self.tails.contains_key(&(log.container, Piece::After)) {
                    continue;
                }
                let archived = catalog.archived.get(&log.container).and_then(|part| Some((part.start()?, part.cursor)));
                let Some(after) = Tail::open(logs, &log, archived.unwrap_or_default().1)? else { continue };
                if let Some((start, _)) = archived
                    && let Some(whole) = Tail::open(logs, &log, Cursor::default())?
                {
                    self.tails.insert((log.container, Piece::Before), (log.origin.clone(), whole.before(start)));
                }
                self.tails.insert((log.container, Piece::After), (log.origin, after));
            }
            Ok((parts, listed))
        })
    }
}
