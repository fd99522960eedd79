//! This node's side of a backup's [`Moment`].

use skep_proto::model::backup::{BackupOrder, Moment};
use skep_proto::model::transfer::TransferStage;
use tokio::sync::mpsc;

use crate::Orders;
use crate::workers::wait_for;

/// Without other nodes in the backup, it never waits.
#[derive(Clone)]
pub struct Barrier {
    orders: Orders,
    sequence: u64,
    volume: Option<String>,
    stages: mpsc::Sender<TransferStage>,
}

impl Barrier {
    /// Also returns the stages to report.
    pub(super) fn new(orders: Orders, order: &BackupOrder) -> (Self, mpsc::Receiver<TransferStage>) {
        let (stages, receiver) = mpsc::channel(1);
        let volume = order.moment.and(order.volumes.first()).map(|volume| volume.name.clone());
        (Self { orders, sequence: order.sequence, volume, stages }, receiver)
    }

    /// Waits until all nodes are ready to freeze. Can be cancelled and repeated.
    pub async fn all_prepared(&self) {
        self.pass(TransferStage::CaughtUp, Moment::Freezing).await;
    }

    /// Waits until all nodes have frozen their containers, as this one has.
    pub async fn all_frozen(&self) {
        self.pass(TransferStage::Fenced, Moment::Thawing).await;
    }

    async fn pass(&self, reached: TransferStage, next: Moment) {
        let Some(volume) = &self.volume else { return };
        // It fails once the backup has ended, and then the next moment never comes.
        _ = self.stages.send(reached).await;
        let is_due = |order: &BackupOrder| {
            order.sequence == self.sequence
                && order.moment >= Some(next)
                && order.volumes.iter().any(|own| own.name == *volume)
        };
        wait_for(&self.orders, |orders| orders.backups.iter().any(is_due).then_some(())).await;
    }
}
