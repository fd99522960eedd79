//! The session with a manager: it receives assignments and sends statuses.
//!
//! There is one session at a time, with any manager that answers. When it ends the next manager is tried after a random
//! pause that grows with each failure, so that the nodes of a lost manager do not all reconnect at the same time. If
//! one does not answer at once, the next is dialled in parallel; only hellos are sent in turn.
//! Nothing on the node waits for a session: tasks and networks continue with the stored assignments.

mod dialling;
#[cfg(test)]
mod fake;
pub mod grpc;
pub mod rotation;
pub mod streams;
pub mod transport;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use rand::rngs::StdRng;
use skep_proto::model::Clock;
use skep_proto::model::session::{
    AgentMessage, Assignments, Hello, ManagerMessage, ManagerPeer, OpenStream, StatusReport, Welcome,
};
use skep_proto::model::{NodeDescription, NodeRole};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use self::dialling::Dialling;
use self::rotation::Rotation;
use self::streams::StreamService;
use self::transport::{Connection, Link, Transport, TransportError};
use crate::reports::Reports;
use crate::state::assignment_set::RefusedSet;
use crate::state::desired::{ApplyError, Desired};

/// Limit for the connection, and for the answer to the hello.
const OPENING: Duration = Duration::from_secs(5);
/// How long a manager is dialled alone.
const STAGGER: Duration = Duration::from_millis(300);
/// A connection that accepts no message for this time counts as lost.
const SENDING: Duration = Duration::from_secs(5);
/// Messages that are handled together at most.
const BATCH: usize = 256;
/// After a session of this length the next failure has the shortest pause again.
const STABLE: Duration = Duration::from_secs(10);
/// Limit of simultaneous streams to managers. Further requests are refused.
const MAX_STREAMS: usize = 512;
/// Bounds of the heartbeat period that a manager can set.
const MIN_HEARTBEAT: Duration = Duration::from_millis(100);
const MAX_HEARTBEAT: Duration = Duration::from_secs(60);

/// A manager that has accepted a session.
struct FoundManager {
    manager: SocketAddr,
    link: Link,
    welcome: Welcome,
}

/// The state of the session, for other parts of the daemon.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SessionStatus {
    /// The manager, while there is a session.
    pub manager: Option<SocketAddr>,
    pub welcome: Option<Welcome>,
    pub managers: Vec<ManagerPeer>,
    /// The manager has received that the node leaves.
    pub left: bool,
    /// The node must request a new certificate with this role. The count grows with each such message.
    pub renew: (u64, Option<NodeRole>),
    /// The next public key of this node, once all other nodes have it.
    pub key_known: Option<[u8; 32]>,
    /// The managers have refused this host as a copy of another node, and have not accepted it since.
    pub is_refused: bool,
    /// A manager has refused this node as one that was removed from the cluster.
    pub is_removed: bool,
    /// Why there is no session, for people; empty while there is one.
    pub error: String,
}

pub struct Deps {
    pub transport: Arc<dyn Transport>,
    /// Serves the streams that managers request.
    pub streams: Arc<dyn StreamService>,
    pub desired: Arc<Desired>,
    pub reports: Arc<Reports>,
    /// The node's description. Changes are sent to the managers.
    pub description: watch::Receiver<NodeDescription>,
    pub status: watch::Sender<SessionStatus>,
    /// Becomes true when the operator removes the node from the cluster, or shuts it down.
    pub leaving: watch::Receiver<bool>,
    pub clock: Clock,
    /// See [`Hello::instance`].
    pub instance: u64,
}

/// Keeps a session with the managers.
pub struct Session {
    deps: Deps,
    rotation: Rotation,
    streams: JoinSet<()>,
    /// Why the leader has dismissed the node. The other managers only redirect it or are down, which must not hide that.
    dismissal: Option<String>,
}

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("the manager did not answer within {} s", OPENING.as_secs())]
    Silent,
    #[error("the manager closed the session")]
    Closed,
    #[error("the manager sent another message before its welcome")]
    NoWelcome,
    #[error("the connection accepts no more messages")]
    Stuck,
    #[error("the manager's assignments were not applied")]
    Assignments(#[from] ApplyError),
    #[error("the manager redirects its nodes")]
    Redirect(Option<SocketAddr>),
    #[error("the manager refuses this node: {0}")]
    Refused(String),
    #[error("{0}")]
    Dismissed(String),
}

impl Session {
    /// `managers` and `seeds` are tried in this order. `rng` draws the pauses.
    pub fn new(deps: Deps, managers: Vec<ManagerPeer>, seeds: Vec<SocketAddr>, rng: StdRng) -> Self {
        deps.status.send_modify(|status| status.managers.clone_from(&managers));
        Self {
            deps,
            rotation: Rotation::new(managers.iter().map(|m| m.address).collect(), seeds, rng),
            streams: JoinSet::new(),
            dismissal: None,
        }
    }

    /// Keeps a session until `cancel`.
    pub async fn run(mut self, cancel: CancellationToken) {
        loop {
            if cancel.run_until_cancelled(self.try_next()).await.is_none() {
                break;
            }
            if self.deps.status.borrow().left {
                // Another session would report that the node is back.
                cancel.cancelled().await;
                break;
            }
        }
        self.deps.status.send_modify(|status| status.manager = None);
        self.streams.shutdown().await;
    }

    /// Finds a manager, and serves its session until it ends.
    async fn try_next(&mut self) {
        let FoundManager { manager, link, welcome } = self.find().await;
        info!(%manager, session = welcome.session, "session opened");
        self.dismissal = None;
        let began = Instant::now();
        let Err(ended) = self.serve(manager, link, welcome).await;
        if began.elapsed() >= STABLE {
            self.rotation.succeeded();
        }
        self.after(manager, &ended);
    }

    async fn find(&mut self) -> FoundManager {
        let mut dialling = Dialling::default();
        // Nodes that were not known as managers. Their failure says nothing about those.
        let mut candidates = BTreeSet::new();
        let mut due = Instant::now() + self.rotation.pause();
        loop {
            let (manager, connected) = tokio::select! {
                biased;
                Some(dialled) = dialling.next() => dialled,
                () = tokio::time::sleep_until(due) => {
                    let view = self.deps.desired.view();
                    let nodes = view.peers.values().filter_map(|peer| peer.data_path.first().copied());
                    let candidate = self.rotation.take_candidate(nodes);
                    candidates.extend(candidate);
                    for manager in candidate.into_iter().chain(self.rotation.take_next()) {
                        dialling.begin(&self.deps.transport, manager);
                    }
                    due = Instant::now() + self.rotation.pause().max(STAGGER);
                    continue;
                }
            };
            let opening =
                async { tokio::time::timeout(OPENING, self.open(connected?)).await.unwrap_or(Err(Ended::Silent)) };
            match opening.await {
                Ok((link, welcome)) => return FoundManager { manager, link, welcome },
                Err(Ended::Transport(_) | Ended::Silent) if candidates.remove(&manager) => {}
                Err(ended) => {
                    self.after(manager, &ended);
                    due = due.min(Instant::now() + self.rotation.pause());
                }
            }
        }
    }

    fn after(&mut self, manager: SocketAddr, ended: &Ended) {
        let error = skep_proto::chain(ended);
        match ended {
            Ended::Redirect(to) => {
                info!(%manager, to = ?to, "the manager redirects this node");
                self.rotation.redirected(*to);
            }
            ended => {
                warn!(%manager, %error, "session ended");
                if let Ended::Assignments(ApplyError::Refused(RefusedSet::UnknownSpec { .. } | RefusedSet::Part)) =
                    ended
                {
                    self.deps.desired.require_complete();
                }
                self.rotation.failed();
            }
        }
        if let Ended::Dismissed(_) | Ended::Transport(TransportError::Removed) = ended {
            self.dismissal = Some(error.clone());
        }
        self.deps.status.send_modify(|status| {
            status.manager = None;
            status.error = self.dismissal.clone().unwrap_or(error);
            status.is_refused |= matches!(ended, Ended::Refused(_));
            status.is_removed |= matches!(ended, Ended::Transport(TransportError::Removed));
        });
    }

    async fn open(&mut self, connection: Connection) -> Result<(Link, Welcome), Ended> {
        let description = self.deps.description.borrow_and_update().clone();
        let last_index = self.deps.desired.resume_index();
        let positions = self.deps.desired.positions();
        let hello = Hello { description, last_index, instance: self.deps.instance, positions };
        let mut link = connection(hello).await?;
        match link.from_manager.next().await {
            Some(Ok(ManagerMessage::Welcome(welcome))) => Ok((link, welcome)),
            Some(Ok(ManagerMessage::Redirect { to })) => Err(Ended::Redirect(to)),
            Some(Ok(ManagerMessage::Refused { reason })) => Err(Ended::Refused(reason)),
            Some(Ok(ManagerMessage::Dismissed { reason })) => Err(Ended::Dismissed(reason)),
            Some(Ok(_)) => Err(Ended::NoWelcome),
            Some(Err(error)) => Err(error.into()),
            None => Err(Ended::Closed),
        }
    }

    async fn serve(&mut self, manager: SocketAddr, link: Link, welcome: Welcome) -> Result<!, Ended> {
        let (period, periods) = watch::channel(welcome.heartbeat);
        self.deps.desired.session_began(welcome.infra);
        self.deps.status.send_modify(|status| {
            status.manager = Some(manager);
            status.welcome = Some(welcome);
            status.error.clear();
            status.is_refused = false;
            status.is_removed = false;
        });
        // Beside the rest, which waits for the disk.
        let heartbeats = send_heartbeats(link.to_manager.clone(), periods, Arc::clone(&self.deps.clock));
        tokio::select! {
            // First, so that a redirect is read before its connection counts as closed.
            biased;
            ended = self.exchange(link, &period) => ended,
            ended = heartbeats => ended,
        }
    }

    async fn exchange(&mut self, link: Link, heartbeat: &watch::Sender<Duration>) -> Result<!, Ended> {
        let Link { to_manager, from_manager } = link;
        let mut from_manager = from_manager.ready_chunks(BATCH);
        let mut in_network = self.deps.desired.in_network();
        let mut in_gateway = self.deps.desired.in_gateway();
        let mut usage = self.deps.desired.usage();
        let mut sets = PendingSets::default();
        loop {
            let (revision, busy) = in_gateway.borrow_and_update().clone();
            let revision = revision.min(*in_network.borrow_and_update());
            if let Some(applied) = sets.applied(revision, busy) {
                send(&to_manager, applied).await?;
            }
            tokio::select! {
                messages = from_manager.next() => {
                    self.handle_all(messages.ok_or(Ended::Closed)?, &mut sets, heartbeat).await?;
                }
                Ok(()) = in_network.changed() => {}
                Ok(()) = in_gateway.changed() => {}
                Ok(usage) = usage.recv() => send(&to_manager, AgentMessage::Usage(usage)).await?,
                reports = self.deps.reports.next() => send(&to_manager, statuses(reports)).await?,
                Ok(()) = self.deps.description.changed() => {
                    let description = self.deps.description.borrow_and_update().clone();
                    send(&to_manager, AgentMessage::Describe(description)).await?;
                }
                true = is_set(self.deps.leaving.clone()), if !self.deps.status.borrow().left => {
                    send(&to_manager, AgentMessage::Leaving).await?;
                    self.deps.status.send_modify(|status| status.left = true);
                }
                Some(_) = self.streams.join_next() => {}
            }
        }
    }

    /// Assignments that have arrived one after the other share a commit, so that a node with a slow disk does not fall
    /// further and further behind.
    async fn handle_all(
        &mut self,
        messages: Vec<Result<ManagerMessage, TransportError>>,
        pending: &mut PendingSets,
        heartbeat: &watch::Sender<Duration>,
    ) -> Result<(), Ended> {
        let mut sets = Vec::new();
        for message in messages {
            match message {
                Ok(ManagerMessage::Assignments(set)) => sets.push(set),
                other => {
                    self.assign(std::mem::take(&mut sets), pending).await?;
                    self.handle(other?, pending, heartbeat).await?;
                }
            }
        }
        Ok(self.assign(sets, pending).await?)
    }

    async fn handle(
        &mut self,
        message: ManagerMessage,
        pending: &mut PendingSets,
        heartbeat: &watch::Sender<Duration>,
    ) -> Result<(), Ended> {
        match message {
            // The settings of the cluster have changed.
            ManagerMessage::Welcome(welcome) => {
                heartbeat.send_replace(welcome.heartbeat);
                self.deps.status.send_modify(|status| status.welcome = Some(welcome));
            }
            ManagerMessage::Assignments(set) => self.assign(vec![set], pending).await?,
            ManagerMessage::Managers(managers) => self.managers(managers),
            ManagerMessage::OpenStream(open) => self.open_stream(open),
            ManagerMessage::RenewCertificate { role } => {
                self.deps.status.send_modify(|status| status.renew = (status.renew.0 + 1, Some(role)));
            }
            ManagerMessage::Redirect { to } => return Err(Ended::Redirect(to)),
            ManagerMessage::Refused { reason } => return Err(Ended::Refused(reason)),
            ManagerMessage::Dismissed { reason } => return Err(Ended::Dismissed(reason)),
            ManagerMessage::KeyKnown { key } => {
                self.deps.status.send_modify(|status| status.key_known = Some(key));
            }
        }
        Ok(())
    }

    /// Applies assignments, unless the node is leaving the cluster.
    async fn assign(&self, sets: Vec<Assignments>, pending: &mut PendingSets) -> Result<(), ApplyError> {
        pending.count += sets.len() as u64;
        let Some(last) = sets.last() else { return Ok(()) };
        if *self.deps.leaving.borrow() {
            return Ok(());
        }
        debug!(index = last.index, messages = sets.len(), "assignments");
        let revision = self.deps.desired.apply_all(sets).await?;
        pending.waiting.push_back(PendingRevision { revision, last_message: pending.count });
        Ok(())
    }

    fn managers(&mut self, managers: Vec<ManagerPeer>) {
        if managers.is_empty() {
            // With an empty list the node could never connect again.
            warn!("an empty list of managers is ignored");
            return;
        }
        self.rotation.replace(managers.iter().map(|manager| manager.address).collect());
        self.deps.desired.store_managers(&managers);
        self.deps.status.send_modify(|status| status.managers = managers);
    }

    fn open_stream(&mut self, open: OpenStream) {
        if self.streams.len() >= MAX_STREAMS {
            warn!(manager = %open.manager, limit = MAX_STREAMS, "a stream is refused: too many are open");
            return;
        }
        let transport = Arc::clone(&self.deps.transport);
        let service = Arc::clone(&self.deps.streams);
        self.streams.spawn(streams::serve(transport, service, open));
    }
}

/// Sends one at once, and then after each period.
async fn send_heartbeats(
    to_manager: mpsc::Sender<AgentMessage>,
    mut periods: watch::Receiver<Duration>,
    clock: Clock,
) -> Result<!, Ended> {
    loop {
        let period = (*periods.borrow_and_update()).clamp(MIN_HEARTBEAT, MAX_HEARTBEAT);
        send(&to_manager, AgentMessage::Heartbeat { at: clock() }).await?;
        tokio::select! {
            () = tokio::time::sleep(period) => {}
            Ok(()) = periods.changed() => {}
        }
    }
}

/// The assignment messages of one session that are not applied to the node's network yet.
#[derive(Debug, Default)]
struct PendingSets {
    count: u64,
    waiting: VecDeque<PendingRevision>,
    /// What was reported last.
    reported: (u64, Vec<skep_proto::model::TaskId>),
}

#[derive(Debug)]
struct PendingRevision {
    revision: u64,
    /// The number of its last message.
    last_message: u64,
}

impl PendingSets {
    /// The report that is due when network and gateway have reached a revision.
    fn applied(&mut self, revision: u64, busy: Vec<skep_proto::model::TaskId>) -> Option<AgentMessage> {
        let now = (self.reached(revision).unwrap_or(self.reported.0), busy);
        let is_new = std::mem::replace(&mut self.reported, now.clone()) != now;
        is_new.then_some(AgentMessage::Applied { sets: now.0, busy: now.1 })
    }

    /// The network has reached a revision. Returns the number of the latest message in it, unless it was returned
    /// before.
    fn reached(&mut self, revision: u64) -> Option<u64> {
        let reached = self.waiting.iter().take_while(|pending| pending.revision <= revision).count();
        self.waiting.drain(..reached).next_back().map(|pending| pending.last_message)
    }
}

/// Resolves with `true` once the flag is set, and with `false` when its sender is dropped.
async fn is_set(mut flag: watch::Receiver<bool>) -> bool {
    flag.wait_for(|set| *set).await.is_ok()
}

fn statuses(reports: Vec<StatusReport>) -> AgentMessage {
    AgentMessage::Statuses(reports)
}

async fn send(to_manager: &mpsc::Sender<AgentMessage>, message: AgentMessage) -> Result<(), Ended> {
    match tokio::time::timeout(SENDING, to_manager.send(message)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(Ended::Closed),
        Err(_) => Err(Ended::Stuck),
    }
}

#[cfg(test)]
pub(crate) mod tests;
