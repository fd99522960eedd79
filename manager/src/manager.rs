//! Composes one manager from its parts.
//!
//! ```text
//!       API ──── Control ───────┐                         ┌── planners (on the leader)
//!  2377/tcp ─ Server ─ services ┼─ Proposer ─ Raft ─ Store ┤
//!                               └── Dispatcher ────────────┘
//! ```

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use skep_backend::events::EventLog;
use skep_backend::repositories::Repositories;
use skep_control::ClusterCounts;
use skep_control::remote::{EngineStreams, RemoteImages};
use skep_identity::Connector;
use skep_io::task::erase;
use skep_io::thread::Workers;
use skep_proto::model::Clock;
use skep_proto::model::version::OLDEST_VERSION;
use skep_proto::model::{Cluster, ClusterId, Node, NodeId};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{SetOnce, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::ca::CaService;
use crate::ca::store_adapter::{StoreCa, StoreRoles, refuse_removed};
use crate::clock::Clocks;
use crate::control::{AttachmentService, Control, FloatingService, ImageService, Parts, VolumeService};
use crate::dispatcher::grpc::{RelayService, SessionService, StreamService};
use crate::dispatcher::{self, Dispatcher, Leadership, Links, Relay, Streams};
use crate::leases::Grants;
use crate::lock::Lock;
use crate::membership::{Membership, MembershipService};
use crate::raft;
use crate::raft::config::Config as RaftConfig;
use crate::raft::disk::Disk;
use crate::raft::keys::{DataKeys, KeyError, UnlockKey};
use crate::raft::proposer::Limits;
use crate::raft::types::Peer;
use crate::raft::{Proposer, Raft, RaftError, StartError, Ticks};
use crate::rpc::Services;
use crate::rpc::detour::DetourService;
use crate::rpc::inlet::Inlet;
use crate::rpc::links::RaftLinks;
use crate::rpc::server::{Listener, Server};
use crate::rpc::tunnel::Tunnel;
use crate::stacks::StackParts;
use crate::store::{Change, Codec, Group, Outcome, Proposals, Propose, ProposeError, Replica, State, Store};
use crate::upgrade::Migration;

/// Threads of Raft's own runtime. More threads make single writes slower.
const RAFT_THREADS: usize = 2;
/// How long a new cluster may take to elect its only manager.
const ELECTION: Duration = Duration::from_secs(10);
/// How long the parts may take to stop.
const GRACE: Duration = Duration::from_secs(5);

/// Settings of a manager.
#[derive(Debug, Clone)]
pub struct Config {
    pub node: NodeId,
    pub cluster: ClusterId,
    /// This member's id in the Raft group.
    pub raft_id: u64,
    /// Directory of log, snapshots and their keys.
    pub dir: PathBuf,
    /// Address at which other managers and agents reach this one.
    pub advertise: SocketAddr,
    /// The operator's unlock key, if the manager is locked.
    pub unlock: Option<UnlockKey>,
}

/// What a manager uses.
pub struct ManagerDeps {
    pub listener: Box<dyn Listener>,
    /// It has the identity of this node.
    pub connector: Connector,
    pub ways: Ways,
    pub clock: Clock,
    /// Makes the client for calls to nodes.
    pub remote: fn(Arc<dyn EngineStreams>) -> Arc<dyn RemoteImages>,
    pub stacks: StackParts,
    pub repositories: Arc<dyn Repositories>,
    /// Issues the certificates of routes.
    pub acme: Arc<dyn skep_backend::authority::Authority>,
    pub way_in: Arc<dyn skep_backend::way_in::WayInClient>,
    /// The files of [`Config::dir`].
    pub disk: Arc<dyn Disk>,
    pub raft: RaftConfig,
    pub timing: dispatcher::Timing,
}

/// What a manager needs for [detours](crate::rpc::detour) and for probes of silent nodes.
#[derive(Clone)]
pub struct Ways {
    /// A connector that takes no detours.
    pub direct: Connector,
    pub inlet: Inlet,
    pub tunnel: Arc<dyn Tunnel>,
}

/// File with the events of the cluster's objects, beside the log.
const EVENTS: &str = "events";

/// A manager cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    #[error("cannot use {}", dir.display())]
    Directory { dir: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Keys(#[from] KeyError),
    #[error(transparent)]
    Raft(#[from] StartError),
    /// There is no state to continue from.
    #[error("this node holds no state of a cluster that it manages")]
    NoState,
    #[error("cannot start the threads of raft")]
    Threads(#[source] std::io::Error),
    #[error("the new cluster could not be created: {0}")]
    NewCluster(String),
}

impl From<RaftError> for ManagerError {
    fn from(error: RaftError) -> Self {
        Self::NewCluster(error.to_string())
    }
}

/// The records of a new cluster and of its first node.
#[derive(Debug, Clone)]
pub struct NewCluster {
    pub cluster: Cluster,
    /// The node of the first manager.
    pub node: Node,
}

/// See [`Manager::changes`].
pub struct Changes {
    leader: watch::Receiver<Option<raft::Leader>>,
    tenure: watch::Receiver<Option<u64>>,
    seal: watch::Receiver<Option<[u8; 32]>>,
    disk: watch::Receiver<Option<String>>,
}

impl Changes {
    /// Waits for the first change after this value was created, or until the manager has ended.
    pub async fn next(mut self) {
        tokio::select! {
            _ = self.leader.changed() => {}
            _ = self.tenure.changed() => {}
            _ = self.seal.changed() => {}
            _ = self.disk.changed() => {}
        }
    }
}

/// A running manager.
pub struct Manager {
    store: Arc<Store>,
    raft: Raft,
    control: Arc<Control>,
    membership: Arc<Membership>,
    node: NodeId,
    seal: watch::Receiver<Option<[u8; 32]>>,
    stop: CancellationToken,
    parts: Mutex<JoinSet<()>>,
    runtime: Mutex<RaftRuntime>,
}

impl Manager {
    /// Starts a manager whose Raft member is on disk or is about to be added to the group. With `new`, it starts a new
    /// cluster.
    ///
    /// # Errors
    /// [`ManagerError`], with what the operator can do.
    pub fn start(
        config: Config,
        deps: ManagerDeps,
        new: Option<NewCluster>,
    ) -> BoxFuture<'static, Result<Self, ManagerError>> {
        // A future is compiled in the crate that polls it, with all generic code that it starts. The box keeps openraft
        // here, at this crate's level of optimisation.
        Box::pin(Self::assemble(config, deps, new))
    }

    async fn assemble(config: Config, deps: ManagerDeps, new: Option<NewCluster>) -> Result<Self, ManagerError> {
        let ManagerDeps { listener, connector, ways, clock, remote, stacks, repositories, disk, raft, timing, .. } =
            deps;
        let workers = raft.workers;
        let Consensus { runtime, lock, store, raft, clocks, proposer } =
            Consensus::start(&config, raft, disk, connector.clone(), clock).await?;
        let seal = lock.seal();
        let stop = CancellationToken::new();
        let mut parts = JoinSet::new();
        parts.spawn(erase(clocks.clone().follow(Arc::clone(&store), stop.clone())));

        let (leadership_tx, leadership) = watch::channel(Leadership::Following { leader: None });
        parts.spawn(erase(dispatcher::leadership::follow(raft.tenure(), raft.leader(), leadership_tx, stop.clone())));
        let others = Arc::new(Links::new(connector.clone(), ways.tunnel));
        let dispatcher =
            Dispatcher::new(store.clone(), proposer.clone(), leadership, others.clone(), timing, clocks.clone());
        let dispatcher = Arc::new(dispatcher);
        let relay = Arc::new(Relay::new(Arc::clone(&dispatcher), others));
        let (_, own_address) = watch::channel(config.advertise);
        let streams = Streams::new(own_address, Arc::clone(&relay) as Arc<_>);
        let membership =
            Arc::new(Membership::new(Arc::clone(&store), raft.clone(), Arc::clone(&proposer), connector.clone()));
        let live = connector.live().clone();
        let authority = Arc::new(StoreCa::new(Arc::clone(&store), raft.clone(), Arc::clone(&proposer)));
        // Before the server accepts connections.
        live.revoked().replace(store.view().removed_nodes());
        let events = Arc::new(open_events(&config.dir)?);
        let grants = Arc::<Grants>::default();
        let migration = Arc::new(Migration {
            store: Arc::clone(&store),
            raft: raft.clone(),
            proposer: Arc::clone(&proposer),
            clocks: clocks.clone(),
            workers,
            next_steps: stacks.migration,
            done: SetOnce::new(),
        });
        parts.spawn(erase(Arc::clone(&migration).follow(stop.clone())));
        let control = Arc::new(Control::new(Parts {
            store: Arc::clone(&store),
            raft: raft.clone(),
            proposer: Arc::clone(&migration) as Arc<_>,
            migration: Arc::clone(&migration),
            membership: Arc::clone(&membership),
            streams: Arc::new(streams.clone()),
            remote: remote(Arc::new(streams.clone())),
            vitals: Arc::clone(&relay) as Arc<_>,
            repositories,
            grants: Arc::clone(&grants),
            clocks: clocks.clone(),
            events,
            workers,
        }));
        parts.spawn(erase(control.record_events(stop.clone())));
        let services = Services::default()
            .with(CaService::new(authority, live.clone()).into_server())
            .with(SessionService(Arc::clone(&dispatcher)).into_server())
            .with(DetourService::server(ways.direct, ways.inlet.clone(), is_manager(Arc::clone(&store))))
            .with(StreamService(streams).into_server())
            .with(RelayService(Arc::clone(&dispatcher)).into_server())
            .with(AttachmentService::server(Arc::clone(&control)))
            .with(FloatingService::server(Arc::clone(&control)))
            .with(VolumeService::server(Arc::clone(&control)))
            .with(ImageService::server(Arc::clone(&control), stacks.planners.clone()))
            .with(raft.service())
            .with(MembershipService::server(Arc::clone(&membership)));
        let roles = Arc::new(StoreRoles { store: Arc::clone(&store), leader: raft.leader() });
        let server = Server::new(services, live.clone(), roles);
        parts.spawn(erase(server.run(ways.inlet.listen(listener), stop.clone())));
        parts.spawn(erase(refuse_removed(Arc::clone(&store), live.revoked().clone(), stop.clone())));
        parts.spawn(erase(lock.run(Arc::clone(&store), raft.clone(), stop.clone())));
        parts.spawn(erase(apply_raft_settings(Arc::clone(&store), raft.clone(), stop.clone())));
        let leader = crate::leader::Leader {
            node: config.node,
            store: Arc::clone(&store),
            raft: raft.clone(),
            proposer: Arc::clone(&proposer),
            clocks,
            control: Arc::clone(&control),
            stacks,
            migration,
            grants,
            workers,
            dispatcher: Arc::clone(&dispatcher),
            authority: deps.acme,
            way_in: deps.way_in,
        };
        parts.spawn(erase(leader.run(stop.clone())));
        let stop_dispatching = stop.clone();
        parts.spawn(erase(async move { dispatcher.run(stop_dispatching).await }));

        let parts = Mutex::new(parts);
        let runtime = Mutex::new(runtime);
        let manager = Self { store, raft, control, membership, node: config.node, seal, stop, parts, runtime };
        if let Some(new) = new
            && let Err(error) = manager.create_cluster(&config, new, &*proposer).await
        {
            manager.stop().await;
            return Err(error);
        }
        Ok(manager)
    }

    /// Creates the Raft group with one member, and the first records. May be repeated after an interruption.
    async fn create_cluster(
        &self,
        config: &Config,
        mut new: NewCluster,
        proposer: &dyn Propose,
    ) -> Result<(), ManagerError> {
        if !self.raft.is_initialized().await? {
            let me = Peer { address: config.advertise.to_string(), node_id: config.node.to_string() };
            self.raft.initialize(me).await?;
        }
        let mut tenure = self.raft.tenure();
        let is_elected = matches!(tokio::time::timeout(ELECTION, tenure.wait_for(Option::is_some)).await, Ok(Ok(_)));
        if !is_elected {
            return Err(ManagerError::NewCluster("the only manager was not elected in time".into()));
        }
        if self.store.view().cluster().is_some() {
            return Ok(());
        }
        // Until the node has described itself.
        new.node.description.cluster_version = OLDEST_VERSION;
        let records = vec![Change::create(&new.cluster), Change::create(&new.node)];
        match proposer.propose(Group::from(records)).await {
            Ok(Outcome::Applied { .. }) => Ok(()),
            Ok(Outcome::Refused(refusal)) => Err(ManagerError::NewCluster(refusal.to_string())),
            Err(ProposeError::NoLeader | ProposeError::Timeout) => {
                Err(ManagerError::NewCluster("the first change was not confirmed".into()))
            }
            Err(ProposeError::Refused(reason)) => Err(ManagerError::NewCluster(reason)),
        }
    }

    /// The control plane, for the API.
    pub fn control(&self) -> Arc<Control> {
        Arc::clone(&self.control)
    }

    /// The state as this manager has applied it.
    pub fn state(&self) -> Arc<State> {
        self.store.view()
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Waits until this manager is a voter and knows a leader.
    ///
    /// # Errors
    /// When that takes longer than `patience`.
    pub async fn wait_until_ready(&self, patience: Duration) -> Result<(), RaftError> {
        let ready = async {
            loop {
                let votes = self.raft.members().iter().any(|m| m.id == self.raft.id() && m.voter);
                if votes && self.raft.leader().borrow().is_some() && self.store.view().cluster().is_some() {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(patience, ready).await.map_err(|_| RaftError::Timeout(patience))
    }

    /// The key that unlocks the managers of this cluster; `None` if they are not locked.
    pub fn unlock_key(&self) -> Option<UnlockKey> {
        self.store.view().cluster()?.unlock.as_ref()?.key.parse().ok()
    }

    /// The cluster's record as this manager has it, also without a leader.
    pub fn cluster(&self) -> Option<Arc<Cluster>> {
        self.store.view().cluster().cloned()
    }

    /// The key that seals this node's TLS key on disk; `None` if managers are not locked.
    pub fn seal(&self) -> Option<[u8; 32]> {
        *self.seal.borrow()
    }

    /// Whether this manager leads or has contact with the leader.
    pub fn has_leader(&self) -> bool {
        self.raft.leader().borrow().is_some()
    }

    /// This member's id in the Raft group.
    pub fn raft_id(&self) -> u64 {
        self.raft.id()
    }

    /// Records `address` as the address of this manager, if it leads and its record has another one. A manager that
    /// does not lead asks the leader ([`crate::membership::ask_to_join`]).
    ///
    /// # Errors
    /// When the change is not committed.
    pub async fn announce(&self, address: SocketAddr) -> Result<(), tonic::Status> {
        let known = self.store.view().nodes().get(self.node).and_then(|node| node.manager).map(|m| m.address);
        if !self.raft.is_leader() || known.is_none_or(|known| known == address) {
            return Ok(());
        }
        self.membership.announce(self.node, address).await.map(drop)
    }

    /// Counts for `docker info`, from the local state; `None` while there is no leader.
    pub fn counts(&self) -> Option<ClusterCounts> {
        self.raft.leader().borrow().as_ref()?;
        let state = self.store.view();
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        let managers = state.managers().count();
        Some(ClusterCounts {
            cluster: state.cluster()?.clone(),
            nodes: count(state.nodes().len()),
            managers: count(managers),
        })
    }

    /// Why the log or a snapshot could not be written. The manager takes part again after a restart.
    pub fn disk_failure(&self) -> Option<String> {
        self.raft.storage_failure()
    }

    /// Waits for a change of the leader, the seal or the state of the disk.
    pub fn changes(&self) -> Changes {
        let mut changes = Changes {
            leader: self.raft.leader(),
            tenure: self.raft.tenure(),
            seal: self.seal.clone(),
            disk: self.raft.disk_failed(),
        };
        changes.leader.mark_unchanged();
        changes.tenure.mark_unchanged();
        changes.seal.mark_unchanged();
        changes.disk.mark_unchanged();
        changes
    }

    /// Node and address of every manager.
    pub fn managers(&self) -> Vec<(NodeId, SocketAddr)> {
        self.store.view().managers().filter_map(|n| Some((n.id, n.manager?.address))).collect()
    }

    /// Stops the manager. The cluster continues without it.
    pub async fn stop(&self) {
        self.stop.cancel();
        let mut parts = std::mem::take(&mut *self.parts.lock());
        let ended = async { while parts.join_next().await.is_some() {} };
        if tokio::time::timeout(GRACE, ended).await.is_err() {
            tracing::warn!("parts of the manager did not stop in time");
        }
        self.raft.shutdown().await;
        self.runtime.lock().end();
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// The replicated store, and what writes it.
struct Consensus {
    runtime: RaftRuntime,
    lock: Lock,
    store: Arc<Store>,
    raft: Raft,
    clocks: Clocks,
    proposer: Arc<dyn Propose>,
}

impl Consensus {
    async fn start(
        config: &Config,
        settings: RaftConfig,
        disk: Arc<dyn Disk>,
        connector: Connector,
        clock: Clock,
    ) -> Result<Self, ManagerError> {
        let runtime = RaftRuntime(raft_runtime(settings.workers)?);
        let keys = DataKeys::open(&*disk, config.unlock.as_ref())?;
        let sealer = keys.sealer();
        let lock = Lock::new(keys, Arc::clone(&disk), config.unlock.clone());
        let (replica, store) = Replica::new();
        let links = Arc::new(RaftLinks { connector, store: Arc::clone(&store) });
        let handle = runtime.0.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone());
        let raft = Raft::start(settings, disk, Arc::new(sealer), Box::new(replica), links, handle).await?;

        let clocks = Clocks::new(clock, Arc::clone(&store));
        let stamp = Arc::clone(&clocks.cluster);
        let proposer = Proposer::start(&raft, Arc::new(Codec { proposer: config.node }), stamp, Limits::default());
        Ok(Self { runtime, lock, store, raft, clocks, proposer: Arc::new(Proposals(proposer)) })
    }
}

fn open_events(dir: &Path) -> Result<EventLog, ManagerError> {
    EventLog::open(dir.join(EVENTS)).map_err(|source| ManagerError::Directory { dir: dir.to_owned(), source })
}

fn is_manager(store: Arc<Store>) -> impl Fn(SocketAddr) -> bool {
    move |address| store.view().managers().any(|node| node.manager.is_some_and(|manager| manager.address == address))
}

/// Ends without waiting for its tasks, also after a failed start. Dropping a runtime waits, which panics in async code.
struct RaftRuntime(Option<Runtime>);

impl RaftRuntime {
    fn end(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        self.end();
    }
}

/// Raft's own threads, unless all work stays in the calling runtime.
fn raft_runtime(workers: Workers) -> Result<Option<Runtime>, ManagerError> {
    let mut builder = match workers {
        Workers::Threads => tokio::runtime::Builder::new_multi_thread(),
        Workers::Local { .. } => return Ok(None),
    };
    builder
        .worker_threads(RAFT_THREADS)
        .thread_name("raft")
        .enable_all()
        .build()
        .map(Some)
        .map_err(ManagerError::Threads)
}

/// Applies the settings of the cluster's record to Raft, until `stop`.
async fn apply_raft_settings(store: Arc<Store>, raft: Raft, stop: CancellationToken) {
    let (mut state, mut watch) = store.view_and_watch();
    loop {
        if let Some(cluster) = state.cluster() {
            raft.retention().set(cluster.spec.snapshot_interval, cluster.spec.keep_old_snapshots);
            raft.set_ticks(Ticks { heartbeat: cluster.spec.heartbeat_tick, election: cluster.spec.election_tick });
        }
        state = tokio::select! {
            () = stop.cancelled() => return,
            next = watch.next() => match next {
                Some((state, _)) => state,
                None => return,
            },
        };
    }
}
