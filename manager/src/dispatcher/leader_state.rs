//! What exists while this manager leads: sessions, deadlines, reported statuses. It holds nothing that a new leader
//! could not rebuild, and is dropped when the leadership ends.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::model::session::{OpenStream, TaskVitals};
use skep_proto::model::view::FULL_MESH;
use skep_proto::model::{Node, NodeDescription, NodeId, NodeState, TaskId, Timestamp};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::directory::Directory;
use super::nodes::liveness::{Deadlines, Return};
use super::nodes::readiness::Unready;
use super::router::ChangeRouter;
use super::session::dirty::DirtyCell;
use super::status::{BATCH, COLLECT_TIME, StatusQueue};
use super::store_api::{
    Changes, ClusterStore, ClusterView, ClusterWatch, NodeChange, StatusUpdate, Touched, TouchedTask,
};
use super::{SteadyClock, Timing, chain};

/// Message of a node that missed its heartbeats (Docker's text).
const HEARTBEAT_FAILURE: &str = "heartbeat failure";

/// Checks, within the longest wait, whether a node's next WireGuard key is known to the others.
const KEY_CHECKS: u32 = 100;

/// How often a session is checked while another host claims its node.
const CONTEST_POLL: Duration = Duration::from_millis(100);
/// How long a refused copy is reported after its last attempt; longer than an agent's pause between two.
const COPY_MEMORY: Duration = Duration::from_secs(60);

/// Whether the node is expected to connect to a new leader.
fn counts_as_alive(node: &Node) -> bool {
    matches!(node.state, NodeState::Ready | NodeState::Unknown)
}

pub struct LeaderState {
    pub(super) store: Arc<dyn ClusterStore>,
    pub(super) timing: Timing,
    clock: SteadyClock,
    /// Cancelled when the leadership ends; it ends all sessions.
    pub(super) over: CancellationToken,
    pub(super) router: Mutex<ChangeRouter>,
    /// The index of the router's directory.
    pub(super) published: watch::Sender<u64>,
    sessions: Mutex<HashMap<NodeId, Session>>,
    deadlines: Mutex<Deadlines>,
    deadlines_changed: Notify,
    /// All nodes connect, because this manager has just become the leader.
    returning: Mutex<Return>,
    queue: Mutex<StatusQueue>,
    queue_changed: Notify,
    unready: Unready,
    /// Tasks whose readiness has changed since the last directory.
    probed: Mutex<Vec<TouchedTask>>,
    probed_changed: Notify,
    pub(super) reports: Arc<crate::autoscale::Reports>,
}

/// A node's current session, as the rest of the dispatcher uses it.
struct Session {
    id: u64,
    end: CancellationToken,
    streams: mpsc::Sender<OpenStream>,
    vitals: HashMap<TaskId, TaskVitals>,
    /// Time between two heartbeats that the node was sent last.
    heartbeat: Duration,
    origin: Origin,
    last_message: Instant,
    /// The host that last claimed to be this node, and when.
    copy: Option<(IpAddr, Instant)>,
}

/// Where a session comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Origin {
    /// See [`skep_proto::model::session::Hello::instance`].
    pub(super) instance: u64,
    pub(super) address: IpAddr,
    /// The host's own addresses, which differ where several are behind one translated address.
    pub(super) data_path: Vec<IpAddr>,
}

impl Origin {
    /// A daemon that has a new address, or a host with a new daemon, is still the same node.
    fn is_other_host(&self, other: &Self) -> bool {
        self.instance != other.instance
            && (self.address != other.address || self.data_path.first() != other.data_path.first())
    }
}

/// A node cannot be reached through a session here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoSession {
    #[error("node {0} has no session: it is down, or reconnecting")]
    NotConnected(NodeId),
    #[error("node {0} is too busy to open another stream")]
    Busy(NodeId),
}

/// What a new session receives from.
pub(super) struct Registered {
    pub(super) cell: Arc<DirtyCell>,
    pub(super) end: CancellationToken,
    pub(super) streams: mpsc::Receiver<OpenStream>,
}

impl LeaderState {
    pub(super) fn new(
        store: Arc<dyn ClusterStore>,
        view: Arc<dyn ClusterView>,
        timing: Timing,
        clock: SteadyClock,
        over: CancellationToken,
    ) -> Self {
        let (directory, update) = Directory::new(Arc::clone(&view), FULL_MESH, &Unready::default());
        let heartbeat = view.cluster().map_or(timing.heartbeat, |cluster| cluster.spec.heartbeat_period);
        let awaited = view.nodes().iter().filter(|node| counts_as_alive(node)).map(|node| node.id).collect();
        let until = Instant::now() + timing.grace + timing.patience(heartbeat);
        Self {
            returning: Mutex::new(Return::new(awaited, until, timing.grace)),
            store,
            timing,
            clock,
            over,
            router: Mutex::new(ChangeRouter::new(directory, update)),
            published: watch::Sender::new(view.index()),
            sessions: Mutex::default(),
            deadlines: Mutex::default(),
            deadlines_changed: Notify::new(),
            queue: Mutex::default(),
            queue_changed: Notify::new(),
            unready: Unready::default(),
            probed: Mutex::default(),
            probed_changed: Notify::new(),
            reports: Arc::default(),
        }
    }

    /// Runs the work that all sessions share, until the leadership ends.
    ///
    /// `changes` are those after the view of [`Self::new`].
    pub(super) async fn run(&self, changes: Box<dyn ClusterWatch>) {
        let work = async {
            tokio::join!(
                self.route(changes),
                self.watch_nodes(),
                self.watch_keys(),
                self.propose_statuses(),
                self.prune_usage()
            )
        };
        tokio::select! {
            () = self.over.cancelled() => {}
            _ = work => {}
        }
    }

    /// The address of another host that has the node's session and still sends: the newcomer is then a copy of it. Waits
    /// until that host has sent a message or missed a heartbeat.
    pub(super) async fn holder(&self, node: NodeId, newcomer: &Origin) -> Option<IpAddr> {
        let arrived = Instant::now();
        loop {
            {
                let mut sessions = lock(&self.sessions);
                let session = sessions.get_mut(&node).filter(|session| session.origin.is_other_host(newcomer))?;
                if session.last_message.elapsed() > session.heartbeat * 3 / 2 {
                    return None;
                }
                if session.last_message > arrived {
                    session.copy = Some((newcomer.address, Instant::now()));
                    return Some(session.origin.address);
                }
            }
            sleep(CONTEST_POLL).await;
        }
    }

    /// The address of a host that was recently refused as a copy of the node.
    pub(super) fn copy_of(&self, node: NodeId) -> Option<IpAddr> {
        let (address, at) = lock(&self.sessions).get(&node)?.copy?;
        (at.elapsed() < COPY_MEMORY).then_some(address)
    }

    /// The time of day by the system's clock, which may have been set since this manager started.
    pub(super) fn wall_clock(&self) -> Timestamp {
        (self.clock.wall)()
    }

    /// Registers a session; an older session of the node ends.
    pub(super) fn begin(&self, node: NodeId, id: u64, origin: Origin) -> Registered {
        let (sender, streams) = mpsc::channel(64);
        let end = self.over.child_token();
        let heartbeat = self.heartbeat();
        let session = Session {
            id,
            end: end.clone(),
            streams: sender,
            vitals: HashMap::new(),
            heartbeat,
            origin,
            last_message: Instant::now(),
            copy: None,
        };
        let mut sessions = lock(&self.sessions);
        if let Some(older) = sessions.insert(node, session) {
            older.end.cancel();
        }
        // Under the lock, so that of two simultaneous sessions the same one is current in both places.
        let cell = lock(&self.router).insert((node, id));
        drop(sessions);
        lock(&self.returning).arrived(node, Instant::now());
        self.extend_deadline(node);
        Registered { cell, end, streams }
    }

    /// Removes a session, unless a newer one has replaced it.
    pub(super) fn end(&self, node: NodeId, id: u64, cell: &Arc<DirtyCell>) {
        let mut sessions = lock(&self.sessions);
        if sessions.get(&node).is_some_and(|session| session.id == id) {
            sessions.remove(&node);
            self.reports.measurements().lose(node, self.wall_clock());
        }
        drop(sessions);
        lock(&self.router).remove(node, cell);
    }

    /// The node has sent a message.
    pub(super) fn received(&self, node: NodeId) {
        if let Some(session) = lock(&self.sessions).get_mut(&node) {
            session.last_message = Instant::now();
        }
        self.extend_deadline(node);
    }

    fn extend_deadline(&self, node: NodeId) {
        let sent = lock(&self.sessions).get(&node).map(|session| session.heartbeat);
        let until = Instant::now() + self.timing.patience(sent.unwrap_or_else(|| self.heartbeat()));
        // While all nodes connect, their messages may be late.
        let until = until.max(lock(&self.returning).ends());
        let mut deadlines = lock(&self.deadlines);
        let is_waited_for = deadlines.next().is_some_and(|next| next <= until);
        deadlines.set(node, until);
        drop(deadlines);
        if !is_waited_for {
            self.deadlines_changed.notify_one();
        }
    }

    /// Removes the node's deadline, because it is leaving.
    pub(super) fn remove_deadline(&self, node: NodeId) {
        lock(&self.deadlines).remove(node);
    }

    /// Time between two heartbeats, from the cluster's record.
    pub(super) fn heartbeat(&self) -> Duration {
        self.store.view().cluster().map_or(self.timing.heartbeat, |cluster| cluster.spec.heartbeat_period)
    }

    /// Records the heartbeat period that the node is sent. Until its next heartbeat the longer of the two periods
    /// counts.
    pub(super) fn set_heartbeat(&self, node: NodeId, session: u64, heartbeat: Duration) {
        if let Some(session) = lock(&self.sessions).get_mut(&node).filter(|s| s.id == session) {
            session.heartbeat = session.heartbeat.max(heartbeat);
        }
        self.extend_deadline(node);
        if let Some(session) = lock(&self.sessions).get_mut(&node).filter(|s| s.id == session) {
            session.heartbeat = heartbeat;
        }
    }

    /// Queues a status for the next proposal.
    pub(super) fn queue_status(&self, update: StatusUpdate) {
        lock(&self.queue).push(update, Instant::now());
        self.queue_changed.notify_one();
    }

    pub(super) fn set_vitals(&self, node: NodeId, session: u64, task: TaskId, vitals: TaskVitals) {
        if let Some(session) = lock(&self.sessions).get_mut(&node).filter(|s| s.id == session) {
            session.vitals.insert(task, vitals);
        }
    }

    /// Records whether a task accepts new connections, and informs the nodes that route to it when that changed.
    pub(super) fn set_ready(&self, view: &dyn ClusterView, task: TaskId, ready: bool) {
        if !self.unready.set(task, !ready) {
            return;
        }
        let Some(task) = view.task(task) else { return };
        let touched = TouchedTask { handle: task.handle, service: task.service, old_node: None, new_node: task.node };
        lock(&self.probed).push(touched);
        self.probed_changed.notify_one();
    }

    pub(super) fn drop_vitals(&self, node: NodeId, session: u64, gone: &[TaskId]) {
        self.unready.forget(gone);
        if let Some(session) = lock(&self.sessions).get_mut(&node).filter(|s| s.id == session) {
            gone.iter().for_each(|task| {
                session.vitals.remove(task);
            });
        }
    }

    pub(super) fn vitals(&self, node: NodeId, task: TaskId) -> Option<TaskVitals> {
        lock(&self.sessions).get(&node)?.vitals.get(&task).cloned()
    }

    pub(super) fn connected(&self) -> Vec<NodeId> {
        lock(&self.sessions).keys().copied().collect()
    }

    /// Sends the node a request for a stream.
    pub(super) fn request_stream(&self, node: NodeId, open: OpenStream) -> Result<(), NoSession> {
        let sessions = lock(&self.sessions);
        let session = sessions.get(&node).ok_or(NoSession::NotConnected(node))?;
        session.streams.try_send(open).map_err(|_| NoSession::Busy(node))
    }

    /// Publishes a directory for each change.
    async fn route(&self, mut watch: Box<dyn ClusterWatch>) {
        let mut directory = Directory::clone(&lock(&self.router).directory());
        loop {
            let (view, changes) = tokio::select! {
                Some(next) = watch.next() => next,
                () = self.probed_changed.notified() => {
                    let tasks = std::mem::take(&mut *lock(&self.probed));
                    (Arc::clone(&directory.view), Changes::Some(Touched { tasks, ..Touched::default() }))
                }
            };
            let nodes = match &changes {
                Changes::All => self.connected(),
                Changes::Some(touched) => touched.nodes.clone(),
            };
            nodes.into_iter().filter(|node| view.node(*node).is_none()).for_each(|removed| self.dismiss(removed));
            let update = directory.update(view, &changes, &self.unready);
            lock(&self.router).publish(directory.clone(), &changes, update);
            self.published.send_replace(directory.view.index());
        }
    }

    /// Ends the session of a node, and stops waiting for it to withdraw its routes.
    fn dismiss(&self, node: NodeId) {
        if let Some(session) = lock(&self.sessions).get(&node) {
            session.end.cancel();
        }
        lock(&self.router).forget(node);
    }

    /// Whether all nodes that count know `key` as the next key of `node`.
    pub(super) fn is_key_known(&self, view: &dyn ClusterView, node: NodeId, key: &[u8; 32]) -> bool {
        lock(&self.router).keys.is_known(node, key, view, self.clock.now(), self.timing.down_counts)
    }

    /// Makes sessions check regularly whether their node's next key is known: that a node has been down long enough not
    /// to count is no event.
    async fn watch_keys(&self) {
        loop {
            sleep(self.timing.down_counts / KEY_CHECKS).await;
            lock(&self.router).check_keys();
        }
    }

    /// Marks nodes down whose deadline has passed.
    async fn watch_nodes(&self) {
        let until = lock(&self.returning).ends();
        for node in self.store.view().nodes().iter().filter(|node| counts_as_alive(node)) {
            lock(&self.deadlines).set_if_absent(node.id, until);
        }
        loop {
            let next = lock(&self.deadlines).next();
            tokio::select! {
                () = self.deadlines_changed.notified() => {}
                () = sleep_until_or_never(next) => {}
            }
            let until = lock(&self.returning).ends();
            if Instant::now() < until {
                lock(&self.deadlines).postpone(until);
                continue;
            }
            let expired = lock(&self.deadlines).take_expired(Instant::now());
            // Together: when many nodes are lost at once, their records become few entries of the log.
            join_all(expired.into_iter().map(|node| self.mark_down(node, HEARTBEAT_FAILURE, false))).await;
        }
    }

    pub(super) async fn mark_down(&self, node: NodeId, message: &str, has_left: bool) {
        self.dismiss(node);
        let Some(own) = self.store.view().node(node).filter(|own| own.state != NodeState::Down) else { return };
        // A node that left no longer takes part in the network; one that is lost may still run its tasks.
        let description = has_left.then(|| NodeDescription { wireguard: None, ..own.description.clone() });
        let change =
            NodeChange { node, state: NodeState::Down, message: message.to_owned(), description, address: None };
        tracing::info!(node.id = %node, "node is down: {message}");
        if let Err(error) = self.store.change_node(change).await {
            tracing::warn!(node.id = %node, error = %chain(&error), "cannot mark the node down");
            lock(&self.deadlines).set_if_absent(node, Instant::now() + self.timing.retry);
            self.deadlines_changed.notify_one();
        }
    }

    /// Proposes statuses in batches, one batch at a time; further statuses are collected meanwhile.
    async fn propose_statuses(&self) {
        let mut last = Instant::now();
        loop {
            let next = {
                let mut queue = lock(&self.queue);
                if queue.is_due(Instant::now()) { None } else { Some(queue.next()) }
            };
            if let Some(next) = next {
                tokio::select! {
                    () = self.queue_changed.notified() => {}
                    () = sleep_until_or_never(next) => {}
                }
                continue;
            }
            if lock(&self.queue).len() < BATCH {
                sleep_until(last + COLLECT_TIME).await;
            }
            last = Instant::now();
            let batch = lock(&self.queue).take(last);
            if let Err(error) = self.store.record_statuses(batch.clone()).await {
                tracing::warn!(statuses = batch.len(), error = %chain(&error), "statuses not recorded");
                lock(&self.queue).put_back(batch);
                sleep(self.timing.retry).await;
            }
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) async fn sleep_until_or_never(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
