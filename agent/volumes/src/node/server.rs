//! Serves other nodes: volumes that move to them, rounds and leases for standbys, and backup targets.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use skep_mirror::{Pass, Progress, Source};
use skep_proto::chain;
use skep_proto::model::NodeId;
use skep_rpc::peers::transfers_server::Transfers;
use skep_wire::peers::{GrantRequest, GrantResponse, PullRequest, PullResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::copies::NodeCopies;
use super::pipe::{Pipe, QUEUE};
use super::store::Offer;
use crate::protection::store::CopyStore;

/// For the first message of a call.
const OPENING: Duration = Duration::from_secs(10);

/// The requests for passes, one byte each.
pub const LIVE_PASS: u8 = 0;
pub const LAST_PASS: u8 = 1;

/// Serves one connection.
pub struct Service {
    pub copies: NodeCopies,
    /// By its certificate.
    pub caller: NodeId,
}

pub(super) type Answer = Result<PullResponse, Status>;
type Answers = Result<Response<ReceiverStream<Answer>>, Status>;

#[tonic::async_trait]
impl Transfers for Service {
    type PullStream = ReceiverStream<Answer>;
    type FollowStream = ReceiverStream<Answer>;
    type StoreStream = ReceiverStream<Answer>;

    async fn pull(&self, request: Request<Streaming<PullRequest>>) -> Answers {
        let (PullRequest { volume, epoch, .. }, requests) = open(request).await?;
        let offer = self.copies.volumes.offered(&volume, epoch, self.caller).ok_or_else(unauthorised)?;
        let labels = PullResponse { labels: offer.volume.labels.clone(), ..PullResponse::default() };
        Ok(answer(requests, labels, offer.calls.next(), move |pipe, progress| send(&offer, pipe, progress)))
    }

    async fn follow(&self, request: Request<Streaming<PullRequest>>) -> Answers {
        let (PullRequest { volume, epoch, .. }, requests) = open(request).await?;
        let rounds = self.copies.offered_rounds(&volume, epoch, self.caller).ok_or_else(unauthorised)?;
        Ok(answer(requests, rounds.labels()?, rounds.calls.next(), move |pipe, progress| rounds.send(pipe, progress)))
    }

    async fn grant(&self, request: Request<GrantRequest>) -> Result<Response<GrantResponse>, Status> {
        let is_granted = self.copies.grants().grant(request.into_inner().epoch, self.caller);
        if is_granted { Ok(Response::new(GrantResponse {})) } else { Err(unauthorised()) }
    }

    async fn store(&self, request: Request<Streaming<PullRequest>>) -> Answers {
        let (PullRequest { volume, .. }, requests) = open(request).await?;
        let access = self.copies.folders.admit(&volume, self.caller).ok_or_else(unauthorised)?;
        access.check().await?;
        Ok(answer(requests, PullResponse::default(), CancellationToken::new(), move |pipe, _| access.serve(pipe)))
    }
}

/// Not final: this node may get its order later than the caller.
fn unauthorised() -> Status {
    Status::permission_denied("transfer not authorised: the managers have not assigned it to the other node")
}

async fn open(request: Request<Streaming<PullRequest>>) -> Result<(PullRequest, Streaming<PullRequest>), Status> {
    let mut requests = request.into_inner();
    let first = tokio::time::timeout(OPENING, requests.message()).await.unwrap_or(Ok(None))?;
    Ok((first.ok_or_else(|| Status::invalid_argument("the request names no volume"))?, requests))
}

/// Sends `first`, and lets `work` continue on a thread, until the caller goes away or `cancel`.
fn answer(
    requests: Streaming<PullRequest>,
    first: PullResponse,
    cancel: CancellationToken,
    work: impl FnOnce(&mut Pipe<Answer>, &Progress) -> Result<(), Status> + Send + 'static,
) -> Response<ReceiverStream<Answer>> {
    let (answers, stream) = mpsc::channel(QUEUE);
    answers.try_send(Ok(first)).expect("the queue is empty");
    let wrap = |data| Ok(PullResponse { data, ..PullResponse::default() });
    let mut pipe = Pipe::new(requests.map_ok(|request| request.data).boxed(), answers.clone(), wrap, cancel.clone());
    let progress = Arc::new(Progress::default());
    let shared = Arc::clone(&progress);
    let sending = skep_io::task::spawn_blocking(move || work(&mut pipe, &shared));
    skep_io::task::spawn(async move {
        tokio::select! {
            sent = sending => if let Ok(Err(status)) = sent {
                drop(cancel.run_until_cancelled(answers.send(Err(status))).await);
            },
            () = cancel.cancelled() => {}
            () = answers.closed() => {}
        }
        progress.cancel();
        cancel.cancel();
    });
    Response::new(ReceiverStream::new(stream))
}

pub(super) fn broken(error: std::io::Error) -> Status {
    Status::unavailable(error.to_string())
}

pub(super) fn failed(error: skep_mirror::Error) -> Status {
    if error.is_connection() || matches!(error, skep_mirror::Error::Cancelled | skep_mirror::Error::TracingEnded(_)) {
        return Status::unavailable(chain(&error));
    }
    refused(&error)
}

/// A failure that another connection would not mend.
pub(super) fn refused(error: &(impl std::error::Error + 'static)) -> Status {
    Status::failed_precondition(format!("on the source: {}", chain(error)))
}

fn send(offer: &Offer, pipe: &mut Pipe<Answer>, progress: &Progress) -> Result<(), Status> {
    let mut source = Source::open(&offer.volume.mountpoint, pipe).map_err(failed)?;
    loop {
        let mut request = [0];
        pipe.read_exact(&mut request).map_err(broken)?;
        match request {
            [LIVE_PASS] => drop(source.pass(Pass::Live, pipe, progress).map_err(failed)?),
            [LAST_PASS] => {
                pipe.wait(offer.sealed.cancelled()).map_err(broken)?;
                return source.pass(Pass::Last, pipe, progress).map(drop).map_err(failed);
            }
            [other] => {
                return Err(Status::failed_precondition(format!("the source does not support passes of type {other}")));
            }
        }
    }
}
