//! What exists while this manager serves sessions: the sessions, their directory, reported statuses. It holds nothing
//! that another manager could not rebuild.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_core::assignments::TaskFacts;
use skep_proto::model::session::{ManagerPeer, OpenStream, TaskVitals};
use skep_proto::model::view::FULL_MESH;
use skep_proto::model::{NodeId, NodeState, TaskId, Timestamp};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::changes::{Changes, Touched, TouchedTask};
use super::directory::{Directory, Key};
use super::nodes::liveness;
use super::nodes::readiness::Unready;
use super::nodes::troubles::Troubles;
use super::recorder::Recorder;
use super::router::ChangeRouter;
use super::session::dirty::DirtyCell;
use super::session::turns::Turns;
use super::sharing::Sharing;
use super::sharing::facts::Fact;
use super::status::{BATCH, COLLECT_TIME, StatusQueue, StatusUpdate};
use super::watchdog::Watchdog;
use super::{Dispatcher, Managers, Timing, chain};
use crate::clock::Clocks;
use crate::store::{State, Store, Watch};

/// Checks, within the longest wait, whether a node's next WireGuard key is known to the others.
const KEY_CHECKS: u32 = 100;

/// How often a session is checked while another host claims its node.
const CONTEST_POLL: Duration = Duration::from_millis(100);
/// How long a refused copy is reported after its last attempt; longer than an agent's pause between two.
const COPY_MEMORY: Duration = Duration::from_secs(60);

pub struct Serving {
    pub(super) store: Arc<Store>,
    pub(super) recorder: Recorder,
    pub(super) timing: Timing,
    clocks: Clocks,
    /// Cancelled when this manager stops serving; it ends all sessions.
    pub(super) over: CancellationToken,
    pub(super) router: Mutex<ChangeRouter>,
    /// The index of the router's directory.
    pub(super) published: watch::Sender<u64>,
    sessions: Mutex<HashMap<NodeId, Session>>,
    pub(super) turns: Turns,
    pub(super) troubles: Mutex<Troubles>,
    /// While this manager leads.
    pub(super) watchdog: Mutex<Option<Watchdog>>,
    pub(super) deadlines_changed: Notify,
    pub(super) managers: Arc<dyn Managers>,
    /// The other managers that should serve sessions.
    pub(super) partners: watch::Sender<Vec<ManagerPeer>>,
    pub(super) sharing: Mutex<Sharing>,
    queue: Mutex<StatusQueue>,
    queue_changed: Notify,
    unready: Unready,
    /// Tasks whose readiness has changed since the last directory.
    probed: Mutex<Vec<TouchedTask>>,
    probed_changed: Notify,
    pub(super) reports: Arc<skep_core::autoscale::Reports>,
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

impl Serving {
    pub(super) fn new(dispatcher: &Dispatcher, view: Arc<State>) -> Self {
        let (directory, update) = Directory::new(Arc::clone(&view), FULL_MESH, &Unready::default());
        let serving = Self {
            store: Arc::clone(&dispatcher.store),
            recorder: dispatcher.recorder.clone(),
            timing: dispatcher.timing,
            clocks: dispatcher.clocks.clone(),
            over: CancellationToken::new(),
            router: Mutex::new(ChangeRouter::new(directory.clone(), update)),
            published: watch::Sender::new(view.index()),
            sessions: Mutex::default(),
            turns: Turns::new(tokio::runtime::Handle::current().metrics().num_workers()),
            troubles: Mutex::new(Troubles::new(dispatcher.timing.flapping)),
            watchdog: Mutex::default(),
            deadlines_changed: Notify::new(),
            managers: Arc::clone(&dispatcher.managers),
            partners: watch::Sender::default(),
            sharing: Mutex::default(),
            queue: Mutex::default(),
            queue_changed: Notify::new(),
            unready: Unready::default(),
            probed: Mutex::default(),
            probed_changed: Notify::new(),
            reports: dispatcher.reports(),
        };
        serving.choose_partners(&directory);
        serving
    }

    /// Runs the work that all sessions share. It never ends. `changes` are those after the view of [`Self::new`].
    pub(super) async fn run(&self, changes: Watch) {
        tokio::join!(
            self.route(changes),
            self.follow_partners(),
            self.watch_keys(),
            self.propose_statuses(),
            self.prune_usage()
        );
    }

    /// The address of another host that has the node's session and still sends: the newcomer is then a copy of it. Waits
    /// until that host has sent a message or missed a heartbeat.
    pub(super) async fn holder(&self, node: NodeId, newcomer: &Origin) -> Option<IpAddr> {
        let arrived = Instant::now();
        loop {
            {
                let mut sessions = self.sessions.lock();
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
        let (address, at) = self.sessions.lock().get(&node)?.copy?;
        (at.elapsed() < COPY_MEMORY).then_some(address)
    }

    pub(super) fn now(&self) -> Timestamp {
        (self.clocks.cluster)()
    }

    /// The time of day, for comparing it with that of a node.
    pub(super) fn wall_clock(&self) -> Timestamp {
        (self.clocks.wall)()
    }

    /// Registers a session; an older session of the node ends.
    pub(super) fn begin(&self, node: NodeId, id: u64, origin: Origin) -> Registered {
        let (sender, streams) = mpsc::channel(64);
        let end = self.over.child_token();
        let heartbeat = self.heartbeat();
        let instance = origin.instance;
        self.troubles.lock().connected(node, instance, Instant::now());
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
        let mut sessions = self.sessions.lock();
        if let Some(older) = sessions.insert(node, session) {
            older.end.cancel();
        }
        // Under the lock, so that of two simultaneous sessions the same one is current in both places.
        let mut router = self.router.lock();
        let cell = router.insert((node, id));
        router.facts.remove_about(|earlier| Fact::Session(node, earlier));
        router.facts.insert(Fact::Session(node, instance));
        drop((router, sessions));
        self.heard(node, heartbeat);
        Registered { cell, end, streams }
    }

    /// Removes a session, unless a newer one has replaced it.
    pub(super) fn end(&self, node: NodeId, id: u64, cell: &Arc<DirtyCell>) {
        let mut sessions = self.sessions.lock();
        let mut router = self.router.lock();
        router.remove(node, cell);
        if sessions.get(&node).is_some_and(|session| session.id == id) {
            sessions.remove(&node);
            router.facts.remove_about(|instance| Fact::Session(node, instance));
            drop((router, sessions));
            self.lose_measurements(node);
        }
    }

    pub(super) fn has_session(&self, node: NodeId) -> bool {
        self.sessions.lock().contains_key(&node)
    }

    /// The node has sent a message.
    pub(super) fn received(&self, node: NodeId) {
        let heartbeat = self.sessions.lock().get_mut(&node).map(|session| {
            session.last_message = Instant::now();
            session.heartbeat
        });
        self.heard(node, heartbeat.unwrap_or_else(|| self.heartbeat()));
    }

    /// Time between two heartbeats: that of the cluster's record, or longer in a large cluster.
    pub(super) fn heartbeat(&self) -> Duration {
        let view = self.store.view();
        let configured = view.cluster().map_or(self.timing.heartbeat, |cluster| cluster.spec.heartbeat_period);
        configured.max(liveness::shortest_heartbeat(view.nodes().len()))
    }

    /// Records the heartbeat period that the node is sent. Until its next heartbeat the longer of the two periods
    /// counts.
    pub(super) fn set_heartbeat(&self, node: NodeId, session: u64, heartbeat: Duration) {
        let mut sessions = self.sessions.lock();
        let Some(session) = sessions.get_mut(&node).filter(|s| s.id == session) else { return };
        let before = std::mem::replace(&mut session.heartbeat, heartbeat);
        drop(sessions);
        self.heard(node, before.max(heartbeat));
    }

    /// Queues a status for the next proposal.
    pub(super) fn queue_status(&self, update: StatusUpdate) {
        self.queue.lock().push(update, Instant::now());
        self.queue_changed.notify_one();
    }

    pub(super) fn set_vitals(&self, node: NodeId, session: u64, task: TaskId, vitals: TaskVitals) {
        if let Some(session) = self.sessions.lock().get_mut(&node).filter(|s| s.id == session) {
            session.vitals.insert(task, vitals);
        }
    }

    /// Records whether a task of a node with a session here accepts new connections.
    pub(super) fn set_ready(&self, view: &State, node: NodeId, task: TaskId, ready: bool) {
        let fact = Fact::Unready(node, task);
        if ready {
            self.router.lock().facts.remove(fact);
        } else {
            self.router.lock().facts.insert(fact);
        }
        self.set_unready(view, task, self.managers.own(), !ready);
    }

    /// Records what `manager` knows of a task, and informs the nodes that route to it when that changed.
    pub(super) fn set_unready(&self, view: &State, task: TaskId, manager: NodeId, unready: bool) {
        if !self.unready.set(task, manager, unready) {
            return;
        }
        let Some(task) = TaskFacts::find(view, task) else { return };
        let touched = TouchedTask { handle: task.handle, service: task.service, old_node: None, new_node: task.node };
        self.probed.lock().push(touched);
        self.probed_changed.notify_one();
    }

    pub(super) fn drop_vitals(&self, node: NodeId, session: u64, gone: &[TaskId]) {
        let view = self.store.view();
        gone.iter().for_each(|task| self.set_ready(&view, node, *task, true));
        if let Some(session) = self.sessions.lock().get_mut(&node).filter(|s| s.id == session) {
            gone.iter().for_each(|task| {
                session.vitals.remove(task);
            });
        }
    }

    pub(super) fn vitals(&self, node: NodeId, task: TaskId) -> Option<TaskVitals> {
        self.sessions.lock().get(&node)?.vitals.get(&task).cloned()
    }

    pub(super) fn connected(&self) -> Vec<NodeId> {
        self.sessions.lock().keys().copied().collect()
    }

    /// Sends the node a request for a stream.
    pub(super) fn request_stream(&self, node: NodeId, open: OpenStream) -> Result<(), NoSession> {
        let sessions = self.sessions.lock();
        let session = sessions.get(&node).ok_or(NoSession::NotConnected(node))?;
        session.streams.try_send(open).map_err(|_| NoSession::Busy(node))
    }

    /// Publishes a directory for each change.
    async fn route(&self, mut watch: Watch) {
        let mut directory = Directory::clone(&self.router.lock().directory());
        loop {
            let (view, changes) = tokio::select! {
                Some((view, changes)) = watch.next() => {
                    let changes = Changes::new(&view, &changes);
                    (view, changes)
                }
                () = self.probed_changed.notified() => {
                    let tasks = std::mem::take(&mut *self.probed.lock());
                    (Arc::clone(&directory.view), Changes::Some(Touched { tasks, ..Touched::default() }))
                }
            };
            let nodes = match &changes {
                Changes::All => {
                    directory.view.nodes().values().chain(view.nodes().values()).map(|node| node.id).collect()
                }
                Changes::Some(touched) => touched.nodes.clone(),
            };
            nodes.into_iter().for_each(|node| self.follow_state(node, &directory.view, &view));
            let update = directory.update(view, &changes, &self.unready);
            self.router.lock().publish(directory.clone(), &changes, update);
            self.published.send_replace(directory.view.index());
            self.choose_partners(&directory);
        }
    }

    fn follow_state(&self, node: NodeId, before: &State, now: &State) {
        match [before, now].map(|view| view.nodes().get(node).map(|node| node.state)) {
            [_, None] => {
                self.dismiss(node);
                self.troubles.lock().forget(node);
            }
            [before, now] if before == now => {}
            [_, Some(NodeState::Ready)] => self.ensure_deadline(node),
            // The leader has ended its session before, so one that it has now is a new one.
            [_, Some(NodeState::Down)] | [Some(NodeState::Ready), Some(NodeState::Unknown)]
                if !(self.leads() && self.has_session(node)) =>
            {
                self.dismiss(node);
            }
            _ => {}
        }
    }

    /// The node has applied a set from another manager.
    pub(super) fn hand_over(&self, view: &State, node: NodeId) {
        self.dismiss(node);
        let unready = {
            let mut router = self.router.lock();
            router.hand_over(node);
            router.facts.remove_about(|task| Fact::Unready(node, task))
        };
        for fact in unready {
            if let Fact::Unready(_, task) = fact {
                self.set_unready(view, task, self.managers.own(), false);
            }
        }
    }

    /// Ends the session of a node, and stops waiting for it to withdraw its routes.
    pub(super) fn dismiss(&self, node: NodeId) {
        if let Some(session) = self.sessions.lock().get(&node) {
            session.end.cancel();
        }
        self.router.lock().forget(node);
    }

    /// Whether all nodes that count know `key` as the next key of `node`.
    pub(super) fn is_key_known(&self, node: NodeId, key: Key) -> bool {
        self.router.lock().is_key_known(node, key, self.now(), self.timing.down_counts)
    }

    /// Makes sessions check regularly whether their node's next key is known: that a node has been down long enough not
    /// to count is no event.
    async fn watch_keys(&self) {
        loop {
            sleep(self.timing.down_counts / KEY_CHECKS).await;
            self.router.lock().check_keys();
            self.prune_redirects();
            self.troubles.lock().prune(Instant::now());
        }
    }

    /// Proposes statuses in batches, one batch at a time; further statuses are collected meanwhile.
    async fn propose_statuses(&self) {
        let mut last = Instant::now();
        loop {
            let next = {
                let mut queue = self.queue.lock();
                if queue.is_due(Instant::now()) { None } else { Some(queue.next()) }
            };
            if let Some(next) = next {
                tokio::select! {
                    () = self.queue_changed.notified() => {}
                    () = sleep_until_or_never(next) => {}
                }
                continue;
            }
            if self.queue.lock().len() < BATCH {
                sleep_until(last + COLLECT_TIME).await;
            }
            last = Instant::now();
            let mut batch = self.queue.lock().take(last);
            // A node sends its statuses to its new manager again, and a retry here would overwrite newer ones.
            batch.retain(|update| !self.has_moved(update.node));
            if let Err(error) = self.recorder.record_statuses(batch.clone()).await {
                tracing::warn!(statuses = batch.len(), error = %chain(&error), "statuses not recorded");
                self.queue.lock().put_back(batch);
                sleep(self.timing.retry).await;
            }
        }
    }
}

pub(super) async fn sleep_until_or_never(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
