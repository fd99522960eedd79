//! One agent's session: it reads, writes and records the node side by side, until one of the three ends it.

pub(super) mod assignments;
pub(super) mod dirty;
mod endpoints;
mod files;
mod gateway;
mod namespaces;
mod pod_data;
pub(super) mod subscriptions;
pub(super) mod transport;
pub(super) mod turns;
mod writer;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use assignments::AssignmentSet;
use dirty::{Delay, DirtyCell};
use skep_core::assignments::TaskFacts;
use skep_identity::Identity;
use skep_proto::chain;
use skep_proto::model::node::{LEFT, NodeProblem};
use skep_proto::model::session::{AgentMessage, Hello, ManagerMessage, OpenStream, StatusReport, Welcome};
use skep_proto::model::version::OLDEST_VERSION;
use skep_proto::model::{Node, NodeDescription, NodeId, NodeState, TaskId, TaskState, Timestamp};
use skep_wire::convert::into_messages;
use skep_wire::session as wire;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use transport::{Inbound, Outbound, Transport, TransportError};
use writer::Writer;

use super::nodes::observed;
use super::nodes::troubles::Refusal;
use super::recorder::NodeChange;
use super::serving::{Origin, Registered, Serving, sleep_until_or_never};
use super::{Leadership, status};
pub(super) use skep_core::assignments::derive;

/// Data path port until the cluster's record is known (VXLAN, RFC 7348).
const DATA_PATH_PORT: u16 = 4789;
/// How long a manager waits for the entries that a node has had from another one.
const CATCH_UP: Duration = Duration::from_secs(1);

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("the agent closed the session")]
    Closed,
    #[error("the agent sent no hello")]
    NoHello,
    #[error(transparent)]
    Refused(Refusal),
    #[error("the agent has applied a newer state than this manager has")]
    Behind,
    #[error(
        "the host at {0} is this node, and this one has a copy of its disk: run `docker swarm leave --force` here, then \
         join as a new node"
    )]
    Copy(IpAddr),
    #[error("the agent does not receive messages")]
    Stuck,
    #[error("the node was redirected to {0}")]
    Redirected(SocketAddr),
    #[error("the node left")]
    Left,
    #[error("the node began a newer session or was lost, or this manager no longer serves sessions")]
    Replaced,
}

/// What this manager adds to the node's description.
#[derive(Default)]
struct Observed {
    problems: Vec<NodeProblem>,
    unready: BTreeSet<TaskId>,
}

pub(super) struct AgentSession {
    pub(super) serving: Arc<Serving>,
    pub(super) id: u64,
    pub(super) peer: Identity,
    pub(super) address: IpAddr,
    pub(super) leadership: watch::Receiver<Leadership>,
}

impl AgentSession {
    /// Serves the session to its end.
    pub(super) async fn run(mut self, transport: Transport) -> Ended {
        let Transport { mut inbound, mut outbound } = transport;
        let hello = match timeout(self.serving.timing.hello, inbound.recv()).await {
            Ok(Ok(Some(AgentMessage::Hello(hello)))) => hello,
            Ok(Err(error)) => return error.into(),
            _ => return Ended::NoHello,
        };
        let detour = self.address.is_unspecified().then(Instant::now);
        let node = self.wait_for_node().await;
        if detour.is_some() {
            let known = node.as_ref().and_then(|node| node.address).or(hello.description.data_path.first().copied());
            self.address = known.unwrap_or(self.address);
        }
        if hello.description.cluster_version < OLDEST_VERSION {
            return self.dismiss(Refusal::Outdated, &mut *outbound).await;
        }
        let Some(node) = node else { return self.refuse(&hello, &mut *outbound).await };
        if let Some(to) = self.serving.better_manager(node.id, hello.instance) {
            let _ = send(&self.serving, &mut *outbound, ManagerMessage::Redirect { to: Some(to) }).await;
            return Ended::Redirected(to);
        }
        let mut published = self.serving.published.subscribe();
        if timeout(CATCH_UP, published.wait_for(|index| *index >= hello.last_index)).await.is_err() {
            return self.refuse(&hello, &mut *outbound).await;
        }
        let origin =
            Origin { instance: hello.instance, address: self.address, data_path: hello.description.data_path.clone() };
        if let Some(holder) = self.holder(&node, &origin).await {
            let ended = Ended::Copy(holder);
            let _ = send(&self.serving, &mut *outbound, ManagerMessage::Refused { reason: ended.to_string() }).await;
            return ended;
        }
        let Registered { cell, end, mut streams } = self.serving.begin(self.peer.node, self.id, origin);
        let (described, descriptions) = watch::channel(hello.description);
        let (observe, observed) =
            watch::channel(Observed { unready: node.unready().iter().copied().collect(), ..Observed::default() });
        let recheck = Notify::new();
        let ended = {
            let read = self.read(&mut *inbound, described, observe, detour);
            let assignments = Box::new(AssignmentSet::new(node.id, &hello.positions));
            let write = self.write(&mut *outbound, &cell, &mut streams, node.index, assignments, &recheck);
            let describe = self.describe(descriptions, observed, &recheck);
            tokio::select! {
                // First, so that an ended session does not mark its node ready again.
                biased;
                () = end.cancelled() => Ended::Replaced,
                ended = read => ended,
                ended = write => ended,
                ended = describe => ended,
            }
        };
        self.serving.end(self.peer.node, self.id, &cell);
        match ended {
            Ended::Left => self.serving.mark_left(self.peer.node, LEFT).await,
            Ended::Replaced if self.serving.over.is_cancelled() => {
                let to = self.leadership.borrow().leader_address();
                let _ = send(&self.serving, &mut *outbound, ManagerMessage::Redirect { to }).await;
            }
            _ => {}
        }
        ended
    }

    /// Sends away a node that the directory does not know or is behind. Only the leader's store is sure to be current.
    async fn refuse(&self, hello: &Hello, outbound: &mut dyn Outbound) -> Ended {
        let view = self.serving.store.view();
        let why = match view.nodes().get(self.peer.node) {
            None => Some(Refusal::Unknown),
            Some(_) => (view.index() < hello.last_index).then_some(Refusal::Ahead),
        };
        if let Some(why) = why
            && self.serving.leads()
        {
            return self.dismiss(why, outbound).await;
        }
        let to = self.leadership.borrow().leader_address();
        let _ = send(&self.serving, outbound, ManagerMessage::Redirect { to }).await;
        Ended::Behind
    }

    async fn dismiss(&self, why: Refusal, outbound: &mut dyn Outbound) -> Ended {
        // Only the leader learns when the node is accepted later.
        if self.serving.leads() {
            self.serving.troubles.lock().refuse(self.peer.node, why, self.address, Instant::now());
        }
        let _ = send(&self.serving, outbound, ManagerMessage::Dismissed { reason: why.to_string() }).await;
        Ended::Refused(why)
    }

    /// The address of another host that is this node.
    async fn holder(&self, node: &Node, origin: &Origin) -> Option<IpAddr> {
        // After a change of leader, a known copy must not win by connecting first.
        let has_copy = node.description.problems().iter().any(|problem| problem.check == observed::IDENTITY);
        if has_copy && node.state == NodeState::Ready && node.address != Some(self.address) {
            sleep(self.serving.heartbeat().min(self.serving.timing.hello / 2)).await;
        }
        self.serving.holder(node.id, origin).await
    }

    /// The node's record, once the directory has it and everything that the store has now. The record of a node that
    /// has just joined may not have been applied here yet.
    async fn wait_for_node(&self) -> Option<Arc<Node>> {
        let mut published = self.serving.published.subscribe();
        let index = self.serving.store.view().index();
        let find = async {
            published.wait_for(|published| *published >= index).await.ok()?;
            loop {
                let node = self.serving.router.lock().directory().view.nodes().get(self.peer.node).cloned();
                if node.is_some() || published.changed().await.is_err() {
                    return node;
                }
            }
        };
        // The agent waits no longer than for its welcome.
        timeout(self.serving.timing.hello / 2, find).await.ok().flatten()
    }

    async fn read(
        &self,
        inbound: &mut dyn Inbound,
        described: watch::Sender<NodeDescription>,
        observe: watch::Sender<Observed>,
        detour: Option<Instant>,
    ) -> Ended {
        loop {
            let message = match inbound.recv().await {
                Ok(Some(message)) => message,
                Ok(None) => return Ended::Closed,
                Err(error) => return error.into(),
            };
            self.serving.received(self.peer.node);
            match message {
                AgentMessage::Heartbeat { at } => {
                    let found = self.problems(at, detour);
                    if !NodeProblem::are_same(&found, &observe.borrow().problems) {
                        observe.send_modify(|observed| observed.problems = found);
                    }
                }
                AgentMessage::Applied { sets, busy } => {
                    self.serving.router.lock().applied((self.peer.node, self.id), sets, busy);
                }
                AgentMessage::Usage(usage) => self.serving.receive_usage(self.peer.node, usage),
                AgentMessage::Statuses(reports) => self.receive_statuses(reports, &observe),
                AgentMessage::Describe(description) => {
                    described.send_replace(description);
                }
                AgentMessage::Leaving => return Ended::Left,
                AgentMessage::Hello(_) => return Ended::NoHello,
            }
        }
    }

    /// `at` is the node's clock in a heartbeat.
    fn problems(&self, at: Timestamp, detour: Option<Instant>) -> Vec<NodeProblem> {
        let node = self.peer.node;
        let now = Instant::now();
        let mut found = observed::problems(at, self.serving.wall_clock(), self.serving.copy_of(node));
        let troubles = self.serving.troubles.lock();
        let refused = if node == self.serving.managers.own() { troubles.of_refused(now) } else { Vec::new() };
        found.extend(troubles.of_link(node, detour, now).into_iter().chain(refused).filter_map(NodeProblem::of));
        found
    }

    fn receive_statuses(&self, reports: Vec<StatusReport>, observe: &watch::Sender<Observed>) {
        let view = self.serving.store.view();
        let node = self.peer.node;
        for report in reports {
            match status::accept(&view, node, &report) {
                Ok(update) => self.serving.queue_status(update),
                Err(status::Ignored::Outdated) => {}
                Err(why) => {
                    let state = report.status.state.as_str();
                    tracing::debug!(node.id = %node, task.id = %report.task, state, ?why, "status not accepted");
                    continue;
                }
            }
            let is_ready = !report.unready || report.status.state.is_terminal();
            self.serving.set_ready(&view, node, report.task, is_ready);
            observe.send_if_modified(|Observed { unready, .. }| match report.status.state {
                _ if is_ready => unready.remove(&report.task),
                TaskState::Running => unready.insert(report.task),
                _ => false,
            });
            self.serving.set_vitals(node, self.id, report.task, report.vitals);
        }
    }

    /// Keeps the node's record ready, and its description as the agent sends it, with the problems that are
    /// observed here.
    async fn describe(
        &self,
        mut descriptions: watch::Receiver<NodeDescription>,
        mut observed: watch::Receiver<Observed>,
        recheck: &Notify,
    ) -> Ended {
        self.serving.gather(self.peer.node).await;
        loop {
            let mut recorded = descriptions.borrow_and_update().clone();
            self.refuse_foreign_key(&mut recorded);
            self.add_observed(&mut recorded, &observed.borrow_and_update());
            self.record(&recorded).await;
            tokio::select! {
                Ok(()) = observed.changed() => {}
                Ok(()) = descriptions.changed() => {}
                () = recheck.notified() => {}
            }
        }
    }

    fn add_observed(&self, description: &mut NodeDescription, observed: &Observed) {
        let view = self.serving.store.view();
        let may_serve =
            |task: &TaskId| TaskFacts::find(&view, *task).is_some_and(|task| task.desired <= TaskState::Running);
        let unready: Vec<_> = observed.unready.iter().copied().filter(may_serve).collect();
        if description.health.is_some() || !observed.problems.is_empty() || !unready.is_empty() {
            let health = description.health.get_or_insert_default();
            health.problems.extend(observed.problems.iter().cloned());
            health.unready = unready;
            health.host_answers = false;
        }
    }

    /// Removes a WireGuard key that belongs to another node: a node may announce its own key only.
    fn refuse_foreign_key(&self, description: &mut NodeDescription) {
        let Some(announced) = &description.wireguard else { return };
        let directory = self.serving.router.lock().directory();
        if directory.peers.is_taken(self.peer.node, announced) {
            tracing::warn!(node.id = %self.peer.node, "ignored a WireGuard key that belongs to another node");
            description.wireguard = None;
        }
    }

    /// Records the node as ready with this description; returns when it is recorded.
    async fn record(&self, description: &NodeDescription) {
        loop {
            let node = self.serving.store.view().nodes().get(self.peer.node).cloned();
            let is_recorded = node.is_none_or(|node| {
                node.state == NodeState::Ready && node.address == Some(self.address) && node.description == *description
            });
            if is_recorded {
                return;
            }
            let change = NodeChange {
                node: self.peer.node,
                state: NodeState::Ready,
                message: String::new(),
                description: Some(description.clone()),
                address: Some(self.address),
            };
            match self.serving.recorder.change_node(change).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(node.id = %self.peer.node, error = %chain(&error), "node not recorded as ready");
                    sleep(self.serving.timing.retry).await;
                }
            }
        }
    }

    async fn write(
        &self,
        outbound: &mut dyn Outbound,
        cell: &Arc<DirtyCell>,
        streams: &mut mpsc::Receiver<OpenStream>,
        index: u16,
        assignments: Box<AssignmentSet>,
        recheck: &Notify,
    ) -> Ended {
        let welcome = self.welcome(index);
        if let Err(ended) = send(&self.serving, outbound, ManagerMessage::Welcome(welcome.clone())).await {
            return ended;
        }
        let mut writer = Writer::new(self, assignments, welcome, recheck);
        loop {
            let result = tokio::select! {
                biased;
                Some(open) = streams.recv() => send(&self.serving, outbound, ManagerMessage::OpenStream(open)).await,
                () = cell.wait(writer.last_step, self.serving.timing.debounce) => writer.send_changes(outbound, cell).await,
                () = sleep_until_or_never(writer.draining.next()) => {
                    let expired = writer.draining.take_expired(Instant::now(), |task| self.time_for_requests(task));
                    if !expired.is_empty() {
                        tracing::info!(
                            node.id = %self.peer.node, tasks = expired.len(),
                            "tasks are stopped although a node may still route to them: it did not answer in time"
                        );
                    }
                    cell.mark(Delay::Orders, |dirty| dirty.own.extend(expired));
                    Ok(())
                }
            };
            if let Err(ended) = result {
                return ended;
            }
        }
    }
}

impl AgentSession {
    /// How much longer than for a silent node a task waits for the requests that a gateway has on it.
    fn time_for_requests(&self, task: TaskId) -> Duration {
        let view = self.serving.store.view();
        let is_busy = self.serving.router.lock().is_busy(task);
        let service = if is_busy {
            TaskFacts::find(&view, task).and_then(|task| view.services().get(task.service?))
        } else {
            None
        };
        let routes = service.iter().flat_map(|service| service.routes());
        routes.map(|route| route.drain).max().unwrap_or_default().saturating_sub(self.serving.timing.drain)
    }

    fn welcome(&self, index: u16) -> Welcome {
        let cluster = self.serving.store.view().cluster().cloned();
        let heartbeat = self.serving.heartbeat();
        self.serving.set_heartbeat(self.peer.node, self.id, heartbeat);
        let (data_path_port, mesh_removed, infra) = match cluster {
            Some(cluster) => (cluster.data_path_port, cluster.ingress_removed, cluster.infra),
            None => (DATA_PATH_PORT, false, None),
        };
        Welcome { session: self.id, heartbeat, index, data_path_port, mesh_removed, infra }
    }
}

async fn send(serving: &Serving, outbound: &mut dyn Outbound, message: ManagerMessage) -> Result<(), Ended> {
    send_parts(serving, outbound, into_messages(&message)).await
}

/// Sends a message within the time limit: an agent that receives nothing counts as disconnected.
async fn send_parts(
    serving: &Serving,
    outbound: &mut dyn Outbound,
    parts: Vec<wire::ManagerMessage>,
) -> Result<(), Ended> {
    match timeout(serving.timing.send, outbound.send(parts)).await {
        Ok(result) => result.map_err(Ended::from),
        Err(_) => Err(Ended::Stuck),
    }
}

/// Logs why a session ended.
pub(super) fn log_end(node: NodeId, session: u64, ended: &Ended) {
    let reason = chain(ended);
    // The agent would send the same message again.
    if matches!(ended, Ended::Transport(TransportError::Invalid(_))) {
        tracing::warn!(node.id = %node, session, reason, "session ended");
    } else {
        tracing::debug!(node.id = %node, session, reason, "session ended");
    }
}
