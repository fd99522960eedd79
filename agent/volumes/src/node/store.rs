//! This node's volumes, as the agent moves them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_engine::volumes::Shelf;
use skep_proto::chain;
use skep_proto::model::NodeId;
use skep_proto::model::engine::Volume;
use skep_proto::model::recovery::diverged_name;
use skep_proto::model::transfer::TransferPeer;
use skep_runner::{KeyLocks, Owner, Runner, is_live};
use tokio_util::sync::CancellationToken;

use super::Peers;
use super::download::NodeDownload;
use crate::TransferError;
use crate::moves::store::{Download, VolumeStore};

/// How long a replica or a standby copy is kept after its last use.
pub(super) const COPY_LIFE: Duration = Duration::from_secs(24 * 3600);

/// Cheap to clone.
#[derive(Clone)]
pub struct NodeVolumes {
    pub(super) runner: Runner,
    pub(super) peers: Arc<dyn Peers>,
    /// By name. The thread that works on a volume or its replica holds the lock.
    pub(super) locks: Arc<KeyLocks<String>>,
    offers: Arc<Mutex<BTreeMap<String, Weak<Offer>>>>,
}

/// A volume that another node may read.
pub struct Offer {
    pub volume: Volume,
    epoch: u64,
    to: NodeId,
    /// Cancelled when the volume is sealed at this epoch.
    pub sealed: CancellationToken,
    pub calls: Calls,
}

/// The calls of another node under one offer.
#[derive(Default)]
pub struct Calls {
    pub(super) withdrawn: CancellationToken,
    call: Mutex<CancellationToken>,
}

impl Calls {
    /// Ends the call before, so that a node occupies one thread. The token is cancelled when the new call has to end.
    pub fn next(&self) -> CancellationToken {
        let call = self.withdrawn.child_token();
        std::mem::replace(&mut *self.call.lock(), call.clone()).cancel();
        call
    }
}

impl NodeVolumes {
    pub fn new(runner: Runner, peers: Arc<dyn Peers>) -> Self {
        Self { runner, peers, locks: Arc::default(), offers: Arc::default() }
    }

    /// The offer of a volume for that move and that node.
    pub fn offered(&self, name: &str, epoch: u64, to: NodeId) -> Option<Arc<Offer>> {
        self.offer_of(name, epoch).filter(|offer| offer.to == to)
    }

    fn offer_of(&self, name: &str, epoch: u64) -> Option<Arc<Offer>> {
        let offer = self.offers.lock().get(name).and_then(Weak::upgrade);
        offer.filter(|offer| offer.epoch == epoch && !offer.calls.withdrawn.is_cancelled())
    }

    /// Works on a volume while no container that uses it is created or started.
    pub(super) async fn exclusively<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Runner, &str) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<T, TransferError> {
        let locks = (self.locks.lock(name.to_owned()).await, self.runner.lock_volume(name).await);
        let runner = self.runner.clone();
        let name = name.to_owned();
        blocking(move || {
            let _locks = locks;
            work(&runner, &name)
        })
        .await
    }
}

#[async_trait]
impl VolumeStore for NodeVolumes {
    async fn open(&self, name: &str, epoch: u64) -> Result<(), TransferError> {
        self.exclusively(name, move |runner, name| runner.volumes.unseal(name, epoch).map_err(permanent)).await
    }

    async fn epochs(&self) -> BTreeMap<String, u64> {
        let volumes = self.runner.volumes.clone();
        blocking(move || Ok(volumes.epochs())).await.unwrap_or_default()
    }

    async fn offer(&self, name: &str, epoch: u64, to: NodeId) -> Result<Box<dyn Send>, TransferError> {
        let volume = self.exclusively(name, movable).await?;
        let offer = Arc::new(Offer { volume, epoch, to, sealed: Default::default(), calls: Default::default() });
        let mut offers = self.offers.lock();
        offers.retain(|_, other| other.strong_count() > 0);
        offers.insert(name.to_owned(), Arc::downgrade(&offer));
        Ok(Box::new((offer.calls.withdrawn.clone().drop_guard(), offer)))
    }

    async fn seal(&self, name: &str, epoch: u64) -> Result<bool, TransferError> {
        let seal = move |runner: &Runner, name: &str| {
            movable(runner, name)?;
            if is_in_use(runner, name) {
                return Ok(false);
            }
            runner.volumes.seal(name, epoch).map(|()| true).map_err(permanent)
        };
        let is_sealed = self.exclusively(name, seal).await?;
        if is_sealed && let Some(offer) = self.offer_of(name, epoch) {
            offer.sealed.cancel();
        }
        Ok(is_sealed)
    }

    async fn is_sealed(&self, name: &str, epoch: u64) -> bool {
        let _lock = self.locks.lock(name.to_owned()).await;
        self.runner.volumes.sealed_at(name) == Some(epoch)
    }

    async fn download(&self, name: &str, epoch: u64, from: TransferPeer) -> Result<Box<dyn Download>, TransferError> {
        let source = self.peers.channel(from).map_err(|error| TransferError::Connection(error.to_string()))?;
        let lock = self.locks.lock(name.to_owned()).await;
        Ok(Box::new(NodeDownload::open(self.runner.volumes.clone(), name, epoch, source, lock).await?))
    }

    async fn retire(&self, name: &str, epoch: u64, keep: bool) -> Result<(), TransferError> {
        let retire = move |runner: &Runner, name: &str| {
            runner.volumes.retire(name, epoch).map_err(permanent)?;
            if keep { Ok(()) } else { runner.volumes.remove_copy(Shelf::Replicas, name).map_err(permanent) }
        };
        self.exclusively(name, retire).await
    }

    async fn set_aside(&self, name: &str, epoch: u64) -> Result<(), TransferError> {
        self.runner.kill_volume_users(name).await.map_err(permanent)?;
        let set_aside = move |runner: &Runner, name: &str| {
            if is_in_use(runner, name) {
                return Err(TransferError::Permanent("a container that uses the volume started meanwhile".into()));
            }
            runner.volumes.set_aside(name, &diverged_name(epoch)).map_err(permanent)
        };
        self.exclusively(name, set_aside).await
    }

    async fn collect(&self, in_use: BTreeSet<String>) -> Result<Option<Duration>, TransferError> {
        let volumes = self.runner.volumes.clone();
        let mut next = None;
        for (name, age) in blocking(move || volumes.copies(Shelf::Replicas).map_err(permanent)).await? {
            let left = if in_use.contains(&name) { COPY_LIFE } else { COPY_LIFE.saturating_sub(age) };
            if left.is_zero() {
                self.exclusively(&name, |runner, name| {
                    runner.volumes.remove_copy(Shelf::Replicas, name).map_err(permanent)
                })
                .await?;
            } else {
                next = Some(next.map_or(left, |next: Duration| next.min(left)));
            }
        }
        Ok(next)
    }
}

pub(super) fn is_in_use(runner: &Runner, name: &str) -> bool {
    runner.containers.with_volume(name).iter().any(|user| is_live(user.state.status))
}

/// A plain container cannot follow its volume, and would get an empty one or none.
fn movable(runner: &Runner, name: &str) -> Result<Volume, TransferError> {
    let users = runner.containers.with_volume(name);
    if let Some(plain) = users.iter().find(|user| matches!(Owner::of(&user.config), Owner::Container(_))) {
        let container = &plain.config.name;
        return Err(TransferError::Permanent(format!(
            "the container {container} uses the volume {name}: remove it first"
        )));
    }
    runner.volumes.movable(name).map_err(permanent)
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, TransferError> + Send + 'static,
) -> Result<T, TransferError> {
    skep_io::task::spawn_blocking(work).await.map_err(permanent)?
}

pub(super) fn permanent(error: impl std::error::Error + 'static) -> TransferError {
    TransferError::Permanent(chain(&error))
}
