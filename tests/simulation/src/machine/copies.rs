//! A machine's standbys, leases and backups. Rounds and grants go over the simulated network, so they suffer its faults.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_identity::Dialer;
use skep_manager::rpc::Listener;
use skep_network::config::PEERS_PORT;
use skep_proto::model::NodeId;
use skep_proto::model::backup::{BackupOrder, OrderedBackup, ServedFolder};
use skep_proto::model::recovery::RestoreOrder;
use skep_proto::model::standby::{Contact, CopyCheck, StandbyCopy, StandbyPeer};
use skep_proto::model::transfer::{TransferPeer, TransferReport, TransferStage, VolumeOrders};
use skep_volumes::TransferError;
use skep_volumes::protection::store::{CopyStore, Follower};
use skep_volumes::protection::{Barrier, StandbyGrants};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

use super::bucket;
use super::net::Tcp;
use super::volumes::{Content, Generation, Volumes, work};
use crate::sys;

/// A process runs one seed.
static ADDRESSES: Mutex<BTreeMap<NodeId, IpAddr>> = Mutex::new(BTreeMap::new());
/// As the keepalive of a real connection.
const TIMEOUT: Duration = Duration::from_secs(20);
const GRANT: u8 = 0;
const PING: u8 = 1;
/// Plus the position of the volume in its group.
const ROUND: u8 = 2;

/// The volumes and the standby of each offer, by epoch.
type Offers = Arc<Mutex<BTreeMap<u64, (Vec<String>, NodeId)>>>;

/// What one run of a daemon has.
pub struct Copies {
    disk: Volumes,
    caller: Caller,
    grants: StandbyGrants,
    offers: Offers,
    fetched: Mutex<BTreeMap<(String, u64), Content>>,
}

#[derive(Clone)]
struct Caller {
    tcp: Tcp,
    node: Arc<Mutex<Option<NodeId>>>,
}

impl Copies {
    pub fn new(disk: Volumes, tcp: Tcp) -> Self {
        Self {
            disk,
            caller: Caller { tcp, node: Default::default() },
            grants: Default::default(),
            offers: Default::default(),
            fetched: Default::default(),
        }
    }

    pub fn serve_peers(self: Arc<Self>, node: NodeId, address: IpAddr) -> impl Future<Output = ()> + use<> {
        // A clone does not take the address, since the managers refuse it.
        ADDRESSES.lock().entry(node).or_insert(address);
        *self.caller.node.lock() = Some(node);
        async move {
            let mut port = self.caller.tcp.listen(PEERS_PORT);
            let mut calls = JoinSet::new();
            while let Ok((mut stream, _)) = port.accept().await {
                let this = Arc::clone(&self);
                calls.spawn(tokio::time::timeout(TIMEOUT, async move {
                    let kind = stream.read_u8().await?;
                    let epoch = stream.read_u64().await?;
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
        if kind < ROUND {
            return (kind == PING || self.grants.grant(epoch, caller)).then_some(0);
        }
        let (names, _) = self.offers.lock().get(&epoch).filter(|(_, standby)| *standby == caller)?.clone();
        Some(if let Content::Recovered(number) = self.disk.capture(names.get(usize::from(kind - ROUND))?).ok()? {
            number.into()
        } else {
            0
        })
    }
}

impl Caller {
    async fn call(&self, to: TransferPeer, kind: u8, epoch: u64) -> Result<u128, TransferError> {
        let known = ADDRESSES.lock().get(&to.node).copied().zip(*self.node.lock());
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
        self.0.lock().remove(&self.1);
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

    async fn watch_disk(&self, _: &str) {
        // A simulated disk fails by losing its volumes.
        std::future::pending().await
    }

    async fn kill_users(&self, name: &str) -> Result<(), TransferError> {
        work(200).await;
        self.disk.kill_users(name);
        Ok(())
    }

    fn offer_rounds(&self, volumes: &[String], standby: StandbyPeer, _: Duration) -> Box<dyn Send> {
        self.offers.lock().insert(standby.epoch, (volumes.to_vec(), standby.peer.node));
        Box::new(Offer(Arc::clone(&self.offers), standby.epoch))
    }

    async fn ask_standby(&self, standby: StandbyPeer) -> bool {
        self.caller.call(standby.peer, GRANT, standby.epoch).await.is_ok()
    }

    fn grants(&self) -> &StandbyGrants {
        &self.grants
    }

    async fn adopt_copies(&self, _: &[String], _: Vec<String>) -> Result<(), TransferError> {
        // A simulated disk keeps its copies by volume.
        Ok(())
    }

    async fn record_grant(&self, volumes: &[String]) {
        self.disk.contacts().entry(volumes[0].clone()).and_modify(|(_, granted)| *granted = sys::elapsed());
    }

    async fn answers(&self, node: TransferPeer) -> bool {
        self.caller.call(node, PING, 0).await.is_ok()
    }

    async fn follow(
        &self,
        volumes: &[String],
        epoch: u64,
        owner: TransferPeer,
    ) -> Result<Box<dyn Follower>, TransferError> {
        self.caller.call(owner, ROUND, epoch).await?;
        self.disk.contacts().entry(volumes[0].clone()).or_insert((epoch, sys::elapsed())).0 = epoch;
        Ok(Box::new(Rounds {
            disk: self.disk.clone(),
            caller: self.caller.clone(),
            names: volumes.to_vec(),
            epoch,
            owner,
        }))
    }

    async fn standby_copy(&self, volumes: &[String]) -> Result<Option<StandbyCopy>, TransferError> {
        work(500).await;
        let contact = self.disk.contacts().get(&volumes[0]).copied();
        let copy = |&Generation { epoch, at, .. }: &Generation| StandbyCopy {
            epoch,
            age: sys::elapsed() - at,
            missing: Vec::new(),
            contact: contact.map(|(epoch, granted)| Contact { epoch, granted_for: granted.saturating_sub(at) }),
        };
        let all = self.disk.standbys();
        Ok(volumes
            .iter()
            .map(|name| all.get(name))
            .min_by_key(|generation| generation.map(|own| own.at))
            .flatten()
            .map(copy))
    }

    async fn copy_check(&self, _: &[String]) -> Result<Option<CopyCheck>, TransferError> {
        // A simulated disk does not damage its copies.
        Ok(None)
    }

    async fn promote(&self, volumes: &[String], epoch: u64) -> Result<(), TransferError> {
        work(1500).await;
        for name in volumes {
            // Without a complete generation, the invariant sees a torn copy.
            let take = || self.disk.standbys().remove(name).map_or(Content::Torn, |generation| generation.content);
            if !self.disk.replace(name, epoch, take).await {
                return Err(TransferError::Permanent("the volume is in use".into()));
            }
        }
        Ok(())
    }

    async fn back_up(&self, order: &BackupOrder, barrier: Barrier) -> Vec<TransferReport> {
        work(3000).await;
        barrier.all_prepared().await;
        let began = sys::elapsed();
        let is_together = tokio::time::timeout(order.capture.max_pause, barrier.all_frozen()).await.is_ok();
        let save = |volume: &OrderedBackup| match self.disk.capture(&volume.name) {
            Ok(content) if is_together && rand::random_ratio(7, 8) => {
                let backup = Some(bucket::save_volume(volume, order.sequence, content, began..=sys::elapsed()));
                TransferReport { backup, ..TransferReport::new(&volume.name, order.sequence, TransferStage::Done) }
            }
            Ok(_) | Err(_) => TransferReport::failed(&volume.name, order.sequence, "the target is away"),
        };
        order.volumes.iter().map(save).collect()
    }

    async fn fetch(&self, order: &RestoreOrder) -> Result<(), TransferError> {
        work(3000).await;
        let content = bucket::content(&order.origin).ok_or_else(|| TransferError::Permanent("no backup".into()))?;
        self.fetched.lock().insert((order.name.clone(), order.epoch), content);
        Ok(())
    }

    async fn replace(&self, RestoreOrder { name, epoch, .. }: &RestoreOrder) -> Result<bool, TransferError> {
        work(500).await;
        Ok(self
            .disk
            .replace(name, *epoch, || self.fetched.lock().remove(&(name.clone(), *epoch)).unwrap_or(Content::Torn))
            .await)
    }

    fn serve(&self, _: &[ServedFolder]) {}

    async fn collect_copies(&self, _: &VolumeOrders) -> Result<Option<Duration>, TransferError> {
        Ok(None)
    }
}

struct Rounds {
    disk: Volumes,
    caller: Caller,
    names: Vec<String>,
    epoch: u64,
    owner: TransferPeer,
}

#[async_trait]
impl Follower for Rounds {
    async fn round(&mut self) -> Result<(), TransferError> {
        let at = sys::elapsed();
        let mut round = Vec::new();
        for (kind, name) in (ROUND..).zip(&self.names) {
            let content = match self.caller.call(self.owner, kind, self.epoch).await? {
                0 => Content::Empty,
                number => Content::Recovered(number as u64),
            };
            round.push((name.clone(), Generation { content, epoch: self.epoch, at }));
        }
        work(1000).await;
        self.disk.standbys().extend(round);
        Ok(())
    }

    async fn scrub(&mut self) -> Result<!, TransferError> {
        std::future::pending().await
    }

    async fn inspect(&mut self) -> Result<(), TransferError> {
        Ok(())
    }
}
