//! This node's part in standbys, leases, backups and restores. [`skep_proto::model::standby`] has the rules for leases.

mod barrier;
mod lag;
mod primary;
mod remembered;
mod standby;
pub mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use skep_agent::executor::Executor;
use skep_proto::model::backup::{BackupOrder, Moment, OrderedBackup};
use skep_proto::model::recovery::RestoreOrder;
use skep_proto::model::transfer::{TransferReport, TransferStage, VolumeOrders, VolumeRole};
use skep_proto::model::{NodeDescription, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use self::store::{CopyStore, Leader};
use super::workers::{Report, STOP_POLL, Workers, persist, wait_for};
use super::{Orders, TransferError};

pub use self::barrier::Barrier;
pub use self::remembered::Remembered;
pub use self::standby::StandbyGrants;

/// How long the containers of a volume may take to stop for a restore.
const STOP_LIMIT: Duration = Duration::from_secs(15 * 60);

pub struct Protector {
    pub store: Arc<dyn CopyStore>,
    pub leader: Arc<dyn Leader>,
    pub executor: Arc<dyn Executor>,
    pub orders: Orders,
    pub describe: watch::Sender<NodeDescription>,
}

/// Those parts of an order whose change needs a new worker.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Primary { volumes: Vec<String>, standbys: Vec<(NodeId, u64)>, is_leased: bool, max_pause: Duration },
    Standby { volumes: Vec<String>, epoch: u64, interval: Duration },
    Backup { volumes: Vec<String>, sequence: u64 },
    Restore { name: String, epoch: u64 },
    Release { name: String, is_owned: bool },
}

type Wanted = BTreeMap<Key, BoxFuture<'static, ()>>;

impl Protector {
    /// Follows the orders until `cancel`. Before the first ones it only continues the leases that it remembers.
    pub async fn run(mut self, mut remembered: Remembered, cancel: CancellationToken) {
        let (stored, orders) = watch::channel(remembered.orders());
        let mut received = std::mem::replace(&mut self.orders, orders);
        let this = Arc::new(self);
        let mut workers = Workers::default();
        let mut _collector = None;
        if let Some(orders) = remembered.orders() {
            workers.start(this.workers_for(&orders));
        }
        loop {
            let current = received.borrow_and_update().clone();
            if let Some(current) = current {
                if cancel.run_until_cancelled(remembered.store(&current)).await.is_none() {
                    break;
                }
                stored.send_replace(Some(Arc::clone(&current)));
                this.store.serve(&current.folders);
                let mut wanted = this.workers_for(&current);
                workers.end_others(&wanted).await;
                // Afterwards, because a worker that has just ended may have put a volume under a lease.
                this.add_releases(&current, &mut wanted).await;
                workers.start(wanted);
                _collector = Some(this.collect(current));
            }
            if !matches!(cancel.run_until_cancelled(received.changed()).await, Some(Ok(()))) {
                break;
            }
        }
        this.store.serve(&[]);
    }

    fn workers_for(self: &Arc<Self>, orders: &VolumeOrders) -> Wanted {
        let mut wanted = Wanted::new();
        for order in orders.primaries.iter().filter(|order| !order.volumes.is_empty()) {
            let standbys = order.standbys.iter().map(|standby| (standby.peer.node, standby.epoch)).collect();
            let volumes = order.volumes.clone();
            let is_leased = order.is_leased;
            let max_pause = order.max_pause;
            wanted.insert(
                Key::Primary { volumes, standbys, is_leased, max_pause },
                Arc::clone(self).lead(order.clone()).boxed(),
            );
        }
        for order in orders.standbys.iter().filter(|order| !order.volumes.is_empty()) {
            let key = Key::Standby { volumes: order.volumes.clone(), epoch: order.epoch, interval: order.interval };
            wanted.insert(key, Arc::clone(self).stand_by(order.clone()).boxed());
        }
        for order in &orders.backups {
            let volumes = order.volumes.iter().map(|volume| volume.name.clone()).collect();
            wanted.insert(
                Key::Backup { volumes, sequence: order.sequence },
                Arc::clone(self).back_up(order.clone()).boxed(),
            );
        }
        for order in &orders.restores {
            let key = Key::Restore { name: order.name.clone(), epoch: order.epoch };
            wanted.insert(key, Arc::clone(self).restore(order.clone()).boxed());
        }
        wanted
    }

    /// For volumes that are under a lease and should not be.
    async fn add_releases(self: &Arc<Self>, orders: &VolumeOrders, wanted: &mut Wanted) {
        let mut leased = self.store.leased().await;
        leased.retain(|name| !orders.primaries.iter().any(|order| order.is_leased && order.volumes.contains(name)));
        for name in leased {
            let is_owned = match orders.volumes.iter().find(|volume| volume.name == name).map(|volume| volume.role) {
                Some(VolumeRole::Own | VolumeRole::Send | VolumeRole::Seal) => true,
                // The lease ends with the volume.
                Some(VolumeRole::SetAside | VolumeRole::Retire) => continue,
                Some(VolumeRole::Receive | VolumeRole::Discard) | None => false,
            };
            wanted.insert(
                Key::Release { name: name.clone(), is_owned },
                Arc::clone(self).release(name, is_owned).boxed(),
            );
        }
    }

    async fn release(self: Arc<Self>, name: String, is_owned: bool) {
        if !is_owned {
            // Another node may have the volume, so these containers must not be thawed.
            persist(&name, || self.store.kill_users(&name)).await;
        }
        persist(&name, || self.store.require_lease(&name, false)).await;
    }

    /// Deletes copies that no order needs, when their time has come.
    fn collect(self: &Arc<Self>, orders: Arc<VolumeOrders>) -> AbortOnDropHandle<()> {
        let this = Arc::clone(self);
        AbortOnDropHandle::new(skep_io::task::spawn(async move {
            loop {
                let next =
                    this.store.collect_copies(&orders).await.inspect_err(|error| warn!(%error, "old copies stay"));
                if OptionFuture::from(next.ok().flatten().map(sleep)).await.is_none() {
                    return;
                }
            }
        }))
    }

    async fn back_up(self: Arc<Self>, order: BackupOrder) {
        let reports: Vec<_> =
            order.volumes.iter().map(|volume| Report::new(&self.describe, &volume.name, order.sequence)).collect();
        let (barrier, mut stages) = Barrier::new(self.orders.clone(), &order);
        let report_stages = async {
            while let Some(stage) = stages.recv().await {
                reports.iter().for_each(|report| report.stage(stage));
            }
            std::future::pending().await
        };
        let results = if order.moment > Some(Moment::Preparing) {
            // The other nodes have captured their part already.
            let failed = |volume: &OrderedBackup| {
                TransferReport::failed(&volume.name, order.sequence, "its node's daemon restarted during the backup")
            };
            order.volumes.iter().map(failed).collect()
        } else {
            tokio::select! {
                biased;
                results = self.store.back_up(&order, barrier) => results,
                never = report_stages => never,
            }
        };
        for (result, report) in results.into_iter().zip(&reports) {
            if result.stage == TransferStage::Failed {
                warn!(volume = result.name, error = result.error, "a backup or its verification has failed");
            }
            report.set(result);
        }
        std::future::pending().await
    }

    async fn restore(self: Arc<Self>, order: RestoreOrder) {
        let report = Report::new(&self.describe, &order.name, order.epoch);
        let restored = async {
            self.store.fetch(&order).await?;
            report.stage(TransferStage::CaughtUp);
            let is_due =
                |other: &RestoreOrder| other.is_last && (&other.name, other.epoch) == (&order.name, order.epoch);
            wait_for(&self.orders, |orders| orders.restores.iter().any(is_due).then_some(())).await;
            let began = Instant::now();
            while !self.store.replace(&order).await? {
                if began.elapsed() > STOP_LIMIT {
                    return Err(TransferError::Permanent("a container still uses the volume".into()));
                }
                sleep(STOP_POLL).await;
            }
            Ok(TransferStage::Received)
        };
        let restored = restored.await;
        report.conclude(restored).await;
    }
}
