//! Puts this manager's changes into the log. Changes that are proposed at the same time share an entry of limited size.
//!
//! ```text
//! API, reconcilers ──group──► queue ──collect──► entry ──► own log, if this member leads
//!        ▲                                         └─────► one stream to the leader, if another member leads
//!        └──outcome, once this member has applied the entry──┘
//! ```
//! So a thousand callers cost as much as sixteen, and a caller can read its own write on this manager.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use skep_proto::model::Clock;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::facade::Raft;
use super::forward::Forwarder;
use super::node::{Deadline, Outcome, Shared};

/// Groups that may wait in the queue. Further callers wait until there is room.
const QUEUE: usize = 4096;
/// With this many entries in flight, an entry that is not full waits for further groups.
const MAX_EARLY_ENTRIES: usize = 2;
/// While there is a leader, a group may take so many times [`Limits::within`]: it waits for several flushes.
const SLOW: u32 = 4;
/// Time between two attempts to find a leader.
const RETRY: Duration = Duration::from_millis(10);

/// Encodes groups as an entry, and splits the reply into their outcomes. Must match the state machine.
pub trait EntryCodec: Send + Sync + 'static {
    /// Encodes one entry with these groups, in order. `at_ms` is the proposer's clock in milliseconds since 1970.
    fn encode(&self, at_ms: u64, groups: &[Bytes]) -> Bytes;

    /// Splits the state machine's reply into the outcomes of the `groups` groups, in order. `None` if the reply cannot
    /// be decoded.
    fn split(&self, reply: &Bytes, groups: usize) -> Option<Vec<Bytes>>;
}

/// Changes that are applied or refused together.
#[derive(Debug, Clone)]
pub struct Group {
    /// Encoded for [`EntryCodec`].
    pub bytes: Bytes,
    /// Number of changes, which is one of the limits of an entry.
    pub changes: usize,
}

/// A group was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub index: u64,
    /// The state machine's answer for this group: applied, or refused with a reason.
    pub outcome: Bytes,
}

/// A group was not applied, as far as this manager knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The group is in no log. It may be proposed again.
    #[error("the cluster has had no leader for {0:?}; nothing was changed")]
    NoLeader(Duration),
    /// The group may have been applied, or may be later. Check before proposing it again, or use the same request id.
    #[error("the cluster did not confirm the change in time; it may or may not be made: check before trying again")]
    Timeout,
    /// The group can never be applied.
    #[error("{0}")]
    Refused(String),
}

/// Limits of entries.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub changes: usize,
    /// Bytes of the groups in one entry, if it has more than one.
    pub bytes: usize,
    /// Bytes of one group: room for the largest object, within a message of the log. A larger one is refused.
    pub group_bytes: usize,
    pub in_flight: usize,
    /// Time for a group, from its queueing until this member has applied it. It is longer while there is a leader.
    pub within: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { changes: 500, bytes: 256 << 10, group_bytes: 3 << 20, in_flight: 16, within: Duration::from_secs(5) }
    }
}

type Answer = oneshot::Sender<Result<Applied, ProposeError>>;

struct Waiting {
    group: Group,
    since: Instant,
    answer: Answer,
}

/// Proposes groups. Clones share one queue.
#[derive(Clone)]
pub struct Proposer {
    queue: mpsc::Sender<Waiting>,
    limits: Limits,
}

impl Proposer {
    /// Starts the queue, on the runtime of the member. It ends when the last handle is dropped.
    pub fn start(raft: &Raft, codec: Arc<dyn EntryCodec>, clock: Clock, limits: Limits) -> Self {
        let (queue, rx) = mpsc::channel(QUEUE);
        let gatherer = Gatherer {
            committer: Arc::new(Committer {
                forwarder: Forwarder::new(Arc::clone(&raft.shared)),
                shared: Arc::clone(&raft.shared),
                codec,
                clock,
                within: limits.within,
            }),
            limits,
            batch: Vec::new(),
            changes: 0,
            bytes: 0,
        };
        raft.shared.runtime.spawn(gatherer.run(rx));
        Self { queue, limits }
    }

    /// Puts `group` into the log and waits until this member has applied it.
    ///
    /// # Errors
    /// [`ProposeError`], which says whether the group may be proposed again. A refusal by the state machine is an
    /// outcome, not an error.
    ///
    /// # Cancel safety
    /// The group may still be applied.
    pub async fn propose(&self, group: Group) -> Result<Applied, ProposeError> {
        if group.bytes.len() > self.limits.group_bytes {
            let length = group.bytes.len();
            let limit = self.limits.group_bytes;
            return Err(ProposeError::Refused(format!("the change has {length} bytes, the limit is {limit}")));
        }
        let (answer, rx) = oneshot::channel();
        let waiting = Waiting { group, since: Instant::now(), answer };
        // This member may stop at any time, and the others may still commit what it has taken from the queue.
        self.queue.send(waiting).await.map_err(|_| ProposeError::NoLeader(Duration::ZERO))?;
        rx.await.unwrap_or(Err(ProposeError::Timeout))
    }
}

struct Gatherer {
    committer: Arc<Committer>,
    limits: Limits,
    batch: Vec<Waiting>,
    changes: usize,
    bytes: usize,
}

impl Gatherer {
    async fn run(mut self, mut queue: mpsc::Receiver<Waiting>) {
        let mut in_flight: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
        let mut next = None;
        loop {
            // Take the waiting groups, up to one full entry.
            while next.is_none() {
                let Ok(waiting) = queue.try_recv() else { break };
                next = self.add(waiting);
            }
            let full = next.is_some() || self.is_full();
            let room = if full { self.limits.in_flight } else { MAX_EARLY_ENTRIES.min(self.limits.in_flight) };
            if !self.batch.is_empty() && in_flight.len() < room {
                in_flight.push(Box::pin(Arc::clone(&self.committer).carry(self.take())));
                if let Some(waiting) = next.take() {
                    next = self.add(waiting);
                }
                continue;
            }
            tokio::select! {
                biased;
                Some(()) = in_flight.next() => {}
                waiting = queue.recv(), if !full => match waiting {
                    Some(waiting) => next = self.add(waiting),
                    None if in_flight.is_empty() && self.batch.is_empty() => return,
                    // The queue is closed. Send the remaining groups as entries return.
                    None => drop(in_flight.next().await),
                },
            }
        }
    }

    /// Adds a group to the entry. Returns it if the entry would become too large.
    fn add(&mut self, waiting: Waiting) -> Option<Waiting> {
        let changes = waiting.group.changes;
        let bytes = waiting.group.bytes.len();
        let fits = self.changes + changes <= self.limits.changes && self.bytes + bytes <= self.limits.bytes;
        if !fits && !self.batch.is_empty() {
            return Some(waiting);
        }
        self.changes += changes;
        self.bytes += bytes;
        self.batch.push(waiting);
        None
    }

    fn is_full(&self) -> bool {
        self.changes >= self.limits.changes || self.bytes >= self.limits.bytes
    }

    fn take(&mut self) -> Vec<Waiting> {
        self.changes = 0;
        self.bytes = 0;
        std::mem::take(&mut self.batch)
    }
}

/// Commits entries and answers the callers.
struct Committer {
    shared: Arc<Shared>,
    forwarder: Forwarder,
    codec: Arc<dyn EntryCodec>,
    clock: Clock,
    within: Duration,
}

impl Committer {
    async fn carry(self: Arc<Self>, batch: Vec<Waiting>) {
        let Some(oldest) = batch.first().map(|waiting| waiting.since) else { return };
        let groups: Vec<Bytes> = batch.iter().map(|waiting| waiting.group.bytes.clone()).collect();
        let entry = self.codec.encode((self.clock)().0, &groups);
        let deadline = Deadline { without_leader: oldest + self.within, with_leader: oldest + self.within * SLOW };
        let result = self.commit(entry, deadline).await;
        let outcomes = result.and_then(|(index, reply)| {
            let outcomes = self.codec.split(&reply, batch.len()).filter(|outcomes| outcomes.len() == batch.len());
            // The entry was applied, but its outcomes cannot be decoded, because the managers run different releases.
            outcomes.map(|outcomes| (index, outcomes)).ok_or(ProposeError::Timeout)
        });
        match outcomes {
            Ok((index, outcomes)) => {
                for (waiting, outcome) in batch.into_iter().zip(outcomes) {
                    // The caller may no longer be waiting.
                    let _ = waiting.answer.send(Ok(Applied { index, outcome }));
                }
            }
            Err(error) => {
                for waiting in batch {
                    let _ = waiting.answer.send(Err(error.clone()));
                }
            }
        }
    }

    /// Commits the entry once. It is only retried if it certainly is in no log.
    async fn commit(&self, entry: Bytes, deadline: Deadline) -> Result<(u64, Bytes), ProposeError> {
        loop {
            let leader = self.shared.leader.borrow().clone();
            let outcome = match leader {
                None => Outcome::NotLeader(None),
                Some(leader) if leader.id == self.shared.id => {
                    let submitted = self.shared.submit(entry.clone()).await;
                    self.shared.until(deadline, submitted.outcome()).await.unwrap_or(Outcome::Unknown)
                }
                Some(leader) => self.forwarder.forward(&leader, entry.clone(), deadline).await,
            };
            match outcome {
                Outcome::Applied { index, reply } => {
                    let mut applied = self.shared.applied.clone();
                    let here = applied.wait_for(|applied| *applied >= Some(index));
                    return match self.shared.until(deadline, async { here.await.is_ok() }).await {
                        Some(true) => Ok((index, reply)),
                        Some(false) | None => Err(ProposeError::Timeout),
                    };
                }
                Outcome::Unknown => return Err(ProposeError::Timeout),
                Outcome::NotLeader(_) => {
                    let paused = self.shared.until(deadline, tokio::time::sleep(RETRY)).await;
                    paused.ok_or(ProposeError::NoLeader(self.within))?;
                }
            }
        }
    }
}
