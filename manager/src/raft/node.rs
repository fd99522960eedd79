//! One member of the group: the state that its parts share, and its answers to other members.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardToLeader, LinearizableReadError, RaftError as OpenraftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::{Instant as _, ReadPolicy};
use parking_lot::{Mutex, MutexGuard};
use skep_wire::raft as pb;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tonic::Status;

use super::growth::Growth;
use super::leadership::Leader;
use super::log::LogStore;
use super::machine::StateMachine;
use super::network::Links;
use super::pace::SharedPace;
use super::snapshot::SnapshotStore;
use super::types::{Payload, Peer, RaftId, TypeConfig, Vote};

type Forward = ForwardToLeader<TypeConfig>;

/// What the parts of a member share.
pub(crate) struct Shared {
    pub id: RaftId,
    pub cluster: [u8; 16],
    pub(super) pace: SharedPace,
    pub raft: openraft::Raft<TypeConfig, StateMachine>,
    pub log: LogStore,
    pub snapshots: SnapshotStore,
    pub links: Links,
    pub runtime: tokio::runtime::Handle,
    pub applied: watch::Receiver<Option<u64>>,
    pub leader: watch::Receiver<Option<Leader>>,
    /// Notified when the leader calls after a silence, or another leader calls.
    pub leader_called: Notify,
    pub growth: Mutex<Growth>,
}

/// How long a write is waited for. While there is a leader, it is only slow.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadline {
    pub without_leader: Instant,
    pub with_leader: Instant,
}

/// The result of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The entry is in the log at `index`, and the leader has applied it with this reply.
    Applied { index: u64, reply: Bytes },
    /// The entry is in no log.
    NotLeader(Option<(RaftId, Peer)>),
    /// The entry may be in the log: the leadership changed meanwhile.
    Unknown,
}

/// An entry that was passed to the log.
pub(crate) enum Submitted {
    Waiting(tokio::sync::oneshot::Receiver<ClientWriteResult<TypeConfig>>),
    Stopped,
}

impl Submitted {
    /// Waits for the result, without a time limit.
    pub(crate) async fn outcome(self) -> Outcome {
        let Self::Waiting(answer) = self else { return Outcome::NotLeader(None) };
        match answer.await {
            Ok(Ok(written)) => Outcome::Applied { index: written.log_id.index, reply: written.data.0 },
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Outcome::NotLeader(hint(forward)),
            // The other errors cannot result from a plain write. If one does, the result is unknown.
            Ok(Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ))
            | Err(_) => Outcome::Unknown,
        }
    }
}

/// The leader that a refusal names.
pub(crate) fn hint(forward: Forward) -> Option<(RaftId, Peer)> {
    forward.leader_id.zip(forward.leader_node)
}

fn not_leader(hint: Option<(RaftId, Peer)>) -> pb::NotLeader {
    let (id, peer) = hint.unwrap_or_default();
    pb::NotLeader { id, address: peer.address }
}

impl From<Outcome> for pb::propose_response::Result {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Applied { index, reply } => Self::Applied(pb::propose_response::Applied { index, reply }),
            Outcome::NotLeader(hint) => Self::NotLeader(not_leader(hint)),
            Outcome::Unknown => Self::Unknown(true),
        }
    }
}

impl Shared {
    /// Passes an entry to the log if this member leads. Entries are processed in the order of the calls.
    pub(crate) async fn submit(&self, entry: Bytes) -> Submitted {
        let (responder, answer) = ProgressResponder::complete_only();
        match self.raft.client_write_ff(Payload(entry), Some(responder)).await {
            Ok(()) => Submitted::Waiting(answer),
            Err(_) => Submitted::Stopped,
        }
    }

    /// The index that a linearizable read must wait for. A majority confirms it after this call began.
    pub(crate) async fn read_index(&self) -> Result<u64, Option<(RaftId, Peer)>> {
        // A majority confirms it, rather than the lease, because clocks may run at different speeds.
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((read, _)) => Ok(read.index()),
            Err(OpenraftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(hint(forward)),
            Err(OpenraftError::APIError(LinearizableReadError::QuorumNotEnough(_)) | OpenraftError::Fatal(_)) => {
                Err(None)
            }
        }
    }

    pub(crate) async fn answer_read_index(&self) -> Result<pb::read_index_response::Result, Status> {
        use pb::read_index_response::Result as R;
        Ok(match self.read_index().await {
            Ok(index) => R::Index(index),
            Err(hint) => R::NotLeader(not_leader(hint)),
        })
    }

    pub(crate) fn vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Records a call of the leader with this vote.
    pub(crate) fn record_call(&self, vote: &Vote) {
        if vote.committed && self.pace.lock().called(vote.leader_id.term, Instant::now()) {
            self.leader_called.notify_one();
        }
    }

    /// How long a leader, or its majority, may be silent.
    pub(crate) fn patience(&self) -> Duration {
        self.pace.lock().patience(Instant::now())
    }

    /// Whether this member has a leader, or waits for the result of an election.
    pub(crate) fn is_calm(&self) -> bool {
        let now = Instant::now();
        let leads = self.leader.borrow().as_ref().is_some_and(|leader| leader.id == self.id);
        leads || now < self.pace.lock().calm_until(now, 0.0)
    }

    /// Runs `work` until `deadline`.
    pub(super) async fn until<T>(&self, deadline: Deadline, work: impl Future<Output = T>) -> Option<T> {
        let overdue = async {
            tokio::time::sleep_until(deadline.without_leader).await;
            let mut leader = self.leader.clone();
            let _ = tokio::time::timeout_at(deadline.with_leader, leader.wait_for(Option::is_none)).await;
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = overdue => None,
        }
    }

    pub(crate) fn growth(&self) -> MutexGuard<'_, Growth> {
        self.growth.lock()
    }

    /// The members that answered this leader within its lease, including itself. Empty if this member does not lead.
    pub(crate) fn reachable(&self) -> BTreeSet<RaftId> {
        let lease = self.patience();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(heartbeat) = &metrics.heartbeat else { return BTreeSet::new() };
        let fresh = heartbeat.iter().filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < lease));
        fresh.map(|(id, _)| *id).chain([self.id]).collect()
    }
}
