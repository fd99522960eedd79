//! This node's standbys, leases and backups, as the agent works on them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_backend::Engine;
use skep_engine::volumes::{Shelf, Volumes};
use skep_mirror::Tracing;
use skep_proto::model::NodeId;
use skep_proto::model::backup::{BackupOrder, ServedFolder};
use skep_proto::model::recovery::RestoreOrder;
use skep_proto::model::standby::{CopyCheck, StandbyCopy, StandbyPeer};
use skep_proto::model::transfer::{TransferPeer, TransferReport, VolumeOrders};
use skep_rpc::peers::transfers_client::TransfersClient;
use skep_runner::{KeyLocks, Runner};
use skep_wire::peers::GrantRequest;

use super::folders::Folders;
use super::hooks::run_pending;
use super::pace::Scrubs;
use super::receiver::NodeFollower;
use super::repository::Workers;
use super::rounds::Rounds;
use super::store::{COPY_LIFE, Calls, NodeVolumes, blocking, is_in_use, permanent};
use super::{contact, damage, follow};
use crate::TransferError;
use crate::protection::store::{CopyStore, Follower};
use crate::protection::{Barrier, StandbyGrants};

/// Between two checks of the disk of a volume with automatic failover.
const DISK_CHECK: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub struct NodeCopies {
    pub volumes: NodeVolumes,
    pub workers: Workers,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) folders: Folders,
    /// By target: held by the backup that runs. A stalled target holds up no other.
    pub(super) targets: Arc<KeyLocks<String>>,
    /// By volume: held while its mirror is written, read or removed.
    pub(super) mirrors: Arc<KeyLocks<String>>,
    /// By the first name of a group. The thread that works on its standby copies holds the lock.
    standbys: Arc<KeyLocks<String>>,
    /// Held while a volume is put under a lease, or released.
    leasing: Arc<tokio::sync::Mutex<()>>,
    /// By the standby's epoch.
    offers: Arc<Mutex<BTreeMap<u64, Weak<Rounds>>>>,
    grants: Arc<StandbyGrants>,
    tracing: Tracing,
    scrubs: Scrubs,
    /// The folder with the commands that are due after backups.
    pub(super) pending_hooks: PathBuf,
    /// Set once those of an earlier daemon have run.
    recovered: Arc<tokio::sync::OnceCell<()>>,
}

impl NodeCopies {
    pub fn new(volumes: NodeVolumes, engine: Arc<dyn Engine>, pending_hooks: PathBuf) -> Self {
        let workers = Workers { peers: volumes.peers.clone() };
        Self {
            volumes,
            workers,
            engine,
            folders: Default::default(),
            targets: Default::default(),
            mirrors: Default::default(),
            standbys: Default::default(),
            leasing: Default::default(),
            offers: Default::default(),
            grants: Default::default(),
            tracing: Default::default(),
            scrubs: Scrubs::default(),
            pending_hooks,
            recovered: Default::default(),
        }
    }

    /// Runs the commands after the backups that an earlier daemon did not finish. Further calls only wait for that.
    pub async fn finish_interrupted_backups(&self) {
        self.recovered.get_or_init(|| run_pending(Arc::clone(&self.engine), self.pending_hooks.clone())).await;
    }

    pub(super) fn offered_rounds(&self, first: &str, epoch: u64, to: NodeId) -> Option<Arc<Rounds>> {
        let rounds = self.offers.lock().get(&epoch).and_then(Weak::upgrade)?;
        (rounds.volumes[0] == first && rounds.standby.peer.node == to && !rounds.calls.withdrawn.is_cancelled())
            .then_some(rounds)
    }

    pub(super) async fn remove_mirror(&self, name: String) -> Result<(), TransferError> {
        let lock = self.mirrors.lock(name.clone()).await;
        let volumes = self.volumes.runner.volumes.clone();
        blocking(move || {
            let _lock = lock;
            volumes.remove_copy(Shelf::Mirrors, &name).map_err(permanent)
        })
        .await
    }

    /// Works on the standby copies of a group, once its round has ended.
    async fn on_standby<T: Send + 'static>(
        &self,
        first: &str,
        work: impl FnOnce(&Volumes) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<T, TransferError> {
        let lock = self.standbys.lock(first.to_owned()).await;
        let volumes = self.volumes.runner.volumes.clone();
        blocking(move || {
            let _lock = lock;
            work(&volumes)
        })
        .await
    }
}

#[async_trait]
impl CopyStore for NodeCopies {
    fn boot_time(&self) -> Duration {
        skep_runner::boot_time()
    }

    async fn leased(&self) -> Vec<String> {
        let _settled = self.leasing.lock().await;
        let runner = &self.volumes.runner;
        runner.volumes.list().into_iter().map(|volume| volume.name).filter(|name| runner.requires_lease(name)).collect()
    }

    async fn require_lease(&self, name: &str, is_required: bool) -> Result<(), TransferError> {
        let lock = Arc::clone(&self.leasing).lock_owned().await;
        let runner = self.volumes.runner.clone();
        let name = name.to_owned();
        // A task of its own, so that it is not left half done.
        let change = skep_io::task::spawn(async move {
            let _lock = lock;
            runner.require_lease(&name, is_required).await.map_err(permanent)
        });
        change.await.map_err(permanent)?
    }

    async fn renew_lease(&self, name: &str, until: Duration) {
        self.volumes.runner.renew_lease(name, until).await;
    }

    async fn watch_disk(&self, name: &str) {
        let mut failure = None;
        loop {
            let volumes = self.volumes.runner.volumes.clone();
            let own = name.to_owned();
            let check = move || {
                if let Err(error) = volumes.fill_reserve() {
                    tracing::debug!(%error, "no space is held back for a handover from a full disk");
                }
                volumes.check_disk(&own).err()
            };
            let found = skep_io::task::spawn_blocking(check).await.ok().flatten();
            if let (None, Some(new)) = (&failure, &found) {
                tracing::error!(volume = name, error = %new.error, "the volume's disk does not write: it counts as lost");
            }
            failure = found;
            tokio::time::sleep(DISK_CHECK).await;
        }
    }

    async fn kill_users(&self, name: &str) -> Result<(), TransferError> {
        self.volumes.runner.kill_volume_users(name).await.map_err(permanent)
    }

    fn offer_rounds(&self, volumes: &[String], standby: StandbyPeer, max_pause: Duration) -> Box<dyn Send> {
        let runner = self.volumes.runner.clone();
        let volumes = volumes.to_vec();
        let rounds = Arc::new(Rounds {
            runner,
            volumes,
            standby,
            max_pause,
            tracing: self.tracing.clone(),
            scrubs: self.scrubs.clone(),
            calls: Calls::default(),
        });
        let mut offers = self.offers.lock();
        offers.retain(|_, other| other.strong_count() > 0);
        offers.insert(standby.epoch, Arc::downgrade(&rounds));
        Box::new((rounds.calls.withdrawn.clone().drop_guard(), rounds))
    }

    async fn ask_standby(&self, standby: StandbyPeer) -> bool {
        let Ok(channel) = self.volumes.peers.channel(standby.peer) else { return false };
        TransfersClient::new(channel).grant(GrantRequest { epoch: standby.epoch }).await.is_ok()
    }

    fn grants(&self) -> &StandbyGrants {
        &self.grants
    }

    async fn adopt_copies(&self, names: &[String], taken: Vec<String>) -> Result<(), TransferError> {
        let group = names.to_vec();
        let own = names[0].clone();
        let found = self.on_standby(&names[0], move |volumes| follow::find_earlier(volumes, &group, &taken)).await?;
        let Some(earlier) = found else { return Ok(()) };
        let lock = self.standbys.lock(earlier.clone()).await;
        self.on_standby(&names[0], move |volumes| {
            let _lock = lock;
            follow::adopt(volumes, &earlier, &own)
        })
        .await
    }

    async fn record_grant(&self, names: &[String]) {
        if let Ok(dir) = self.volumes.runner.volumes.copy_dir(Shelf::Standbys, &names[0]) {
            _ = skep_io::task::spawn_blocking(move || contact::record_grant(&dir)).await;
        }
    }

    async fn answers(&self, node: TransferPeer) -> bool {
        let Ok(channel) = self.volumes.peers.channel(node) else { return false };
        // No standby has the epoch 0.
        let answer = TransfersClient::new(channel).grant(GrantRequest { epoch: 0 }).await;
        answer.is_err_and(|status| status.code() == tonic::Code::PermissionDenied)
    }

    async fn follow(
        &self,
        names: &[String],
        epoch: u64,
        owner: TransferPeer,
    ) -> Result<Box<dyn Follower>, TransferError> {
        // So that its age is shown while the owner is down.
        let group = names.to_vec();
        self.on_standby(&names[0], move |volumes| follow::recover(volumes, &group)).await?;
        let owner = self.volumes.peers.channel(owner).map_err(|error| TransferError::Connection(error.to_string()))?;
        let lock = self.standbys.lock(names[0].clone()).await;
        let volumes = self.volumes.runner.volumes.clone();
        Ok(Box::new(NodeFollower::open(volumes, names.to_vec(), epoch, owner, self.scrubs.clone(), lock).await?))
    }

    async fn standby_copy(&self, names: &[String]) -> Result<Option<StandbyCopy>, TransferError> {
        let group = names.to_vec();
        self.on_standby(&names[0], move |volumes| {
            let copy = follow::recover(volumes, &group)?;
            if copy.is_some() {
                damage::inspect(volumes, &volumes.copy_dir(Shelf::Standbys, &group[0]).map_err(permanent)?)?;
            }
            Ok(copy)
        })
        .await
    }

    async fn copy_check(&self, names: &[String]) -> Result<Option<CopyCheck>, TransferError> {
        let dir = self.volumes.runner.volumes.copy_dir(Shelf::Standbys, &names[0]).map_err(permanent)?;
        blocking(move || damage::check(&dir)).await
    }

    async fn promote(&self, names: &[String], epoch: u64) -> Result<(), TransferError> {
        for name in names {
            let group = names[0].clone();
            let lock = self.standbys.lock(names[0].clone()).await;
            let promote = move |runner: &Runner, name: &str| {
                let _lock = lock;
                if is_in_use(runner, name) {
                    return Err(TransferError::Permanent("a container uses an outdated volume of that name".into()));
                }
                follow::promote(&runner.volumes, &group, name, epoch)
            };
            self.volumes.exclusively(name, promote).await?;
        }
        let remove = move |volumes: &Volumes| {
            volumes.remove_copy(Shelf::Standbys, &follow::promoted_name(epoch)).map_err(permanent)
        };
        self.on_standby(&names[0], remove).await
    }

    async fn back_up(&self, order: &BackupOrder, barrier: Barrier) -> Vec<TransferReport> {
        self.run_backup(order, barrier).await
    }

    async fn fetch(&self, order: &RestoreOrder) -> Result<(), TransferError> {
        match &order.folder {
            Some(path) => self.fetch_path(order, path).await,
            None => self.fetch_origin(order).await,
        }
    }

    async fn replace(&self, order: &RestoreOrder) -> Result<bool, TransferError> {
        let name = &*order.name;
        let epoch = order.epoch;
        if let Some(path) = &order.folder {
            return self.replace_path(order, path).await.map(|()| true);
        }
        let replace = move |runner: &Runner, name: &str| {
            super::paths::check_only_tasks(runner, name)?;
            let dir = runner.volumes.copy_dir(Shelf::Replicas, name).map_err(permanent)?;
            if is_in_use(runner, name) {
                return Ok(false);
            }
            runner.volumes.replace_with(&dir, name, epoch).map(|()| true).map_err(permanent)
        };
        self.volumes.exclusively(name, replace).await
    }

    fn serve(&self, folders: &[ServedFolder]) {
        self.folders.set(folders);
    }

    async fn collect_copies(&self, orders: &VolumeOrders) -> Result<Option<Duration>, TransferError> {
        let volumes = self.volumes.runner.volumes.clone();
        let list = move || Ok([Shelf::Standbys, Shelf::Mirrors].map(|shelf| volumes.copies(shelf).map_err(permanent)));
        let [standbys, mirrors] = blocking(list).await?;
        let mut next = None;
        for (name, age) in standbys? {
            let mut used = orders.standbys.iter().flat_map(|order| {
                order.volumes.first().cloned().into_iter().chain(order.fence.map(follow::promoted_name))
            });
            if used.any(|used| used == name) {
                continue;
            }
            // A copy of a volume that is on this node now is outdated for certain.
            let is_here = orders.primaries.iter().any(|order| order.volumes.contains(&name));
            match COPY_LIFE.checked_sub(age) {
                Some(left) if !is_here => {
                    next = Some(next.map_or(left, |next: Duration| next.min(left)) + Duration::from_secs(1))
                }
                _ => {
                    let first = name.clone();
                    self.on_standby(&first, move |volumes| {
                        volumes.remove_copy(Shelf::Standbys, &name).map_err(permanent)
                    })
                    .await?;
                }
            }
        }
        for (name, _) in mirrors? {
            let is_read = orders.backups.iter().flat_map(|order| &order.volumes).any(|volume| volume.name == name);
            if !is_read && !orders.scheduled.contains(&name) {
                self.remove_mirror(name).await?;
            }
        }
        Ok(next)
    }
}
