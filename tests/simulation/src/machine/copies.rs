//! A machine's standbys, leases and backups. Rounds and grants go over the simulated network, so they suffer its faults.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use skep_backend::protection::Repositories;
use skep_identity::Dialer;
use skep_manager::rpc::Listener;
use skep_network::config::PEERS_PORT;
use skep_proto::model::NodeId;
use skep_proto::model::backup::{BackupOrder, OrderedBackup, RepositoryAccess, SavedBackup, ServedFolder};
use skep_proto::model::recovery::RestoreOrder;
use skep_proto::model::repository::{Backup, Catalog, Removal, Retention};
use skep_proto::model::standby::{StandbyCopy, StandbyPeer};
use skep_proto::model::transfer::{TransferPeer, TransferReport, TransferStage, VolumeOrders};
use skep_volumes::TransferError;
use skep_volumes::protection::StandbyGrants;
use skep_volumes::protection::store::{CopyStore, Follower};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

use super::lock;
use super::net::Tcp;
use super::volumes::{Content, Generation, Volumes, work};
use crate::sys;

/// A process runs one seed.
static ADDRESSES: Mutex<BTreeMap<NodeId, IpAddr>> = Mutex::new(BTreeMap::new());
/// The backups of each volume, ascending.
static BUCKET: Mutex<BTreeMap<String, Vec<(Backup, Content)>>> = Mutex::new(BTreeMap::new());
/// Volume and sequence of the backups that have expired since the last look.
static EXPIRED: Mutex<Vec<(String, u64)>> = Mutex::new(Vec::new());

/// As the keepalive of a real connection.
const TIMEOUT: Duration = Duration::from_secs(20);
const GRANT: u8 = 0;
const ROUND: u8 = 1;

/// The volume and the standby of each offer, by epoch. A group has one volume here.
type Offers = Arc<Mutex<BTreeMap<u64, (String, NodeId)>>>;

/// What one run of a daemon has.
pub struct Copies {
    disk: Volumes,
    caller: Caller,
    grants: StandbyGrants,
    offers: Offers,
    fetched: Mutex<BTreeMap<u64, Content>>,
}

#[derive(Clone)]
struct Caller {
    tcp: Tcp,
    node: Arc<Mutex<Option<NodeId>>>,
}

impl Copies {
    pub fn new(disk: Volumes, tcp: Tcp) -> Self {
        let (node, grants, offers, fetched) = Default::default();
        Self { disk, caller: Caller { tcp, node }, grants, offers, fetched }
    }

    pub fn serve_peers(self: Arc<Self>, node: NodeId, address: IpAddr) -> impl Future<Output = ()> + use<> {
        // A clone does not take the address, since the managers refuse it.
        lock(&ADDRESSES).entry(node).or_insert(address);
        *lock(&self.caller.node) = Some(node);
        async move {
            let (mut port, mut calls) = (self.caller.tcp.listen(PEERS_PORT), JoinSet::new());
            while let Ok((mut stream, _)) = port.accept().await {
                let this = Arc::clone(&self);
                calls.spawn(tokio::time::timeout(TIMEOUT, async move {
                    let (kind, epoch) = (stream.read_u8().await?, stream.read_u64().await?);
                    if let Some(answer) = this.answer(kind, epoch, NodeId(stream.read_u128().await?)) {
                        stream.write_u128(answer).await?;
                    }
                    stream.shutdown().await
                }));
                while calls.try_join_next().is_some() {}
            }
        }
    }

    /// The answer to a round is the number of the last write, or 0.
    fn answer(&self, kind: u8, epoch: u64, caller: NodeId) -> Option<u128> {
        if kind == GRANT {
            return self.grants.grant(epoch, caller).then_some(0);
        }
        let (name, _) = lock(&self.offers).get(&epoch).filter(|(_, standby)| *standby == caller)?.clone();
        Some(if let Content::Recovered(number) = self.disk.capture(&name).ok()? { number.into() } else { 0 })
    }
}

impl Caller {
    async fn call(&self, to: TransferPeer, kind: u8, epoch: u64) -> Result<u128, TransferError> {
        let known = lock(&ADDRESSES).get(&to.node).copied().zip(*lock(&self.node));
        let call = async {
            let (address, own) = known.ok_or(std::io::ErrorKind::NotFound)?;
            let mut stream = self.tcp.dial(SocketAddr::new(address, PEERS_PORT)).await?;
            stream.write_all(&[&[kind][..], &epoch.to_be_bytes(), &own.0.to_be_bytes()].concat()).await?;
            stream.read_u128().await
        };
        let answer = tokio::time::timeout(TIMEOUT, call).await.ok().and_then(Result::ok);
        answer.ok_or_else(|| TransferError::Connection("no answer".into()))
    }
}

/// Ends an offer, also when its daemon is killed.
struct Offer(Offers, u64);

impl Drop for Offer {
    fn drop(&mut self) {
        lock(&self.0).remove(&self.1);
    }
}

#[async_trait]
impl CopyStore for Copies {
    fn boot_time(&self) -> Duration {
        sys::elapsed()
    }

    async fn leased(&self) -> Vec<String> {
        self.disk.leased()
    }

    async fn require_lease(&self, name: &str, is_required: bool) -> Result<(), TransferError> {
        work(200).await;
        self.disk.require_lease(name, is_required)
    }

    async fn renew_lease(&self, name: &str, until: Duration) {
        self.disk.renew_lease(name, until);
    }

    async fn kill_users(&self, name: &str) -> Result<(), TransferError> {
        work(200).await;
        self.disk.kill_users(name);
        Ok(())
    }

    fn offer_rounds(&self, volumes: &[String], standby: StandbyPeer, _: Duration) -> Box<dyn Send> {
        lock(&self.offers).insert(standby.epoch, (volumes[0].clone(), standby.peer.node));
        Box::new(Offer(Arc::clone(&self.offers), standby.epoch))
    }

    async fn ask_standby(&self, standby: StandbyPeer) -> bool {
        self.caller.call(standby.peer, GRANT, standby.epoch).await.is_ok()
    }

    fn grants(&self) -> &StandbyGrants {
        &self.grants
    }

    async fn follow(
        &self,
        volumes: &[String],
        epoch: u64,
        owner: TransferPeer,
    ) -> Result<Box<dyn Follower>, TransferError> {
        self.caller.call(owner, ROUND, epoch).await?;
        Ok(Box::new(Rounds {
            disk: self.disk.clone(),
            caller: self.caller.clone(),
            name: volumes[0].clone(),
            epoch,
            owner,
        }))
    }

    async fn standby_copy(&self, volumes: &[String]) -> Result<Option<StandbyCopy>, TransferError> {
        work(500).await;
        let copy =
            |generation: &Generation| StandbyCopy { epoch: generation.epoch, age: sys::elapsed() - generation.at };
        Ok(self.disk.standbys().get(&volumes[0]).map(copy))
    }

    async fn promote(&self, volumes: &[String], epoch: u64) -> Result<(), TransferError> {
        work(1500).await;
        // Without a complete generation, the invariant sees a torn copy.
        let take = || self.disk.standbys().remove(&volumes[0]).map_or(Content::Torn, |generation| generation.content);
        let is_done = self.disk.replace(&volumes[0], epoch, take).await;
        is_done.then_some(()).ok_or_else(|| TransferError::Permanent("the volume is in use".into()))
    }

    async fn back_up(&self, order: &BackupOrder) -> Vec<TransferReport> {
        work(3000).await;
        let save = |volume: &OrderedBackup| match self.disk.capture(&volume.name) {
            Ok(content) if rand::random_ratio(7, 8) => {
                store(volume, order.sequence, content);
                let backup = Some(SavedBackup { sequence: order.sequence, ..SavedBackup::default() });
                TransferReport { backup, ..TransferReport::new(&volume.name, order.sequence, TransferStage::Done) }
            }
            Ok(_) | Err(_) => TransferReport::failed(&volume.name, order.sequence, "the target is away"),
        };
        order.volumes.iter().map(save).collect()
    }

    async fn fetch(&self, order: &RestoreOrder) -> Result<(), TransferError> {
        work(3000).await;
        let content = lock(&BUCKET).get(&order.origin.volume).and_then(|all| Some(all.last()?.1));
        lock(&self.fetched).insert(order.epoch, content.ok_or_else(|| TransferError::Permanent("no backup".into()))?);
        Ok(())
    }

    async fn replace(&self, name: &str, epoch: u64) -> Result<bool, TransferError> {
        work(500).await;
        Ok(self.disk.replace(name, epoch, || lock(&self.fetched).remove(&epoch).unwrap_or(Content::Torn)).await)
    }

    fn serve(&self, _: &[ServedFolder]) {}

    async fn collect_copies(&self, _: &VolumeOrders) -> Result<Option<Duration>, TransferError> {
        Ok(None)
    }
}

/// Adds a backup, and applies the product's retention.
fn store(volume: &OrderedBackup, sequence: u64, content: Content) {
    let mut bucket = lock(&BUCKET);
    let all = bucket.entry(volume.name.clone()).or_default();
    all.retain(|(known, _)| known.sequence != sequence);
    all.push((Backup { sequence, lineage: volume.lineage.clone(), ..Backup::default() }, content));
    all.sort_by_key(|(backup, _)| backup.sequence);
    let backups = Vec::from_iter(all.iter().map(|(backup, _)| backup.clone()));
    for expired in skep_backup::expired(&volume.keep, &volume.lineage, &backups) {
        all.retain(|(backup, _)| backup != expired);
        lock(&EXPIRED).push((volume.name.clone(), expired.sequence));
    }
}

pub fn take_expired() -> Vec<(String, u64)> {
    std::mem::take(&mut lock(&EXPIRED))
}

/// Of the backups that a volume has.
pub fn sequences(volume: &str) -> Vec<u64> {
    lock(&BUCKET).get(volume).into_iter().flatten().map(|(backup, _)| backup.sequence).collect()
}

struct Rounds {
    disk: Volumes,
    caller: Caller,
    name: String,
    epoch: u64,
    owner: TransferPeer,
}

#[async_trait]
impl Follower for Rounds {
    async fn round(&mut self) -> Result<(), TransferError> {
        let at = sys::elapsed();
        let content = match self.caller.call(self.owner, ROUND, self.epoch).await? {
            0 => Content::Empty,
            number => Content::Recovered(number as u64),
        };
        work(1000).await;
        self.disk.standbys().insert(self.name.clone(), Generation { content, epoch: self.epoch, at });
        Ok(())
    }
}

/// A target that accepts every key. The managers' state is not saved to it.
pub struct Bucket;

#[async_trait]
impl Repositories for Bucket {
    async fn probe(&self, _: &RepositoryAccess) -> Result<(), String> {
        Ok(())
    }

    async fn list(&self, _: &RepositoryAccess, _: &str) -> Result<Catalog, String> {
        Err("not simulated".into())
    }

    async fn save_state(
        &self,
        _: &RepositoryAccess,
        _: Vec<u8>,
        _: u64,
        _: &str,
        _: Retention,
    ) -> Result<(Backup, Result<(), String>), String> {
        Err("not simulated".into())
    }

    async fn remove(&self, _: &RepositoryAccess, _: Removal) -> Result<(), String> {
        Err("not simulated".into())
    }

    async fn verify(&self, _: &RepositoryAccess) -> Result<(), String> {
        Err("not simulated".into())
    }
}
