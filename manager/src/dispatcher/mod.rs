//! Sends each node its assignments, and receives what the node reports.
//!
//! In a small cluster the leader serves all sessions, and other managers redirect agents to it. In a large one every
//! manager serves a part (`sharing`).
//!
//! Sessions exchange the messages of [`skep_proto::model::session`] over a [`Transport`]; [`grpc`] is one. Pure modules
//! decide what a node is sent (`directory`, `session::{assignments, derive, files}`, [`status`], `nodes`); `serving`,
//! `router` and `session` run them.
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

mod changes;
mod directory;
pub mod grpc;
pub mod leadership;
mod nodes;
mod recorder;
mod router;
mod serving;
mod session;
mod sharing;
pub mod status;
pub mod streams;
#[cfg(test)]
mod tests;
mod usage;
mod watchdog;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use skep_core::assignments::TaskFacts;
use skep_core::autoscale::Reports;
use skep_identity::Identity;
use skep_proto::chain;
use skep_proto::model::session::{ManagerMessage, OpenStream, TaskVitals};
use skep_proto::model::traffic::RouteTraffic;
use skep_proto::model::view::FULL_MESH;
use skep_proto::model::{NodeId, ServiceId, TaskId};
use skep_wire::convert::into_messages;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use leadership::Leadership;
pub use serving::NoSession;
pub use session::transport::{Inbound, Outbound, Transport, TransportError};
pub use sharing::facts::Report;
pub use sharing::links::{Links, Managers};
pub use streams::{Relay, StreamError, Streams};

use recorder::Recorder;
use serving::Serving;
use session::{AgentSession, log_end};

use crate::clock::Clocks;
use crate::store::{Propose, Store};

/// Periods and time limits of the dispatcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Time between two heartbeats of a node, unless the cluster's record sets another one.
    pub heartbeat: Duration,
    /// Heartbeats that a node may miss before it counts as down.
    pub missed: u32,
    /// Added to the deadline of nodes that must connect again. Also how long a follower serves sessions without a leader.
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
    /// How long a lost session counts towards a link that flaps.
    pub flapping: Duration,
    /// Up to so many nodes the leader serves all sessions.
    pub unshared_nodes: usize,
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
            flapping: Duration::from_secs(150),
            unshared_nodes: FULL_MESH,
        }
    }
}

impl Timing {
    /// How long a node may send nothing before it counts as down.
    fn node_timeout(&self, heartbeat: Duration) -> Duration {
        heartbeat * self.missed
    }
}

/// The dispatcher of one manager.
pub struct Dispatcher {
    store: Arc<Store>,
    recorder: Recorder,
    leadership: watch::Receiver<Leadership>,
    timing: Timing,
    managers: Arc<dyn Managers>,
    serving: watch::Sender<Option<Arc<Serving>>>,
    /// When the leader last asked for a report, or this manager led.
    last_led: watch::Sender<Instant>,
    next_session: AtomicU64,
    clocks: Clocks,
    sessions: TaskTracker,
    reports: Arc<Reports>,
}

/// Which manager has a session.
#[derive(Debug, Clone, Copy)]
enum Whose {
    Own,
    Other(SocketAddr),
}

impl Dispatcher {
    /// Session numbers start at the milliseconds of the time of day, so that they differ from those before a restart.
    pub fn new(
        store: Arc<Store>,
        proposer: Arc<dyn Propose>,
        leadership: watch::Receiver<Leadership>,
        managers: Arc<dyn Managers>,
        timing: Timing,
        clocks: Clocks,
    ) -> Self {
        let next_session = AtomicU64::new((clocks.wall)().0);
        Self {
            recorder: Recorder::new(Arc::clone(&store), proposer),
            store,
            leadership,
            timing,
            managers,
            serving: watch::Sender::new(None),
            last_led: watch::Sender::new(Instant::now()),
            next_session,
            clocks,
            sessions: TaskTracker::new(),
            reports: Arc::default(),
        }
    }

    /// Serves sessions while this manager leads, or the leader asks it for reports, until `stop`. When sessions end,
    /// their agents are sent the leader's address.
    pub async fn run(&self, stop: CancellationToken) {
        while stop.run_until_cancelled(self.wait_until_needed()).await == Some(true) {
            let (view, changes) = self.store.view_and_watch();
            let serving = Arc::new(Serving::new(self, view));
            self.serving.send_replace(Some(Arc::clone(&serving)));
            tracing::info!("serving sessions");
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.while_needed(&serving) => {}
                () = serving.run(changes) => {}
            }
            self.serving.send_replace(None);
            serving.over.cancel();
        }
        self.sessions.close();
        if timeout(self.timing.send, self.sessions.wait()).await.is_err() {
            tracing::debug!(open = self.sessions.len(), "sessions did not end in time");
        }
    }

    /// Returns false if Raft has ended.
    async fn wait_until_needed(&self) -> bool {
        let mut leadership = self.leadership.clone();
        let mut led = self.last_led.subscribe();
        tokio::select! {
            biased;
            leads = leadership.wait_for(|now| now.is_leading()) => leads.is_ok() && self.leadership.has_changed().is_ok(),
            _ = led.changed() => true,
        }
    }

    async fn while_needed(&self, serving: &Serving) {
        let mut leadership = self.leadership.clone();
        while leadership.has_changed().is_ok() {
            let now = *leadership.borrow_and_update();
            if now.is_leading() {
                tokio::select! {
                    () = serving.lead() => {}
                    _ = leadership.wait_for(|next| *next != now) => {}
                }
                if !serving.is_shared() {
                    return;
                }
                self.last_led.send_replace(Instant::now());
                continue;
            }
            // Without a leader that gets their heartbeats, the nodes would be marked as down.
            let until = *self.last_led.borrow() + self.timing.grace;
            if until <= Instant::now() {
                return;
            }
            tokio::select! {
                () = sleep_until(until) => {}
                _ = leadership.changed() => {}
            }
        }
    }

    /// What has changed about this manager's sessions since its report `last` to `caller`. A call of the leader starts
    /// this manager's part of the sessions. `None` while it has none.
    pub async fn report(&self, caller: NodeId, last: u64, leads: bool) -> Option<Report> {
        if leads {
            self.last_led.send_replace(Instant::now());
        }
        self.serving()?.report(caller, last, leads).await
    }

    /// Like [`Self::serve`], in a task that the dispatcher owns.
    pub fn spawn(self: &Arc<Self>, peer: Identity, address: IpAddr, transport: Transport) {
        let dispatcher = Arc::clone(self);
        self.sessions.spawn(async move { dispatcher.serve(peer, address, transport).await });
    }

    /// Serves one session of the node `peer`, which connected from `address`, to its end. The address of a node that
    /// took a detour is unspecified.
    pub async fn serve(&self, peer: Identity, address: IpAddr, mut transport: Transport) {
        let Some(serving) = self.serving() else {
            let redirect = ManagerMessage::Redirect { to: self.leader_address() };
            if let Ok(Err(error)) = timeout(self.timing.send, transport.outbound.send(into_messages(&redirect))).await {
                tracing::debug!(node.id = %peer.node, error = %chain(&error), "cannot redirect an agent");
            }
            return;
        };
        let id = self.next_session.fetch_add(1, Ordering::Relaxed);
        let leadership = self.leadership.clone();
        let session = AgentSession { serving, id, peer, address, leadership };
        log_end(peer.node, id, &session.run(transport).await);
    }

    /// Vitals of a task whose node has a session here.
    pub fn vitals(&self, task: TaskId) -> Option<TaskVitals> {
        self.vitals_on(TaskFacts::find(&self.store.view(), task)?.node?, task)
    }

    fn vitals_on(&self, node: NodeId, task: TaskId) -> Option<TaskVitals> {
        self.serving()?.vitals(node, task)
    }

    /// What nodes measure while this manager leads.
    pub fn reports(&self) -> Arc<Reports> {
        Arc::clone(&self.reports)
    }

    pub fn traffic(&self) -> std::collections::BTreeMap<(ServiceId, String), RouteTraffic> {
        self.reports.measurements().traffic((self.clocks.cluster)())
    }

    /// Waits until all connected gateways have applied the state of that index, but not for one that is silent.
    pub async fn delivered(&self, index: u64) {
        let others = self.serving().map(|serving| serving.router.lock().others.addresses()).unwrap_or_default();
        let elsewhere = join_all(others.into_iter().map(|manager| self.managers.delivered(manager, index)));
        let _ = tokio::join!(self.delivered_here(index), timeout(self.timing.drain, elsewhere));
    }

    /// The same for the gateways that have no session with another manager.
    pub async fn delivered_here(&self, index: u64) {
        let has_all = || self.serving().is_none_or(|serving| serving.gateways_have(index));
        let until = Instant::now() + self.timing.drain;
        while !has_all() && Instant::now() < until {
            tokio::time::sleep(10 * self.timing.debounce).await;
        }
    }

    /// Nodes that have a session here.
    pub fn connected(&self) -> Vec<NodeId> {
        self.serving().map(|serving| serving.connected()).unwrap_or_default()
    }

    /// Asks a node that has a session here to open a stream to a manager.
    ///
    /// # Errors
    /// [`NoSession`] when the node is not connected, or too many requests wait for it.
    pub fn request_stream(&self, node: NodeId, open: OpenStream) -> Result<(), NoSession> {
        self.serving().ok_or(NoSession::NotConnected(node))?.request_stream(node, open)
    }

    /// Whether this manager leads, and serves sessions.
    pub fn is_leading(&self) -> bool {
        self.serving().is_some_and(|serving| serving.leads())
    }

    /// The manager to ask about a node's session. `None` if there is no leader.
    fn manager_of(&self, node: NodeId) -> Option<Whose> {
        let Some(serving) = self.serving() else { return self.leader_address().map(Whose::Other) };
        let other = if serving.has_session(node) { None } else { serving.router.lock().others.manager_of(node) };
        Some(other.map_or(Whose::Own, Whose::Other))
    }

    fn serving(&self) -> Option<Arc<Serving>> {
        self.serving.borrow().clone()
    }

    fn leader_address(&self) -> Option<SocketAddr> {
        self.leadership.borrow().leader_address()
    }
}
