//! The calls of openraft to another manager.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use parking_lot::Mutex;
use skep_io::thread::Workers;
use skep_rpc::raft::raft_client::RaftClient;
use skep_wire::raft as pb;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use super::super::log::LogStore;
use super::super::snapshot::{SnapshotFile, SnapshotReader};
use super::super::types::{Peer, RaftId, TypeConfig, Vote};
use super::{ConnectError, Links, wire};

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;
type Rpc = RPCError<TypeConfig>;

/// Time for any answer. It may wait for several flushes, and a late vote still counts. A connection that is lost ends
/// much sooner, by its keepalive.
const ANSWER: Duration = Duration::from_secs(30);

/// Creates a [`Link`] to each follower.
pub(crate) struct Network {
    pub links: Links,
    pub log: LogStore,
    pub workers: Workers,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: RaftId, peer: &Peer) -> Link {
        self.link(target, peer, Some(self.log.clone()))
    }

    async fn new_heartbeat_client(&mut self, target: RaftId, peer: &Peer) -> Link {
        self.link(target, peer, None)
    }
}

impl Network {
    fn link(&self, target: RaftId, peer: &Peer, log: Option<LogStore>) -> Link {
        Link { target, peer: peer.clone(), links: self.links.clone(), log, workers: self.workers }
    }
}

/// The connection to one other manager.
pub(crate) struct Link {
    target: RaftId,
    peer: Peer,
    links: Links,
    /// The log that is replicated over this link; `None` for a link for heartbeats.
    log: Option<LogStore>,
    workers: Workers,
}

impl Link {
    fn client(&self) -> Result<RaftClient<Channel>, ConnectError> {
        self.links.client(self.target, &self.peer)
    }

    /// Makes a call with a single answer.
    async fn call<Q, A>(
        &self,
        limit: Duration,
        message: Q,
        call: impl AsyncFnOnce(RaftClient<Channel>, tonic::Request<Q>) -> Result<tonic::Response<A>, Status>,
    ) -> Result<A, Rpc> {
        let client = self.client().map_err(|e| Rpc::Unreachable(Unreachable::new(&e)))?;
        let request = self.links.request(self.target, message);
        match tokio::time::timeout(limit, call(client, request)).await {
            Ok(answer) => {
                let answer = answer.map_err(|status| refused(&self.links.explain(self.target, status)))?;
                self.links.record_answer(self.target);
                Ok(answer.into_inner())
            }
            Err(_) => Err(Rpc::Network(NetworkError::from_string(format!(
                "manager {} at {} did not answer in {limit:?}",
                self.target, self.peer.address
            )))),
        }
    }
}

/// After `Unreachable` openraft waits before the next attempt. It retries at once after other errors.
fn refused(status: &Status) -> Rpc {
    match status.code() {
        tonic::Code::Unavailable | tonic::Code::FailedPrecondition | tonic::Code::PermissionDenied => {
            Rpc::Unreachable(Unreachable::from_string(status.message()))
        }
        _ => Rpc::Network(NetworkError::from_string(status)),
    }
}

const PURGED: &str = "the entries that the follower needs next were purged; it needs a snapshot";

/// Whether this request is empty because its entries were purged. openraft delays a purge while a stream is open, but
/// not between two streams.
fn lacks_entries(request: &AppendEntriesRequest<TypeConfig>, log: &LogStore) -> bool {
    request.entries.is_empty() && log.is_purged(request.prev_log_id.map_or(0, |id| id.index + 1))
}

/// When the unanswered requests were sent, oldest first.
type Unanswered = Arc<Mutex<VecDeque<Instant>>>;

fn oldest(unanswered: &Unanswered) -> Option<Instant> {
    unanswered.lock().front().copied()
}

/// The answers on one stream.
struct Answers {
    stream: tonic::Streaming<pb::AppendResponse>,
    unanswered: Unanswered,
}

impl Answers {
    /// The next answer, or an error if the oldest request has waited too long.
    async fn next(&mut self) -> Option<Result<AppendResult<TypeConfig>, Rpc>> {
        loop {
            let since = oldest(&self.unanswered).unwrap_or_else(Instant::now);
            match tokio::time::timeout_at(since + ANSWER, self.stream.message()).await {
                Ok(Ok(Some(answer))) => {
                    self.unanswered.lock().pop_front();
                    return Some(wire::appended_in(answer).map_err(|status| refused(&status)));
                }
                Ok(Ok(None)) => return None,
                Ok(Err(status)) => return Some(Err(refused(&status))),
                // No request is waiting, or it was answered meanwhile: a stream may be idle.
                Err(_) if oldest(&self.unanswered).is_none_or(|since| since.elapsed() < ANSWER) => {}
                Err(_) => {
                    let text = format!("a request was not answered in {ANSWER:?}");
                    return Some(Err(Rpc::Network(NetworkError::from_string(text))));
                }
            }
        }
    }
}

impl NetStreamAppend<TypeConfig> for Link {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, Rpc>>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // The first request is awaited before the connection is opened. openraft delays only that request while it
            // waits for an unreachable member, so connecting first would cause attempts without a pause.
            let Some(first) = input.next().await else {
                let nothing: BoxStream<'s, _> = Box::pin(stream::empty());
                return Ok(nothing);
            };
            if self.links.is_muted() {
                if self.log.is_none() {
                    // A pre-vote changes nothing at its receiver.
                    self.pre_vote(VoteRequest::new(first.vote, None), RPCOption::new(ANSWER)).await?;
                }
                return Err(Rpc::Unreachable(Unreachable::from_string("no majority answers this leader")));
            }
            if let Some(log) = &self.log
                && lacks_entries(&first, log)
            {
                return Err(Rpc::Network(NetworkError::from_string(PURGED)));
            }
            let unanswered: Unanswered = Arc::default();
            let sent = Arc::clone(&unanswered);
            let log = self.log.clone();
            let requests = stream::iter([first]).chain(input).scan((), move |(), request| {
                if log.as_ref().is_some_and(|log| lacks_entries(&request, log)) {
                    // The end of the stream makes openraft check what this follower needs, and send a snapshot.
                    return std::future::ready(None);
                }
                sent.lock().push_back(Instant::now());
                std::future::ready(Some(wire::append_out(request)))
            });
            // The time limit applies to the start of the stream. The stream itself stays open as long as the leader
            // needs it.
            let stream = self.call(ANSWER, requests, async |mut client, request| client.append(request).await).await?;
            let answers = Answers { stream, unanswered };
            let out = stream::unfold(Some(answers), |answers| async move {
                let mut answers = answers?;
                let answer = answers.next().await?;
                let more = answer.is_ok().then_some(answers);
                Some((answer, more))
            });
            let out: BoxStream<'s, _> = Box::pin(out);
            Ok(out)
        })
    }
}

impl NetVote<TypeConfig> for Link {
    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, _: RPCOption) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let answer =
            self.call(ANSWER, wire::ask_out(&rpc), async |mut client, request| client.vote(request).await).await?;
        wire::answer_in(answer).map_err(|status| refused(&status))
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<TypeConfig>, _: RPCOption) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let pending = self.links.rivalry().ask();
        let asked = Instant::now();
        let answer =
            self.call(ANSWER, wire::ask_out(&rpc), async |mut client, request| client.pre_vote(request).await).await?;
        let mut answer = wire::answer_in(answer).map_err(|status| refused(&status))?;
        answer.vote_granted &= self.links.rivalry().answered(pending, asked.elapsed());
        Ok(answer)
    }
}

impl NetTransferLeader<TypeConfig> for Link {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        let message = wire::transfer_out(&req);
        let answer =
            self.call(ANSWER, message, async |mut client, request| client.transfer_leader(request).await).await?;
        wire::transferred_in(answer).map_err(|status| refused(&status))
    }
}

impl NetBackoff<TypeConfig> for Link {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

/// The error that ended the reading of a snapshot, if there was one. A request stream cannot carry it.
type ReadFailure = Arc<Mutex<Option<std::io::Error>>>;

fn parts(
    head: pb::SnapshotHead,
    reader: SnapshotReader,
    workers: Workers,
    failure: ReadFailure,
) -> impl Stream<Item = pb::SnapshotPart> + Send {
    let head = pb::SnapshotPart { part: Some(pb::snapshot_part::Part::Head(head)) };
    let chunks = stream::unfold(Some(reader), move |reader| {
        let failure = Arc::clone(&failure);
        async move {
            let mut reader = reader?;
            let read = workers.run(move || reader.next().map(|chunk| (chunk, reader))).await.and_then(|read| read);
            match read {
                Ok((chunk, reader)) => {
                    let chunk = chunk?;
                    let chunk = pb::SnapshotChunk { sequence: chunk.sequence, last: chunk.last, data: chunk.data };
                    Some((pb::SnapshotPart { part: Some(pb::snapshot_part::Part::Chunk(chunk)) }, Some(reader)))
                }
                Err(error) => {
                    // The stream ends without a last chunk, so the receiver drops the incomplete snapshot.
                    *failure.lock() = Some(error);
                    None
                }
            }
        }
    });
    stream::once(std::future::ready(head)).chain(chunks)
}

impl NetSnapshot<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unreadable = |error: std::io::Error| StreamingError::Network(NetworkError::new(&error));
        let file = snapshot.snapshot;
        let reader = self.workers.run(move || file.open()).await.and_then(|opened| opened).map_err(unreadable)?;
        let failure = ReadFailure::default();
        let parts = parts(wire::head_out(&vote, &snapshot.meta), reader, self.workers, Arc::clone(&failure));
        let send =
            self.call(option.soft_ttl(), parts, async |mut client, request| client.install_snapshot(request).await);
        let sent = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            sent = send => sent,
        };
        if let Some(error) = failure.lock().take() {
            return Err(unreadable(error));
        }
        let vote = wire::vote_in(sent?.vote).map_err(|status| refused(&status))?;
        Ok(SnapshotResponse { vote })
    }
}
