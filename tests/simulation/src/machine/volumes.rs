//! A machine's volumes. Running containers write all the time, and a copy's content is the number of its last write, so
//! that one that lacks a single write differs from a good one. Copies go from memory to memory, and fail at random.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use skep_agent::executor::Exit;
use skep_agent::executor::fake::FakeNode;
use skep_proto::model::transfer::TransferPeer;
use skep_proto::model::{NodeId, TaskId};
use skep_volumes::TransferError;
use skep_volumes::moves::store::{Download, VolumeStore};
use tokio::sync::{Notify, RwLock, RwLockReadGuard};
use tokio::time::sleep;

use crate::sys;

/// The offers of all machines, by name and epoch. A process runs one seed.
static OFFERS: Mutex<BTreeMap<(String, u64), Weak<Disk>>> = Mutex::new(BTreeMap::new());
/// The writes to each volume.
static WRITES: Mutex<BTreeMap<String, Writes>> = Mutex::new(BTreeMap::new());

/// The number of the last write on each machine. The numbers of a volume ascend over all machines.
pub type Writes = BTreeMap<IpAddr, u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Content {
    #[default]
    Empty,
    Written(u64),
    /// From a standby or a backup. Later writes may be lost.
    Recovered(u64),
    Torn,
}

#[derive(Clone)]
pub struct Volumes(Arc<Disk>);

struct Disk {
    node: Arc<FakeNode>,
    machine: IpAddr,
    /// Shared while a container starts.
    starts: RwLock<()>,
    volumes: Mutex<BTreeMap<String, Volume>>,
    /// What each task found at its start, and the writes until then.
    found: Mutex<BTreeMap<(TaskId, String), (Content, Writes)>>,
    standbys: Mutex<BTreeMap<String, Generation>>,
    /// By the first name of a group: the epoch of the last offer, and the time of the last grant.
    contacts: Mutex<BTreeMap<String, (u64, Duration)>>,
    created: Notify,
}

/// The standby copy of a volume.
#[derive(Clone, Copy)]
pub struct Generation {
    pub content: Content,
    pub epoch: u64,
    pub at: Duration,
}

#[derive(Clone, Default)]
struct Volume {
    is_leased: bool,
    /// The end of its lease.
    lease: Duration,
    content: Content,
    sealed: Option<u64>,
    opened: Option<u64>,
    /// The tasks whose containers were created with it.
    users: Vec<TaskId>,
}

impl Volumes {
    pub fn new(node: Arc<FakeNode>, machine: IpAddr) -> Self {
        Self(Arc::new(Disk {
            node,
            machine,
            starts: Default::default(),
            volumes: Default::default(),
            found: Default::default(),
            standbys: Default::default(),
            contacts: Default::default(),
            created: Default::default(),
        }))
    }

    pub fn names(&self) -> Vec<String> {
        self.0.volumes.lock().keys().cloned().collect()
    }

    pub fn has_sealed(&self) -> bool {
        self.0.volumes.lock().values().any(|volume| volume.sealed.is_some())
    }

    pub fn create(&self, name: &str, user: TaskId) {
        self.0.volumes.lock().entry(name.to_owned()).or_default().users.push(user);
        self.0.created.notify_one();
    }

    pub async fn created(&self) {
        self.0.created.notified().await;
    }

    /// `None` if one of the volumes is sealed, missing or without its lease. Nothing is sealed until the guard is dropped.
    pub async fn mount(&self, mut names: impl Iterator<Item = &String>) -> Option<RwLockReadGuard<'_, ()>> {
        let guard = self.0.starts.read().await;
        let volumes = self.0.volumes.lock();
        names
            .all(|name| volumes.get(name).is_some_and(|volume| volume.sealed.is_none() && !volume.is_frozen()))
            .then_some(guard)
    }

    /// The first write of a task.
    pub fn open_for(&self, name: &str, task: TaskId) {
        let content = self.0.volumes.lock().get(name).map(|volume| volume.content).unwrap_or_default();
        let writes = WRITES.lock().get(name).cloned().unwrap_or_default();
        self.0.found.lock().insert((task, name.to_owned()), (content, writes));
        self.write(name);
    }

    pub fn write(&self, name: &str) {
        let mut volumes = self.0.volumes.lock();
        let mut writes = WRITES.lock();
        let Some(volume) = volumes.get_mut(name) else { return };
        let writes = writes.entry(name.to_owned()).or_default();
        let number = writes.values().max().map_or(1, |last| last + 1);
        writes.insert(self.0.machine, number);
        volume.content = Content::Written(number);
    }

    pub fn found_by(&self, task: TaskId, name: &str) -> (Content, Writes) {
        self.0.found.lock().get(&(task, name.to_owned())).cloned().unwrap_or_default()
    }

    /// Whether the shims keep the volume's containers from running.
    pub fn is_frozen(&self, name: &str) -> bool {
        self.0.volumes.lock().get(name).is_some_and(Volume::is_frozen)
    }

    pub fn leased(&self) -> Vec<String> {
        self.0.volumes.lock().iter().filter(|(_, volume)| volume.is_leased).map(|(name, _)| name.clone()).collect()
    }

    pub fn require_lease(&self, name: &str, is_required: bool) -> Result<(), TransferError> {
        let found = self.0.volumes.lock().get_mut(name).map(|volume| volume.is_leased = is_required);
        found.or((!is_required).then_some(())).ok_or_else(missing)
    }

    pub fn renew_lease(&self, name: &str, until: Duration) {
        self.0.volumes.lock().entry(name.to_owned()).and_modify(|volume| volume.lease = volume.lease.max(until));
    }

    pub fn kill_users(&self, name: &str) {
        let users = self.0.volumes.lock().get(name).map(|volume| volume.users.clone()).unwrap_or_default();
        for task in users.into_iter().filter(|task| self.0.node.is_running(task.0)) {
            self.0.node.end(task, Exit { code: 137, ..Exit::default() });
        }
    }

    /// What a frozen copy has.
    pub fn capture(&self, name: &str) -> Result<Content, TransferError> {
        Ok(match self.0.volumes.lock().get(name).ok_or_else(missing)?.content {
            Content::Written(number) => Content::Recovered(number),
            other => other,
        })
    }

    pub fn standbys(&self) -> MutexGuard<'_, BTreeMap<String, Generation>> {
        self.0.standbys.lock()
    }

    pub fn contacts(&self) -> MutexGuard<'_, BTreeMap<String, (u64, Duration)>> {
        self.0.contacts.lock()
    }

    /// Makes what `content` returns the volume, sealed at `epoch`. `false` while a container runs with it.
    pub async fn replace(&self, name: &str, epoch: u64, content: impl FnOnce() -> Content) -> bool {
        let _starts = self.0.starts.write().await;
        let mut volumes = self.0.volumes.lock();
        let old = volumes.get(name).cloned().unwrap_or_default();
        if old.sealed != Some(epoch) && !self.0.is_written(&old) {
            // Containers that were created before may still start with it.
            volumes.insert(
                name.to_owned(),
                Volume { content: content(), sealed: Some(epoch), users: old.users, ..Volume::default() },
            );
        }
        volumes.get(name).is_some_and(|volume| volume.sealed == Some(epoch))
    }
}

impl Volume {
    fn is_frozen(&self) -> bool {
        self.is_leased && self.lease <= sys::elapsed()
    }
}

impl Disk {
    fn is_written(&self, volume: &Volume) -> bool {
        volume.users.iter().any(|task| self.node.is_running(task.0))
    }

    fn sealed_at(&self, name: &str) -> Option<u64> {
        self.volumes.lock().get(name)?.sealed
    }
}

fn missing() -> TransferError {
    TransferError::Permanent("no such volume".into())
}

/// Takes up to that time.
pub async fn work(milliseconds: u64) {
    sleep(Duration::from_millis(rand::random_range(0..milliseconds))).await;
}

/// Ends an offer, also when its daemon is killed.
struct Offer((String, u64));

impl Drop for Offer {
    fn drop(&mut self) {
        OFFERS.lock().remove(&self.0);
    }
}

#[async_trait]
impl VolumeStore for Volumes {
    async fn open(&self, name: &str, epoch: u64) -> Result<(), TransferError> {
        work(200).await;
        if let Some(volume) = self.0.volumes.lock().get_mut(name) {
            volume.opened = volume.sealed.take_if(|sealed| *sealed < epoch).or(volume.opened);
        }
        Ok(())
    }

    async fn epochs(&self) -> BTreeMap<String, u64> {
        let volumes = self.0.volumes.lock();
        let open = volumes.iter().filter(|(_, volume)| volume.sealed.is_none());
        open.filter_map(|(name, volume)| Some((name.clone(), volume.opened?))).collect()
    }

    async fn offer(&self, name: &str, epoch: u64, _: NodeId) -> Result<Box<dyn Send>, TransferError> {
        self.0.volumes.lock().get(name).ok_or_else(missing)?;
        OFFERS.lock().insert((name.to_owned(), epoch), Arc::downgrade(&self.0));
        Ok(Box::new(Offer((name.to_owned(), epoch))))
    }

    async fn seal(&self, name: &str, epoch: u64) -> Result<bool, TransferError> {
        work(200).await;
        let _starts = self.0.starts.write().await;
        let mut volumes = self.0.volumes.lock();
        let volume = volumes.get_mut(name).ok_or_else(missing)?;
        let is_unused = !self.0.is_written(volume);
        volume.sealed = if is_unused { Some(epoch) } else { volume.sealed };
        Ok(is_unused)
    }

    async fn is_sealed(&self, name: &str, epoch: u64) -> bool {
        self.0.sealed_at(name) == Some(epoch)
    }

    async fn download(&self, name: &str, epoch: u64, _: TransferPeer) -> Result<Box<dyn Download>, TransferError> {
        let download = Copying { target: Arc::clone(&self.0), key: (name.to_owned(), epoch) };
        download.source()?;
        Ok(Box::new(download))
    }

    async fn retire(&self, name: &str, epoch: u64, _: bool) -> Result<(), TransferError> {
        work(200).await;
        self.0.volumes.lock().retain(|known, volume| known != name || volume.sealed != Some(epoch));
        Ok(())
    }

    async fn set_aside(&self, name: &str, _: u64) -> Result<(), TransferError> {
        work(200).await;
        let _starts = self.0.starts.write().await;
        self.kill_users(name);
        self.0.volumes.lock().remove(name);
        Ok(())
    }

    async fn collect(&self, _: BTreeSet<String>) -> Result<Option<Duration>, TransferError> {
        Ok(None)
    }
}

struct Copying {
    target: Arc<Disk>,
    key: (String, u64),
}

impl Copying {
    fn source(&self) -> Result<Arc<Disk>, TransferError> {
        OFFERS.lock().get(&self.key).and_then(Weak::upgrade).ok_or_else(|| TransferError::Connection("no offer".into()))
    }

    async fn transmit(&self) -> Result<Arc<Disk>, TransferError> {
        work(1500).await;
        match rand::random_range(0..24) {
            0 => Err(TransferError::Permanent("the disk is full".into())),
            1 | 2 => Err(TransferError::Connection("the connection was reset".into())),
            _ => self.source(),
        }
    }
}

#[async_trait]
impl Download for Copying {
    async fn pass(&mut self) -> Result<(), TransferError> {
        self.transmit().await.map(drop)
    }

    async fn finish(self: Box<Self>) -> Result<(), TransferError> {
        let (name, epoch) = &self.key;
        while self.source()?.sealed_at(name) != Some(*epoch) {
            sleep(Duration::from_millis(100)).await;
        }
        let source = self.transmit().await?;
        let original = source.volumes.lock().get(name).cloned().ok_or_else(missing)?;
        let content = if source.is_written(&original) { Content::Torn } else { original.content };
        // The flush, in which the managers may end the move.
        work(1500).await;
        let mut volumes = self.target.volumes.lock();
        if volumes.contains_key(name) {
            return Err(TransferError::Permanent("the target has a volume of that name".into()));
        }
        volumes.insert(name.clone(), Volume { content, sealed: Some(*epoch), ..Volume::default() });
        Ok(())
    }
}
