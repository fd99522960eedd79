//! A standby's side of a connection: it fetches rounds, and scrubs the copies between them.

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use skep_containers::capture::Cancel;
use skep_engine::volumes::{Shelf, Volumes};
use skep_identity::clock::now;
use skep_mirror::{Error, Progress, Standby};
use skep_proto::model::Timestamp;
use skep_rpc::peers::transfers_client::TransfersClient;
use skep_wire::peers::{PullRequest, PullResponse};
use tokio::sync::{OwnedRwLockWriteGuard, mpsc};
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;
use tracing::warn;

use super::download::{broken, failure, of_status};
use super::follow::Note;
use super::pace::{Pace, Scrubs};
use super::pipe::{Pipe, QUEUE};
use super::store::{blocking, permanent};
use super::{contact, damage};
use crate::TransferError;
use crate::protection::store::Follower;

pub struct NodeFollower {
    /// A thread holds it during a round or a step of the scrub.
    receiver: Arc<tokio::sync::Mutex<Receiver>>,
    _cancel: (Cancel, DropGuard),
}

struct Receiver {
    standby: Standby,
    dir: PathBuf,
    pipe: Pipe<PullRequest>,
    progress: Arc<Progress>,
    volumes: Volumes,
    note: Note,
    pace: Pace,
    owner: Arc<Mutex<OwnerScrub>>,
    has_failed: bool,
    /// Held as long as a thread may write to the copies.
    _lock: OwnedRwLockWriteGuard<()>,
}

/// What the owner has reported about its side of the scrub.
#[derive(Default)]
struct OwnerScrub {
    /// It counts once the round that follows it is complete.
    compared_since: Option<Instant>,
    difference: Option<String>,
}

impl NodeFollower {
    /// Calls the owner first, so that large copies are not read for each call that fails.
    pub async fn open(
        volumes: Volumes,
        names: Vec<String>,
        epoch: u64,
        owner: Channel,
        scrubs: Scrubs,
        guard: OwnedRwLockWriteGuard<()>,
    ) -> Result<Self, TransferError> {
        let (requests, stream) = mpsc::channel(QUEUE);
        requests
            .try_send(PullRequest { volume: names[0].clone(), epoch, ..PullRequest::default() })
            .expect("the queue is empty");
        let answers = TransfersClient::new(owner).follow(ReceiverStream::new(stream)).await;
        let mut answers = answers.map_err(|status| of_status(&status))?.into_inner();
        let offered = answers.message().await.map_err(|status| of_status(&status))?.unwrap_or_default().volumes;
        if !offered.keys().eq(&names) {
            return Err(TransferError::Connection("the source's volumes differ from those of this standby".into()));
        }
        let labels = offered.into_iter().map(|(name, volume)| (name, volume.labels)).collect();
        let owner = Arc::new(Mutex::new(OwnerScrub::default()));
        let reported = Arc::clone(&owner);
        let data = answers.inspect_ok(move |answer| reported.lock().update(answer)).map_ok(|answer| answer.data);
        let cancel = Cancel::default();
        let call = CancellationToken::new();
        let wrap = |data| PullRequest { data, ..PullRequest::default() };
        let mut pipe = Pipe::new(data.boxed(), requests, wrap, call.clone());
        let progress = Arc::clone(&cancel.0);
        let cancel = (cancel, call.drop_guard());
        let opened = blocking(move || {
            let dir = volumes.use_copy(Shelf::Standbys, &names[0]).map_err(permanent)?;
            contact::record_offer(&dir, epoch);
            let began = Instant::now();
            let standby = Standby::open(&dir, &names, &progress).map_err(permanent)?;
            if let Some(name) = standby.damaged() {
                damage::record_changed_copy(&volumes, &dir, name)?;
            }
            // Opening has read the copies from the disk. A first copy is read back only by its first scrub.
            let has_copies = Standby::generation(&dir).map_err(permanent)?.is_some();
            let pace = Pace::new(&scrubs, has_copies.then_some(began));
            let repaired = damage::latest(&dir).map(|difference| difference.at);
            let note = Note { format: 1, epoch, at: now(), labels, verified_at: None, repaired };
            standby.describe(&mut pipe).map_err(|error| failure(&pipe, &error))?;
            Ok(Receiver { standby, dir, pipe, progress, volumes, note, pace, owner, has_failed: false, _lock: guard })
        });
        Ok(Self { receiver: Arc::new(tokio::sync::Mutex::new(opened.await?)), _cancel: cancel })
    }

    /// The work continues if the future is dropped, and its failure then ends the next one.
    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Receiver) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<T, TransferError> {
        let mut receiver = Arc::clone(&self.receiver).lock_owned().await;
        if receiver.has_failed {
            return Err(TransferError::Connection("the connection was closed after a failure".into()));
        }
        blocking(move || work(&mut receiver).inspect_err(|_| receiver.has_failed = true)).await
    }
}

#[async_trait]
impl Follower for NodeFollower {
    async fn round(&mut self) -> Result<(), TransferError> {
        self.on_thread(|receiver| {
            let result = receiver.round();
            let difference = receiver.owner.lock().difference.take();
            difference.map_or(result, |what| Err(receiver.reject(&what)))
        })
        .await
    }

    async fn scrub(&mut self) -> Result<!, TransferError> {
        loop {
            sleep_until(self.on_thread(Receiver::scrub).await?).await;
        }
    }

    async fn inspect(&mut self) -> Result<(), TransferError> {
        self.on_thread(|receiver| match damage::inspect(&receiver.volumes, &receiver.dir)? {
            true => Ok(()),
            false => Err(TransferError::Connection("the copy is damaged, and is compared again".into())),
        })
        .await
    }
}

impl Receiver {
    fn round(&mut self) -> Result<(), TransferError> {
        self.note.at = now();
        self.pipe.write_all(&[0]).map_err(|error| broken(&self.pipe, &error))?;
        // The owner's report precedes its data.
        self.pipe.await_input().map_err(|error| broken(&self.pipe, &error))?;
        let both = Option::zip(self.owner.lock().compared_since, self.pace.compared_since);
        self.note.verified_at = both.map(|(owner, own)| time_of(owner.min(own)));
        let note = serde_json::to_vec(&self.note).map_err(permanent)?;
        self.standby.receive(&mut self.pipe, &note, &self.progress).map_err(|error| failure(&self.pipe, &error))?;
        self.note.labels.keys().for_each(|name| self.volumes.show_standby(name, Some(self.note.at)));
        Ok(())
    }

    /// Returns when the next step is due.
    fn scrub(&mut self) -> Result<Instant, TransferError> {
        match self.pace.step(|budget| self.standby.scrub(budget, &self.progress)) {
            Ok(()) | Err(Error::Cancelled) => {}
            Err(error @ Error::Differs { .. }) => return Err(self.reject(&error.to_string())),
            Err(error) => warn!(%error, "a scrub has left out a file"),
        }
        Ok(self.pace.due)
    }

    /// Marks the copies as damaged. The first round of the next connection repairs them.
    fn reject(&self, what: &str) -> TransferError {
        let recorded = damage::record(&self.volumes, &self.dir, what);
        recorded.err().unwrap_or_else(|| TransferError::Connection(what.to_owned()))
    }
}

impl OwnerScrub {
    fn update(&mut self, answer: &PullResponse) {
        if let Some(milliseconds) = answer.compared_ms {
            self.compared_since = Instant::now().checked_sub(Duration::from_millis(milliseconds));
        }
        if !answer.difference.is_empty() {
            self.difference = Some(answer.difference.clone());
        }
    }
}

fn time_of(instant: Instant) -> Timestamp {
    Timestamp(now().0.saturating_sub(instant.elapsed().as_millis() as u64))
}
