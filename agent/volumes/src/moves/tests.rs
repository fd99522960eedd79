//! The simulation runs the mover under faults. These are the rules that it cannot see.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_agent::executor::fake::FakeNode;
use skep_proto::model::NodeId;
use skep_proto::model::transfer::VolumeOrders;
use tokio::time::Instant;

use super::store::Download;
use super::*;

/// Its passes take these times; without any, its connections fail.
#[derive(Clone, Default)]
struct Store {
    passes: Arc<Mutex<Vec<u64>>>,
    is_sealed: bool,
}

#[async_trait]
impl VolumeStore for Store {
    async fn open(&self, _: &str, _: u64) -> Result<(), TransferError> {
        Ok(())
    }
    async fn epochs(&self) -> BTreeMap<String, u64> {
        BTreeMap::new()
    }
    async fn offer(&self, _: &str, _: u64, _: NodeId) -> Result<Box<dyn Send>, TransferError> {
        Ok(Box::new(()))
    }
    async fn seal(&self, _: &str, _: u64) -> Result<bool, TransferError> {
        Ok(true)
    }
    async fn is_sealed(&self, _: &str, _: u64) -> bool {
        self.is_sealed
    }
    async fn download(&self, _: &str, _: u64, _: TransferPeer) -> Result<Box<dyn Download>, TransferError> {
        let is_reached = !self.passes.lock().is_empty();
        if is_reached { Ok(Box::new(self.clone())) } else { Err(TransferError::Connection("refused".into())) }
    }
    async fn retire(&self, _: &str, _: u64, _: bool) -> Result<(), TransferError> {
        Ok(())
    }
    async fn set_aside(&self, _: &str, _: u64) -> Result<(), TransferError> {
        Ok(())
    }
    async fn collect(&self, _: BTreeSet<String>) -> Result<Option<Duration>, TransferError> {
        Ok(None)
    }
}

#[async_trait]
impl Download for Store {
    async fn pass(&mut self) -> Result<(), TransferError> {
        let seconds = self.passes.lock().remove(0);
        sleep(Duration::from_secs(seconds)).await;
        Ok(())
    }
    async fn finish(self: Box<Self>) -> Result<(), TransferError> {
        Ok(())
    }
}

/// The first report of a receiver, and the seconds until it. Checks that it goes with the assignment.
async fn first_report(store: Store) -> (TransferStage, u64) {
    let peer = Some(TransferPeer { node: NodeId(2), index: 2 });
    let role = VolumeRole::Receive;
    let volume = AssignedVolume { name: "data".into(), epoch: 7, role, peer, is_last: false, images: Vec::new() };
    let orders = VolumeOrders { volumes: vec![volume], ..VolumeOrders::default() };
    let (assign, orders) = watch::channel(Some(Arc::new(orders)));
    let (describe, mut description) = watch::channel(NodeDescription::default());
    let mover = Mover { store: Arc::new(store), executor: FakeNode::new(Duration::ZERO), orders, describe };
    let _running = AbortOnDropHandle::new(tokio::spawn(mover.run(CancellationToken::new())));
    let began = Instant::now();
    let stage = description.wait_for(|d| d.transfer("data", 7).is_some()).await.unwrap().transfers[0].stage;
    assign.send_replace(Some(Arc::default()));
    description.wait_for(|d| d.transfers.is_empty()).await.unwrap();
    (stage, began.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn passes_are_repeated_while_they_get_a_fifth_shorter_and_five_times_at_most() {
    let store = |passes: &[u64]| Store { passes: Arc::new(Mutex::new(passes.to_vec())), is_sealed: false };
    assert_eq!(first_report(store(&[100, 10, 9, 1])).await, (TransferStage::CaughtUp, 119));
    assert_eq!(first_report(store(&[64, 32, 16, 8, 4, 2])).await, (TransferStage::CaughtUp, 124));
}

#[tokio::test(start_paused = true)]
async fn a_source_that_cannot_be_reached_fails_the_move_after_half_a_minute() {
    assert_eq!(first_report(Store::default()).await, (TransferStage::Failed, 30));
}

#[tokio::test(start_paused = true)]
async fn a_complete_copy_is_reported_after_a_restart_without_its_source() {
    assert_eq!(first_report(Store { is_sealed: true, ..Store::default() }).await, (TransferStage::Received, 0));
}
