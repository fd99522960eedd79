//! This node's part in moves of volumes: one worker for each assigned volume, whose progress goes into the node's
//! description. [`skep_proto::model::transfer`] has the rules.
//!
//! Nothing is kept in memory that a restart would miss. The seals are on disk, and the managers send the assignments
//! again.

mod receive;
pub mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use skep_proto::model::NodeDescription;
use skep_proto::model::transfer::{AssignedVolume, TransferPeer, TransferReport, TransferStage, VolumeRole};
use skep_proto::text::clip;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::store::{TransferError, VolumeStore};
use crate::executor::Executor;

/// Between two checks whether the containers of a volume have ended. It adds to the downtime.
const STOP_POLL: Duration = Duration::from_millis(10);
/// After a failure of something that has to be done.
const RETRY: Duration = Duration::from_secs(2);

pub struct Mover {
    pub store: Arc<dyn VolumeStore>,
    pub executor: Arc<dyn Executor>,
    pub assigned: watch::Receiver<Arc<Vec<AssignedVolume>>>,
    pub describe: watch::Sender<NodeDescription>,
}

impl Mover {
    /// Follows the assignments until `cancel`.
    pub async fn run(self, cancel: CancellationToken) {
        let (mut assigned, this) = (self.assigned.clone(), Arc::new(self));
        let mut workers: BTreeMap<String, ((u64, VolumeRole), AbortOnDropHandle<()>)> = BTreeMap::new();
        let mut _collector = this.collect();
        loop {
            let volumes = Arc::clone(&assigned.borrow_and_update());
            let wanted: BTreeMap<&str, _> = volumes.iter().map(|v| (&*v.name, (v.epoch, v.role))).collect();
            let ended = workers.extract_if(.., |name, (key, _)| wanted.get(&**name) != Some(key));
            for (name, (_, worker)) in Vec::from_iter(ended) {
                worker.abort();
                // It may be reporting at this moment.
                drop(worker.await);
                this.set_report(&name, None);
                _collector = this.collect();
            }
            for volume in volumes.iter() {
                let worker = || AbortOnDropHandle::new(tokio::spawn(Arc::clone(&this).work(volume.clone())));
                workers.entry(volume.name.clone()).or_insert_with(|| ((volume.epoch, volume.role), worker()));
            }
            if !matches!(cancel.run_until_cancelled(assigned.changed()).await, Some(Ok(()))) {
                return;
            }
        }
    }

    /// Deletes replicas as they get old. It ends when there are none.
    fn collect(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        let this = Arc::clone(self);
        AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                let in_use = this.assigned.borrow().iter().map(|volume| volume.name.clone()).collect();
                let next = this.store.collect(in_use).await.inspect_err(|error| warn!(%error, "old replicas stay"));
                if OptionFuture::from(next.ok().flatten().map(sleep)).await.is_none() {
                    return;
                }
            }
        }))
    }

    async fn work(self: Arc<Self>, volume: AssignedVolume) {
        let AssignedVolume { name, epoch, role, .. } = &volume;
        let reached = match role {
            VolumeRole::Own => return persist(name, || self.store.open(name, *epoch)).await,
            VolumeRole::Retire | VolumeRole::Discard => {
                persist(name, || self.store.retire(name, *epoch, *role == VolumeRole::Retire)).await;
                Ok(TransferStage::Retired)
            }
            VolumeRole::Send => self.send(&volume).await,
            VolumeRole::Receive => self.receive(&volume).await.map(|()| TransferStage::Received),
        };
        match reached {
            Ok(stage) => self.report(&volume, stage, ""),
            Err(error) => {
                warn!(volume = name, %error, "the move of a volume has failed");
                self.report(&volume, TransferStage::Failed, &error.to_string());
            }
        }
    }

    /// Returns only after a failure: the offer lasts as long as the assignment.
    async fn send(&self, volume: &AssignedVolume) -> Result<TransferStage, TransferError> {
        let (name, epoch) = (&*volume.name, volume.epoch);
        self.store.open(name, epoch).await?;
        let _offer = self.store.offer(name, epoch, peer(volume)?.node).await?;
        self.last_pass_due(volume).await;
        while !self.store.seal(name, epoch).await? {
            sleep(STOP_POLL).await;
        }
        info!(volume = name, epoch, "sealed a volume for its move");
        std::future::pending().await
    }

    async fn last_pass_due(&self, volume: &AssignedVolume) {
        let is_due =
            |other: &AssignedVolume| other.is_last && (&other.name, other.epoch) == (&volume.name, volume.epoch);
        if self.assigned.clone().wait_for(|all| all.iter().any(is_due)).await.is_err() {
            // The agent has ended, and the worker is about to.
            std::future::pending().await
        }
    }

    fn report(&self, volume: &AssignedVolume, stage: TransferStage, error: &str) {
        let (name, error) = (volume.name.clone(), clip(error).to_owned());
        self.set_report(&volume.name, Some(TransferReport { name, epoch: volume.epoch, stage, error }));
    }

    fn set_report(&self, name: &str, report: Option<TransferReport>) {
        self.describe.send_if_modified(|description| {
            let reports = &mut description.transfers;
            if reports.iter().find(|known| known.name == name) == report.as_ref() {
                return false;
            }
            reports.retain(|known| known.name != name);
            reports.extend(report);
            reports.sort_by(|a, b| a.name.cmp(&b.name));
            true
        });
    }
}

fn peer(volume: &AssignedVolume) -> Result<TransferPeer, TransferError> {
    volume.peer.ok_or_else(|| TransferError::Permanent("the manager has not named the other node".into()))
}

/// Repeats an operation until it succeeds.
async fn persist<F: Future<Output = Result<(), TransferError>>>(name: &str, operation: impl Fn() -> F) {
    while let Err(error) = operation().await {
        warn!(volume = name, %error, "cannot finish the move of a volume yet");
        sleep(RETRY).await;
    }
}
