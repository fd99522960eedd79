//! Sends each node its assignments, and receives what the node reports.
//!
//! It works while this manager leads; a manager that does not lead redirects agents to the leader. Sessions exchange
//! the messages of [`skep_proto::model::session`] over a [`Transport`]; [`grpc`] is one. Pure modules decide what a
//! node is sent (`directory`, `session::{assignments, derive, files}`, [`status`], `nodes`); `leader_state`, `router`
//! and `session` run them.
//!
//! ```text
//! store --changes--> directory --marks--> dirty keys of a node --wake--> session --differences--------> agent
//! store <--batches-- status queue <------------------------------------- session <--reports, heartbeats-- agent
//! ```
//!
//! Before a task is stopped, it loses its new connections: its node receives the stop when every node that routed to
//! it has applied the withdrawal (`nodes::{routing, drain}`).
//!
//! A change only names a key; its value is read from the latest directory. Heartbeats and vitals stay in memory and never
//! enter Raft.

mod directory;
#[cfg(test)]
pub(crate) mod fake;
pub mod grpc;
mod leader_state;
pub mod leadership;
mod nodes;
mod router;
mod session;
pub mod status;
pub mod store_adapter;
pub mod store_api;
pub mod streams;
#[cfg(test)]
mod tests;
mod usage;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::autoscale::Reports;
use skep_identity::Identity;
use skep_proto::chain;
use skep_proto::convert::into_messages;
use skep_proto::model::session::{ManagerMessage, OpenStream, TaskVitals};
use skep_proto::model::traffic::RouteTraffic;
use skep_proto::model::{NodeId, ServiceId, TaskId, Timestamp};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use leader_state::NoSession;
pub use leadership::Leadership;
pub(crate) use session::derive::is_in_mesh;
pub use session::transport::{Inbound, Outbound, Transport, TransportError};
pub use store_adapter::StoreAdapter;
pub use store_api::{ClusterStore, ClusterView};
pub use streams::{Relay, StreamError, Streams};

use leader_state::LeaderState;
use session::{AgentSession, log_end};

use crate::reconcile;

/// Periods and time limits of the dispatcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Time between two heartbeats of a node, unless the cluster's record sets another one.
    pub heartbeat: Duration,
    /// Heartbeats that a node may miss before it counts as down.
    pub missed: u32,
    /// Added to the first deadline of every node when this manager becomes leader.
    pub grace: Duration,
    /// How long an agent may take to send its first message.
    pub hello: Duration,
    /// How long an agent may take to receive a message.
    pub send: Duration,
    /// Time between two messages to a node, in which changes are collected.
    pub debounce: Duration,
    /// How long a task that is to stop waits at most until no node routes to it.
    pub drain: Duration,
    /// Pause after a failed proposal.
    pub retry: Duration,
    /// How long a change of WireGuard key waits for a node that is down.
    pub down_counts: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_secs(2),
            missed: 3,
            grace: Duration::from_secs(5),
            hello: Duration::from_secs(5),
            send: Duration::from_secs(10),
            debounce: Duration::from_millis(5),
            drain: Duration::from_secs(3),
            retry: Duration::from_millis(500),
            down_counts: nodes::keys::DOWN_COUNTS,
        }
    }
}

impl Timing {
    /// How long a node may send nothing before it counts as down.
    fn patience(&self, heartbeat: Duration) -> Duration {
        heartbeat * self.missed
    }
}

/// The dispatcher of one manager.
pub struct Dispatcher {
    store: Arc<dyn ClusterStore>,
    leadership: watch::Receiver<Leadership>,
    timing: Timing,
    leader_state: watch::Sender<Option<Arc<LeaderState>>>,
    next_session: AtomicU64,
    clock: SteadyClock,
    sessions: TaskTracker,
    reports: Arc<Reports>,
}

/// The time of day, computed from the time at start: it needs no system call and never goes back.
#[derive(Clone)]
struct SteadyClock {
    /// The system's clock, for comparing it with those of nodes.
    wall: reconcile::Clock,
    began: Timestamp,
    at: Instant,
}

impl SteadyClock {
    fn now(&self) -> Timestamp {
        self.began.after(self.at.elapsed())
    }
}

impl Dispatcher {
    /// Serves sessions while `leadership` says that this manager leads. Session numbers start at the milliseconds of
    /// the clock `wall`, so that they differ from those before a restart.
    pub fn new(
        store: Arc<dyn ClusterStore>,
        leadership: watch::Receiver<Leadership>,
        timing: Timing,
        wall: reconcile::Clock,
    ) -> Self {
        let now = wall();
        let next_session = AtomicU64::new(now.0);
        let clock = SteadyClock { wall, began: now, at: Instant::now() };
        let (leader_state, sessions) = (watch::Sender::new(None), TaskTracker::new());
        Self { store, leadership, timing, leader_state, next_session, clock, sessions, reports: Arc::default() }
    }

    /// Follows the leadership until `stop`. Sessions end with it, after they have sent their agent the new leader's
    /// address.
    pub async fn run(&self, stop: CancellationToken) {
        self.follow_leadership(stop).await;
        self.sessions.close();
        if tokio::time::timeout(self.timing.send, self.sessions.wait()).await.is_err() {
            tracing::debug!(open = self.sessions.len(), "sessions did not end in time");
        }
    }

    async fn follow_leadership(&self, stop: CancellationToken) {
        let mut leadership = self.leadership.clone();
        loop {
            let now = *leadership.borrow_and_update();
            let changed = async {
                // A change of the leader that this manager follows makes no difference here; a new term of its own
                // does.
                let same = |next: &Leadership| match now {
                    Leadership::Leading { .. } => *next == now,
                    Leadership::Following { .. } => matches!(next, Leadership::Following { .. }),
                };
                leadership.wait_for(|next| !same(next)).await.is_ok()
            };
            let continues = match now {
                Leadership::Leading { term } => {
                    let over = CancellationToken::new();
                    let (store, (view, changes)) = (Arc::clone(&self.store), self.store.watch());
                    let state = LeaderState::new(store, view, self.timing, self.clock.clone(), over.clone());
                    *self.reports.measurements() = Default::default();
                    let state = Arc::new(state.reporting_to(Arc::clone(&self.reports)));
                    self.leader_state.send_replace(Some(Arc::clone(&state)));
                    tracing::info!(term, "dispatching");
                    let continues = tokio::select! {
                        () = stop.cancelled() => false,
                        continues = changed => continues,
                        () = state.run(changes) => true,
                    };
                    self.leader_state.send_replace(None);
                    over.cancel();
                    continues
                }
                Leadership::Following { .. } => tokio::select! {
                    () = stop.cancelled() => false,
                    continues = changed => continues,
                },
            };
            if !continues {
                return;
            }
        }
    }

    /// Like [`Self::serve`], in a task that the dispatcher owns.
    pub fn spawn(self: &Arc<Self>, peer: Identity, address: IpAddr, transport: Transport) {
        let dispatcher = Arc::clone(self);
        self.sessions.spawn(async move { dispatcher.serve(peer, address, transport).await });
    }

    /// Serves one session of the node `peer`, which connected from `address`, to its end.
    pub async fn serve(&self, peer: Identity, address: IpAddr, mut transport: Transport) {
        let Some(state) = self.leader_state() else {
            let redirect = ManagerMessage::Redirect { to: self.leader_address() };
            if let Ok(Err(error)) =
                tokio::time::timeout(self.timing.send, transport.outbound.send(into_messages(&redirect))).await
            {
                tracing::debug!(node.id = %peer.node, error = %chain(&error), "cannot redirect an agent");
            }
            return;
        };
        let id = self.next_session.fetch_add(1, Ordering::Relaxed);
        let leadership = self.leadership.clone();
        let session = AgentSession { leader: state, id, peer, address, leadership };
        log_end(peer.node, id, &session.run(transport).await);
    }

    /// Vitals of a task whose node has a session here.
    pub fn vitals(&self, task: TaskId) -> Option<TaskVitals> {
        let node = self.store.view().task(task)?.node?;
        self.leader_state()?.vitals(node, task)
    }

    /// What nodes measure while this manager leads.
    pub fn reports(&self) -> Arc<Reports> {
        Arc::clone(&self.reports)
    }

    pub fn traffic(&self) -> std::collections::BTreeMap<(ServiceId, String), RouteTraffic> {
        self.reports.measurements().traffic((self.clock.wall)())
    }

    /// Waits until all connected gateways have applied the state of that index, but not for one that is silent.
    pub async fn delivered(&self, index: u64) {
        let has_all = || self.leader_state().is_none_or(|state| state.gateways_have(index));
        let until = Instant::now() + self.timing.drain;
        while !has_all() && Instant::now() < until {
            tokio::time::sleep(10 * self.timing.debounce).await;
        }
    }

    /// Nodes that have a session here.
    pub fn connected(&self) -> Vec<NodeId> {
        self.leader_state().map(|state| state.connected()).unwrap_or_default()
    }

    /// Asks a node that has a session here to open a stream to a manager.
    ///
    /// # Errors
    /// [`NoSession`] when the node is not connected, or too many requests wait for it.
    pub fn request_stream(&self, node: NodeId, open: OpenStream) -> Result<(), NoSession> {
        self.leader_state().ok_or(NoSession::NotConnected(node))?.request_stream(node, open)
    }

    /// Whether this manager leads and holds the sessions.
    pub fn is_leading(&self) -> bool {
        self.leader_state.borrow().is_some()
    }

    fn leader_state(&self) -> Option<Arc<LeaderState>> {
        self.leader_state.borrow().clone()
    }

    fn leader_address(&self) -> Option<std::net::SocketAddr> {
        self.leadership.borrow().leader_address()
    }
}
