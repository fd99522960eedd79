//! Fetches a volume from the node that it moves from.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};
use skep_engine::volumes::Volumes;
use skep_mirror::{Pass, Progress, Replica};
use skep_proto::chain;
use skep_proto::model::Labels;
use skep_proto::model::transfer::MoveProgress;
use skep_rpc::peers::transfers_client::TransfersClient;
use skep_wire::peers::PullRequest;
use tokio::sync::{OwnedRwLockWriteGuard, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::pipe::{Pipe, QUEUE};
use super::server::{LAST_PASS, LIVE_PASS};
use super::store::{blocking, permanent};
use crate::TransferError;
use crate::moves::store::Download;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

pub struct NodeDownload {
    /// On a thread during a pass.
    receiver: Option<Receiver>,
    volumes: Volumes,
    name: String,
    progress: Arc<Progress>,
    cancel: CancellationToken,
    passes: u32,
    shown: MoveProgress,
}

struct Receiver {
    replica: Replica,
    pipe: Pipe<PullRequest>,
    progress: Arc<Progress>,
    labels: Labels,
    epoch: u64,
    /// Held as long as a thread may write to the replica.
    _lock: OwnedRwLockWriteGuard<()>,
}

impl NodeDownload {
    /// Calls the source first, so that a large replica is not read for each call that fails.
    pub async fn open(
        volumes: Volumes,
        name: &str,
        epoch: u64,
        source: Channel,
        lock: OwnedRwLockWriteGuard<()>,
    ) -> Result<Self, TransferError> {
        let (requests, stream) = mpsc::channel(QUEUE);
        let first = PullRequest { volume: name.to_owned(), epoch, ..PullRequest::default() };
        requests.try_send(first).expect("the queue is empty");
        let answers = TransfersClient::new(source).pull(ReceiverStream::new(stream)).await;
        let mut answers = answers.map_err(|status| of_status(&status))?.into_inner();
        let first = answers.message().await.map_err(|status| of_status(&status))?;
        let labels = first
            .ok_or_else(|| {
                TransferError::Connection("the source closed the connection before it sent the volume".into())
            })?
            .labels;
        let mut this = Self {
            receiver: None,
            volumes: volumes.clone(),
            name: name.to_owned(),
            progress: Arc::default(),
            cancel: CancellationToken::new(),
            passes: 0,
            shown: MoveProgress::default(),
        };
        let wrap = |data| PullRequest { data, ..PullRequest::default() };
        let mut pipe = Pipe::new(answers.map_ok(|answer| answer.data).boxed(), requests, wrap, this.cancel.clone());
        let name = name.to_owned();
        let progress = Arc::clone(&this.progress);
        let opened = blocking(move || {
            let content = volumes.prepare_replica(&name).map_err(permanent)?;
            let replica = Replica::open(&content, &progress).map_err(permanent)?;
            replica.describe(&mut pipe).map_err(|error| failure(&pipe, &error))?;
            Ok(Receiver { replica, pipe, progress, labels, epoch, _lock: lock })
        });
        this.receiver = Some(opened.await?);
        Ok(this)
    }

    /// Runs `work` on a thread, and publishes its progress.
    async fn run(
        &mut self,
        work: impl FnOnce(&mut Receiver) -> Result<(), TransferError> + Send + 'static,
    ) -> Result<(), TransferError> {
        let mut receiver = self
            .receiver
            .take()
            .ok_or_else(|| TransferError::Connection("the connection was closed after a failed pass".into()))?;
        let mut working = std::pin::pin!(blocking(move || work(&mut receiver).map(|()| receiver)));
        let began = Instant::now();
        let before = self.progress.bytes();
        loop {
            let done = tokio::time::timeout(PROGRESS_INTERVAL, &mut working).await.ok().transpose()?;
            let bytes = self.progress.bytes();
            let milliseconds = u64::try_from(began.elapsed().as_millis()).unwrap_or(0);
            self.shown.bytes = bytes;
            self.shown.size = self.progress.size();
            self.shown.bytes_per_second = bytes.saturating_sub(before).saturating_mul(1000) / milliseconds.max(1);
            if done.is_some() {
                self.passes += 1;
                self.shown.pass_milliseconds = (self.passes > 1).then_some(milliseconds);
            }
            self.volumes.show_progress(&self.name, Some(self.shown));
            if done.is_some() {
                self.receiver = done;
                return Ok(());
            }
        }
    }
}

#[async_trait]
impl Download for NodeDownload {
    async fn pass(&mut self) -> Result<(), TransferError> {
        self.run(|receiver| receiver.pass(LIVE_PASS, Pass::Live)).await
    }

    async fn finish(mut self: Box<Self>) -> Result<(), TransferError> {
        let volumes = self.volumes.clone();
        let name = self.name.clone();
        let finish = move |receiver: &mut Receiver| {
            receiver.pass(LAST_PASS, Pass::Last)?;
            volumes.install_replica(&name, receiver.epoch, receiver.labels.clone()).map_err(permanent)
        };
        self.run(finish).await
    }
}

impl Drop for NodeDownload {
    fn drop(&mut self) {
        self.progress.cancel();
        self.cancel.cancel();
        self.volumes.show_progress(&self.name, None);
    }
}

impl Receiver {
    fn pass(&mut self, request: u8, expected: Pass) -> Result<(), TransferError> {
        self.pipe.write_all(&[request]).map_err(|error| broken(&self.pipe, &error))?;
        let summary =
            self.replica.apply(&mut self.pipe, &self.progress).map_err(|error| failure(&self.pipe, &error))?;
        // Only a last pass has been verified.
        if summary.kind != expected {
            return Err(TransferError::Permanent("the source sent a different type of pass than requested".into()));
        }
        Ok(())
    }
}

pub(super) fn failure(pipe: &Pipe<PullRequest>, error: &skep_mirror::Error) -> TransferError {
    if error.is_connection() { broken(pipe, error) } else { TransferError::Permanent(chain(error)) }
}

pub(super) fn broken(pipe: &Pipe<PullRequest>, error: &(impl std::error::Error + 'static)) -> TransferError {
    pipe.status.as_ref().map_or_else(|| TransferError::Connection(chain(error)), of_status)
}

pub(super) fn of_status(status: &Status) -> TransferError {
    match status.code() {
        Code::FailedPrecondition => TransferError::Permanent(status.message().to_owned()),
        _ => TransferError::Connection(format!("cannot read from the source: {}", status.message())),
    }
}
