//! Sends a volume to the node that it moves to.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use skep_mirror::{Pass, Progress, Source};
use skep_proto::chain;
use skep_proto::model::NodeId;
use skep_proto::wire::peers::transfers_server::Transfers;
use skep_proto::wire::peers::{PullRequest, PullResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::pipe::{Pipe, QUEUE};
use super::store::{NodeVolumes, Offer};

/// For the first message of a call.
const OPENING: Duration = Duration::from_secs(10);

/// The requests for passes, one byte each.
pub const LIVE_PASS: u8 = 0;
pub const LAST_PASS: u8 = 1;

/// Serves one connection.
pub struct Service {
    pub store: NodeVolumes,
    /// By its certificate.
    pub caller: NodeId,
}

type Answer = Result<PullResponse, Status>;

#[tonic::async_trait]
impl Transfers for Service {
    type PullStream = ReceiverStream<Answer>;

    async fn pull(&self, request: Request<Streaming<PullRequest>>) -> Result<Response<Self::PullStream>, Status> {
        let mut requests = request.into_inner();
        let first = tokio::time::timeout(OPENING, requests.message()).await.unwrap_or(Ok(None))?;
        let PullRequest { volume, epoch, .. } = first.ok_or_else(|| Status::invalid_argument("no volume is named"))?;
        // Not final: this node may get its assignment later than the caller.
        let refused = || Status::permission_denied("the source has no order to send the volume to this node");
        let offer = self.store.offered(&volume, epoch, self.caller).ok_or_else(refused)?;
        let (answers, stream) = mpsc::channel(QUEUE);
        let labels = PullResponse { labels: offer.volume.labels.clone(), ..PullResponse::default() };
        answers.try_send(Ok(labels)).expect("the queue is empty");
        let (cancel, progress) = (offer.next_call(), Arc::new(Progress::default()));
        let wrap = |data| Ok(PullResponse { data, ..PullResponse::default() });
        let mut pipe =
            Pipe::new(requests.map_ok(|request| request.data).boxed(), answers.clone(), wrap, cancel.clone());
        let shared = Arc::clone(&progress);
        let sending = tokio::task::spawn_blocking(move || send(&offer, &mut pipe, &shared));
        tokio::spawn(async move {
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
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

fn send(offer: &Offer, pipe: &mut Pipe<Answer>, progress: &Progress) -> Result<(), Status> {
    let broken = |error: std::io::Error| Status::unavailable(error.to_string());
    let failed = |error: skep_mirror::Error| match error {
        _ if error.is_connection() || matches!(error, skep_mirror::Error::Cancelled) => {
            Status::unavailable(chain(&error))
        }
        _ => Status::failed_precondition(format!("on the source: {}", chain(&error))),
    };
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
            [other] => return Err(Status::failed_precondition(format!("the source does not know the pass {other}"))),
        }
    }
}
