//! This node's part in moves of volumes. [`skep_proto::model::transfer`] has the rules.

mod receive;
pub mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use skep_agent::executor::Executor;
use skep_proto::model::NodeDescription;
use skep_proto::model::transfer::{AssignedVolume, TransferPeer, TransferStage, VolumeRole};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::store::VolumeStore;
use super::workers::{Report, STOP_POLL, Workers, persist, wait_for};
use super::{Orders, TransferError};

pub struct Mover {
    pub store: Arc<dyn VolumeStore>,
    pub executor: Arc<dyn Executor>,
    pub orders: Orders,
    pub describe: watch::Sender<NodeDescription>,
}

impl Mover {
    /// Follows the orders until `cancel`.
    pub async fn run(self, cancel: CancellationToken) {
        let mut orders = self.orders.clone();
        let this = Arc::new(self);
        let mut workers = Workers::default();
        let mut _collector = this.collect();
        this.report_epochs().await;
        loop {
            let current = orders.borrow_and_update().clone().unwrap_or_default();
            let worker = |volume: &AssignedVolume| {
                ((volume.name.clone(), volume.epoch, volume.role), Arc::clone(&this).work(volume.clone()).boxed())
            };
            let wanted: BTreeMap<_, _> = current.volumes.iter().map(worker).collect();
            if workers.end_others(&wanted).await {
                _collector = this.collect();
            }
            workers.start(wanted);
            if !matches!(cancel.run_until_cancelled(orders.changed()).await, Some(Ok(()))) {
                return;
            }
        }
    }

    /// Deletes replicas as they get old. It ends when there are none.
    fn collect(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        let this = Arc::clone(self);
        AbortOnDropHandle::new(skep_io::task::spawn(async move {
            loop {
                let orders = this.orders.borrow().clone().unwrap_or_default();
                let moved = orders.volumes.iter().filter(|volume| volume.role != VolumeRole::Own).map(|v| &v.name);
                let in_use = moved.chain(orders.restores.iter().map(|restore| &restore.name)).cloned().collect();
                let next =
                    this.store.collect(in_use).await.inspect_err(|error| warn!(%error, "cannot delete old replicas"));
                if OptionFuture::from(next.ok().flatten().map(sleep)).await.is_none() {
                    return;
                }
            }
        }))
    }

    /// Managers that were restored from an older backup learn from it where their volumes are.
    async fn report_epochs(&self) {
        let epochs = self.store.epochs().await;
        self.describe.send_if_modified(|description| {
            std::mem::replace(&mut description.volume_epochs, epochs) != description.volume_epochs
        });
    }

    async fn work(self: Arc<Self>, volume: AssignedVolume) {
        let AssignedVolume { name, epoch, role, .. } = &volume;
        let report = || Report::new(&self.describe, name, *epoch);
        let reached = match role {
            VolumeRole::Own => {
                persist(name, || self.store.open(name, *epoch)).await;
                return self.report_epochs().await;
            }
            VolumeRole::Retire | VolumeRole::Discard => {
                persist(name, || self.store.retire(name, *epoch, *role == VolumeRole::Retire)).await;
                Ok(TransferStage::Retired)
            }
            VolumeRole::SetAside => {
                persist(name, || self.store.set_aside(name, *epoch)).await;
                Ok(TransferStage::Retired)
            }
            VolumeRole::Seal => self.seal(name, *epoch).await.map(|()| TransferStage::Fenced),
            VolumeRole::Send => self.send(&volume).await,
            VolumeRole::Receive => {
                let report = report();
                let received = self.receive(&volume, &report).await;
                return report.conclude(received.map(|()| TransferStage::Received)).await;
            }
        };
        report().conclude(reached).await;
    }

    /// Returns only after a failure: the offer lasts as long as the order.
    async fn send(&self, volume: &AssignedVolume) -> Result<TransferStage, TransferError> {
        let name = &*volume.name;
        let epoch = volume.epoch;
        self.store.open(name, epoch).await?;
        let _offer = self.store.offer(name, epoch, peer(volume)?.node).await?;
        self.last_pass_due(volume).await;
        self.seal(name, epoch).await?;
        info!(volume = name, epoch, "sealed a volume for its move");
        std::future::pending().await
    }

    /// Waits until the volume's containers have ended.
    async fn seal(&self, name: &str, epoch: u64) -> Result<(), TransferError> {
        while !self.store.seal(name, epoch).await? {
            sleep(STOP_POLL).await;
        }
        Ok(())
    }

    async fn last_pass_due(&self, volume: &AssignedVolume) {
        let is_due =
            |other: &AssignedVolume| other.is_last && (&other.name, other.epoch) == (&volume.name, volume.epoch);
        wait_for(&self.orders, |orders| orders.volumes.iter().any(is_due).then_some(())).await;
    }
}

fn peer(volume: &AssignedVolume) -> Result<TransferPeer, TransferError> {
    volume.peer.ok_or_else(|| TransferError::Permanent("the manager's order for the move names no peer node".into()))
}
