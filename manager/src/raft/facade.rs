//! The handle that the rest of the manager uses: start, read, change the group, stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, InitializeError, RaftError as OpenraftError};
use openraft::{ChangeMembers, RaftMetrics, ServerState};
use skep_io::task::{boxed, erase};
use skep_rpc::raft::raft_server::RaftServer;
use skep_wire::raft as pb;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::compact;
use super::config::Config;
use super::disk::Disk;
use super::leadership::{self, Leader};
use super::log::{LogStore, RecoverError, Seal};
use super::machine::{Machine, StateMachine};
use super::network::{Connector, Links, MESSAGE_LIMIT, Network, Service};
use super::node::Shared;
use super::pace::{SharedPace, Ticks};
use super::quorum::{self, QuorumLoss};
use super::seal::Sealer;
use super::snapshot::SnapshotStore;
use super::timers;
use super::types::{Peer, RaftId, TypeConfig};

/// Time between two attempts to find a leader that answers.
const RETRY: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the raft settings are not usable: {0}")]
    Config(#[from] openraft::ConfigError),
    #[error(transparent)]
    Log(#[from] RecoverError),
    #[error("cannot read the raft snapshot: {0}")]
    Snapshot(std::io::Error),
    /// Log, snapshot and state do not match, or the state cannot be restored.
    #[error("cannot restore the replicated state: {0}")]
    Recover(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftError {
    /// Another member leads. The call must go there.
    #[error("this manager does not lead the cluster; {} does", .0.peer)]
    NotLeader(Leader),
    /// No member leads, or this member cannot reach the leader.
    #[error(
        "the cluster has no leader that this manager can reach; a majority of the managers must be up and connected"
    )]
    NoLeader,
    /// The time limit has passed. The change may still happen.
    #[error("the cluster did not answer within {0:?}")]
    Timeout(Duration),
    #[error("this manager already belongs to a cluster")]
    AlreadyInitialized,
    /// The group would lose its quorum.
    #[error(transparent)]
    QuorumLoss(#[from] QuorumLoss),
    /// The group cannot make this change now.
    #[error("the change of the manager group was refused: {0}")]
    Refused(String),
    /// This member has stopped, because of a disk error or because it was shut down.
    #[error("this manager's raft member has stopped: {0}")]
    Stopped(String),
}

/// A member of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: RaftId,
    pub peer: Peer,
    /// Whether it votes. A learner does not.
    pub voter: bool,
    /// Whether it answers the leader. `None` on followers, which do not know.
    pub reachable: Option<bool>,
    /// Whether it lacks entries that it should have by now. Only the leader knows.
    pub lags: bool,
}

/// One member of the Raft group. Clones are handles to the same member.
#[derive(Clone)]
pub struct Raft {
    pub(super) shared: Arc<Shared>,
    tenure: watch::Receiver<Option<u64>>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Raft {
    /// Restores a member from `disk`, or creates one that belongs to no group yet, and starts it on `runtime`.
    ///
    /// `runtime` should have one or two threads and no other work. The server must serve [`Raft::service`] for the
    /// member to take part.
    ///
    /// # Errors
    /// [`StartError`], with what the operator can do. Nothing is running then.
    pub async fn start(
        config: Config,
        disk: Arc<dyn Disk>,
        sealer: Arc<Sealer>,
        machine: Box<dyn Machine>,
        connector: Arc<dyn Connector>,
        runtime: tokio::runtime::Handle,
    ) -> Result<Self, StartError> {
        let handle = runtime.clone();
        runtime
            .spawn(Self::start_here(config, disk, sealer, machine, connector, handle))
            .await
            .map_err(|e| StartError::Recover(format!("the start was interrupted: {e}")))?
    }

    #[boxed]
    async fn start_here(
        config: Config,
        disk: Arc<dyn Disk>,
        sealer: Arc<Sealer>,
        machine: Box<dyn Machine>,
        connector: Arc<dyn Connector>,
        runtime: tokio::runtime::Handle,
    ) -> Result<Self, StartError> {
        let settings = Arc::new(config.for_openraft()?);
        let seal = Seal { cluster: config.cluster, sealer };
        let workers = config.workers;
        let snapshots = {
            let disk = Arc::clone(&disk);
            let seal = seal.clone();
            let opened = workers.run(move || SnapshotStore::open(disk, seal, workers)).await;
            opened.and_then(|opened| opened).map_err(StartError::Snapshot)?
        };
        let log = LogStore::open(disk, seal, config.segments, workers)?;
        let links = Links::new(config.id, config.cluster, connector);
        let network = Network { links: links.clone(), log: log.clone(), workers };
        let pace = SharedPace::new(Instant::now());
        let (applied_tx, applied) = watch::channel(None);
        let machine = StateMachine::new(machine, snapshots.clone(), applied_tx);
        let raft = openraft::Raft::new(config.id, settings, network, log.timed_by(pace.clone()), machine)
            .await
            .map_err(|e| StartError::Recover(e.to_string()))?;

        let (leader_tx, leader) = watch::channel(None);
        let (tenure_tx, tenure) = watch::channel(None);
        let shared = Arc::new(Shared {
            id: config.id,
            cluster: config.cluster,
            pace,
            raft,
            log,
            snapshots,
            links,
            runtime,
            applied,
            leader,
            leader_called: tokio::sync::Notify::new(),
            growth: parking_lot::Mutex::default(),
        });
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        tasks.spawn(erase(leadership::keep(Arc::clone(&shared), leader_tx, tenure_tx, stop.clone())));
        tasks.spawn(erase(timers::keep(Arc::clone(&shared), stop.clone())));
        tasks.spawn(erase(compact::keep(
            Arc::clone(&shared),
            config.snapshot_after_bytes,
            compact::Growth { bytes: config.keep_log_bytes, entries: config.keep_log_entries },
            stop.clone(),
        )));
        tasks.close();
        Ok(Self { shared, tenure, stop, tasks })
    }

    /// The gRPC service for the node's server. It does not authenticate callers: the server must admit managers only.
    pub fn service(&self) -> RaftServer<Service> {
        RaftServer::new(Service::new(Arc::clone(&self.shared)))
            .max_decoding_message_size(MESSAGE_LIMIT)
            .max_encoding_message_size(MESSAGE_LIMIT)
    }

    /// This member's id.
    pub fn id(&self) -> RaftId {
        self.shared.id
    }

    /// The member that leads. `None` as soon as its lease is over: for a leader that lost its majority, and for a
    /// follower that receives nothing from the leader.
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.shared.leader.clone()
    }

    /// The term in which this member leads, has the lease and has applied an entry of its own. While it is `Some`,
    /// parts that run only on the leader may run here.
    pub fn tenure(&self) -> watch::Receiver<Option<u64>> {
        self.tenure.clone()
    }

    /// Whether this member leads now, see [`Raft::tenure`].
    pub fn is_leader(&self) -> bool {
        self.tenure.borrow().is_some()
    }

    /// The term that this member believes to lead, with or without a lease. For observation only: decisions need
    /// [`Raft::tenure`].
    pub fn term_led(&self) -> Option<u64> {
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader).then_some(metrics.current_term)
    }

    /// Index of the last entry that this member has applied.
    pub fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.shared.applied.clone()
    }

    /// The error of the log or of a snapshot that stopped this member, if there was one.
    pub fn storage_failure(&self) -> Option<String> {
        let of_log = self.shared.log.failed().borrow().clone();
        of_log.or_else(|| match &self.shared.raft.metrics().borrow_watched().running_state {
            Err(Fatal::StorageError(error)) => Some(error.to_string()),
            Ok(()) | Err(Fatal::Panicked | Fatal::Stopped) => None,
        })
    }

    /// Changes when the log can no longer be written.
    pub fn disk_failed(&self) -> watch::Receiver<Option<String>> {
        self.shared.log.failed()
    }

    /// Whether this member belongs to a group, according to its disk or because a leader has called it.
    pub async fn is_initialized(&self) -> Result<bool, RaftError> {
        self.shared.raft.is_initialized().await.map_err(stopped)
    }

    /// Creates the group with this member as the only one, which is elected at once.
    ///
    /// # Errors
    /// [`RaftError::AlreadyInitialized`] if the member belongs to a group.
    pub async fn initialize(&self, me: Peer) -> Result<(), RaftError> {
        match self.shared.raft.initialize(BTreeMap::from([(self.shared.id, me)])).await {
            Ok(()) => Ok(()),
            Err(OpenraftError::APIError(InitializeError::NotAllowed(_))) => Err(RaftError::AlreadyInitialized),
            Err(OpenraftError::APIError(
                e @ (InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_)),
            )) => Err(RaftError::Refused(e.to_string())),
            Err(OpenraftError::Fatal(e)) => Err(stopped(e)),
        }
    }

    /// Adds a learner and waits until it has caught up. Only on the leader. May be repeated.
    ///
    /// # Errors
    /// [`RaftError::Timeout`] if it did not catch up in time. It stays a learner then.
    pub async fn add_learner(&self, id: RaftId, peer: Peer, within: Duration) -> Result<(), RaftError> {
        let deadline = Instant::now() + within;
        let add = self.shared.raft.add_learner(id, peer, false);
        self.changed(within, async { add.await.map(drop) }).await?;
        // openraft's own wait returns when a learner lacks fewer than some thousand entries.
        let goal = self.shared.raft.metrics().borrow_watched().last_log_index;
        let caught_up = self.wait_metrics(|metrics| {
            let progress = metrics.replication.as_ref().map(|all| all.get(&id).cloned().flatten().map(|m| m.index));
            // This member no longer leads. The new leader continues.
            progress.is_none_or(|matched| matched >= goal)
        });
        match tokio::time::timeout_at(deadline, caught_up).await {
            Ok(done) => done,
            Err(_) => Err(RaftError::Timeout(within)),
        }
    }

    async fn wait_metrics(&self, mut holds: impl FnMut(&RaftMetrics<TypeConfig>) -> bool) -> Result<(), RaftError> {
        let mut metrics = self.shared.raft.metrics();
        while !holds(&metrics.borrow_watched()) {
            metrics.changed().await.map_err(stopped)?;
        }
        Ok(())
    }

    /// Gives a learner its vote. Only on the leader.
    pub async fn promote(&self, id: RaftId, within: Duration) -> Result<(), RaftError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id])), within).await
    }

    /// Removes a member from the group, voter or not. Only on the leader, which transfers its leadership first if it
    /// removes itself.
    ///
    /// # Errors
    /// [`RaftError::QuorumLoss`] if too few of the other voters answer.
    pub async fn remove(&self, id: RaftId, within: Duration) -> Result<(), RaftError> {
        let voters = self.voters();
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        quorum::check_removal(&voters, &self.shared.reachable(), id)?;
        if voters.contains(&id) {
            // Not kept as a learner, because a removed node must receive nothing more.
            self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id])), within).await
        } else {
            self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id])), within).await
        }
    }

    /// Records another address of a member. Only on the leader.
    pub async fn change_address(&self, id: RaftId, peer: Peer, within: Duration) -> Result<(), RaftError> {
        if !self.members().iter().any(|member| member.id == id) {
            return Err(RaftError::Refused(format!("manager {id} does not belong to the group")));
        }
        self.change(ChangeMembers::SetNodes(BTreeMap::from([(id, peer)])), within).await
    }

    #[boxed]
    async fn change(&self, change: ChangeMembers<RaftId, Peer>, within: Duration) -> Result<(), RaftError> {
        self.changed(within, async { self.shared.raft.change_membership(change, false).await.map(drop) }).await
    }

    async fn changed(
        &self,
        within: Duration,
        change: impl Future<Output = Result<(), OpenraftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
    ) -> Result<(), RaftError> {
        match tokio::time::timeout(within, change).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(OpenraftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(self.not_leader()),
            Ok(Err(OpenraftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) | Err(_) => {
                Err(RaftError::Timeout(within))
            }
            Ok(Err(OpenraftError::APIError(refused))) => Err(RaftError::Refused(refused.to_string())),
            Ok(Err(OpenraftError::Fatal(e))) => Err(stopped(e)),
        }
    }

    fn not_leader(&self) -> RaftError {
        match self.shared.leader.borrow().clone() {
            Some(leader) if leader.id != self.shared.id => RaftError::NotLeader(leader),
            _ => RaftError::NoLeader,
        }
    }

    /// Transfers the leadership to `to`, or to the voter with the longest log, and waits until it leads. Only on the
    /// leader.
    pub async fn transfer_leadership(&self, to: Option<RaftId>, within: Duration) -> Result<(), RaftError> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        let to = to
            .or_else(|| self.best_successor())
            .ok_or_else(|| RaftError::Refused("no other manager can lead".into()))?;
        self.shared.raft.trigger().transfer_leader(to).await.map_err(stopped)?;
        let mut leader = self.shared.leader.clone();
        let handed = leader.wait_for(|leader| leader.as_ref().is_some_and(|leader| leader.id == to));
        match tokio::time::timeout(within, handed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(RaftError::Stopped("it was shut down".into())),
            Err(_) => Err(RaftError::Timeout(within)),
        }
    }

    fn best_successor(&self) -> Option<RaftId> {
        let voters = self.voters();
        let reachable = self.shared.reachable();
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        let progress = metrics.replication.as_ref()?;
        progress
            .iter()
            .filter(|(id, _)| **id != self.shared.id && voters.contains(id) && reachable.contains(id))
            .max_by_key(|(id, matched)| (matched.as_ref().map(|m| m.index), std::cmp::Reverse(**id)))
            .map(|(id, _)| *id)
    }

    fn voters(&self) -> BTreeSet<RaftId> {
        self.shared.raft.metrics().borrow_watched().membership_config.membership().voter_ids().collect()
    }

    /// The members of the group, by id.
    pub fn members(&self) -> Vec<Member> {
        let reachable = self.shared.reachable();
        let due = self.shared.growth().due(Instant::now());
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader;
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<RaftId> = membership.voter_ids().collect();
        let matched = |id: &RaftId| Some(metrics.replication.as_ref()?.get(id)?.as_ref().map(|entry| entry.index));
        membership
            .nodes()
            .map(|(id, peer)| Member {
                id: *id,
                peer: peer.clone(),
                voter: voters.contains(id),
                reachable: leads.then(|| reachable.contains(id)),
                lags: *id != self.shared.id && matched(id).is_some_and(|matched| matched < due),
            })
            .collect()
    }

    /// Waits until this member has applied every write that was acknowledged on any manager before this call. A read of
    /// its state after that is linearizable. Returns the index up to which entries are applied at least.
    ///
    /// # Errors
    /// [`RaftError::NoLeader`] if no leader was found in time, [`RaftError::Timeout`] if this member is too far behind.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn read_index(&self, within: Duration) -> Result<u64, RaftError> {
        let deadline = Instant::now() + within;
        let index = tokio::time::timeout_at(deadline, self.find_read_index()).await.map_err(|_| RaftError::NoLeader)?;
        match tokio::time::timeout_at(deadline, self.wait_applied(index)).await {
            Ok(applied) => applied.map(|()| index),
            Err(_) => Err(RaftError::Timeout(within)),
        }
    }

    async fn find_read_index(&self) -> u64 {
        loop {
            let leader = self.shared.leader.borrow().clone();
            let found = match leader {
                Some(leader) if leader.id == self.shared.id => self.shared.read_index().await.ok(),
                Some(leader) => self.ask_read_index(&leader).await,
                None => None,
            };
            match found {
                Some(index) => return index,
                None => tokio::time::sleep(RETRY).await,
            }
        }
    }

    async fn ask_read_index(&self, leader: &Leader) -> Option<u64> {
        let mut client = self.shared.links.client(leader.id, &leader.peer).ok()?;
        let ask = client.read_index(self.shared.links.request(leader.id, pb::ReadIndexRequest {}));
        let answer = tokio::time::timeout(2 * self.shared.patience(), ask).await.ok()?.ok()?;
        match answer.into_inner().result? {
            pb::read_index_response::Result::Index(index) => Some(index),
            pb::read_index_response::Result::NotLeader(_) => None,
        }
    }

    /// Waits until this member has applied the entry at `index`.
    ///
    /// # Errors
    /// [`RaftError::Stopped`] if the member has stopped.
    pub async fn wait_applied(&self, index: u64) -> Result<(), RaftError> {
        let mut applied = self.shared.applied.clone();
        let reached = applied.wait_for(|applied| *applied >= Some(index)).await;
        reached.map(drop).map_err(|_| RaftError::Stopped("it was shut down".into()))
    }

    /// Sets the times of heartbeats and elections.
    pub fn set_ticks(&self, ticks: Ticks) {
        self.shared.pace.lock().ticks = ticks;
    }

    /// Settings of snapshots.
    pub fn retention(&self) -> &compact::Retention {
        self.shared.snapshots.retention()
    }

    /// Starts to write a snapshot, whatever the size of the log. Returns before it is written.
    pub async fn snapshot(&self) -> Result<(), RaftError> {
        self.shared.raft.trigger().snapshot().await.map_err(stopped)
    }

    /// The index of the last entry in the latest snapshot, or 0.
    pub fn snapshot_index(&self) -> u64 {
        self.shared.snapshots.current().and_then(|(meta, _)| meta.last_log_id).map_or(0, |id| id.index)
    }

    /// Stops the member. It no longer votes, writes or answers. Everything acknowledged is on disk.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.wait().await;
        if let Err(error) = self.shared.raft.shutdown().await {
            tracing::warn!(%error, "the raft member did not stop cleanly");
        }
        // The log's writer ends when its last handle is dropped. Flush what is queued before.
        if let Err(error) = self.shared.log.flush().await {
            tracing::warn!(%error, "the raft log was not flushed at the end");
        }
    }
}

fn stopped(error: impl std::fmt::Display) -> RaftError {
    RaftError::Stopped(error.to_string())
}
