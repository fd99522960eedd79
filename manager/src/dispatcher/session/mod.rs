//! One agent's session: it reads, writes and records the node side by side, until one of the three ends it.

pub(super) mod assignments;
pub(super) mod derive;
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

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use assignments::AssignmentSet;
use dirty::{Delay, DirtyCell};
use skep_identity::Identity;
use skep_proto::chain;
use skep_proto::model::node::NodeProblem;
use skep_proto::model::session::{AgentMessage, ManagerMessage, OpenStream, StatusReport, Welcome};
use skep_proto::model::{Node, NodeDescription, NodeId, NodeState};
use skep_wire::convert::into_messages;
use skep_wire::session as wire;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use transport::{Inbound, Outbound, Transport, TransportError};
use writer::Writer;

use super::nodes::observed;
use super::serving::{Origin, Registered, Serving, lock, sleep_until_or_never};
use super::store_api::NodeChange;
use super::{Leadership, status};

/// Data path port until the cluster's record is known (VXLAN, RFC 7348).
const DATA_PATH_PORT: u16 = 4789;
/// Message of a node that has left.
const LEFT: &str = "the node left";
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
    #[error("the node is not part of the cluster")]
    Unknown,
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

pub(super) struct AgentSession {
    pub(super) serving: Arc<Serving>,
    pub(super) id: u64,
    pub(super) peer: Identity,
    pub(super) address: IpAddr,
    pub(super) leadership: watch::Receiver<Leadership>,
}

impl AgentSession {
    /// Serves the session to its end.
    pub(super) async fn run(self, transport: Transport) -> Ended {
        let Transport { mut inbound, mut outbound } = transport;
        let hello = match timeout(self.serving.timing.hello, inbound.recv()).await {
            Ok(Ok(Some(AgentMessage::Hello(hello)))) => hello,
            Ok(Err(error)) => return error.into(),
            _ => return Ended::NoHello,
        };
        let node = match self.wait_for_node().await {
            Some(node) => node,
            None => return Ended::Unknown,
        };
        if let Some(to) = self.serving.better_manager(node.id, hello.instance) {
            let _ = send(&self.serving, &mut *outbound, ManagerMessage::Redirect { to: Some(to) }).await;
            return Ended::Redirected(to);
        }
        let mut published = self.serving.published.subscribe();
        if timeout(CATCH_UP, published.wait_for(|index| *index >= hello.last_index)).await.is_err() {
            let _ = send(&self.serving, &mut *outbound, ManagerMessage::Redirect { to: None }).await;
            return Ended::Behind;
        }
        let origin =
            Origin { instance: hello.instance, address: self.address, data_path: hello.description.data_path.clone() };
        if let Some(holder) = self.holder(&node, &origin).await {
            let ended = Ended::Copy(holder);
            let _ = send(&self.serving, &mut *outbound, ManagerMessage::Refused { reason: ended.to_string() }).await;
            return ended;
        }
        let Registered { cell, end, mut streams } = self.serving.begin(self.peer.node, self.id, origin);
        let (described, descriptions) = mpsc::channel(1);
        let (observe, observed) = watch::channel(Vec::new());
        let recheck = Notify::new();
        let ended = {
            let read = self.read(&mut *inbound, described, observe);
            let assignments = Box::new(AssignmentSet::new(node.id, &hello.positions));
            let write = self.write(&mut *outbound, &cell, &mut streams, (node.index, assignments), &recheck);
            let describe = self.describe(hello.description, descriptions, observed, &recheck);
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
            Ended::Left => self.serving.mark_down(self.peer.node, LEFT, true).await,
            Ended::Replaced if self.serving.over.is_cancelled() => {
                let to = self.leadership.borrow().leader_address();
                let _ = send(&self.serving, &mut *outbound, ManagerMessage::Redirect { to }).await;
            }
            _ => {}
        }
        ended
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
        let (mut published, index) = (self.serving.published.subscribe(), self.serving.store.view().index());
        let find = async {
            published.wait_for(|published| *published >= index).await.ok()?;
            loop {
                let node = lock(&self.serving.router).directory().view.node(self.peer.node);
                if node.is_some() || published.changed().await.is_err() {
                    return node;
                }
            }
        };
        timeout(self.serving.timing.hello, find).await.ok().flatten()
    }

    async fn read(
        &self,
        inbound: &mut dyn Inbound,
        described: mpsc::Sender<NodeDescription>,
        observe: watch::Sender<Vec<NodeProblem>>,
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
                    let found = observed::problems(at, self.serving.wall_clock(), self.serving.copy_of(self.peer.node));
                    if !NodeProblem::are_same(&found, &observe.borrow()) {
                        observe.send_replace(found);
                    }
                }
                AgentMessage::Applied { sets, busy } => {
                    lock(&self.serving.router).applied((self.peer.node, self.id), sets, busy);
                }
                AgentMessage::Usage(usage) => self.serving.receive_usage(self.peer.node, usage),
                AgentMessage::Statuses(reports) => self.receive_statuses(reports),
                AgentMessage::Describe(description) => {
                    if described.send(description).await.is_err() {
                        return Ended::Replaced;
                    }
                }
                AgentMessage::Leaving => {
                    self.serving.remove_deadline(self.peer.node);
                    return Ended::Left;
                }
                AgentMessage::Hello(_) => return Ended::NoHello,
            }
        }
    }

    fn receive_statuses(&self, reports: Vec<StatusReport>) {
        let (view, node) = (self.serving.store.view(), self.peer.node);
        for report in reports {
            match status::accept(&*view, node, &report) {
                Ok(update) => self.serving.queue_status(update),
                Err(status::Ignored::Outdated) => {}
                Err(why) => {
                    let state = report.status.state.as_str();
                    tracing::debug!(node.id = %node, task.id = %report.task, state, ?why, "status not accepted");
                    continue;
                }
            }
            self.serving.set_ready(&*view, node, report.task, !report.unready || report.status.state.is_terminal());
            self.serving.set_vitals(node, self.id, report.task, report.vitals);
        }
    }

    /// Keeps the node's record ready, and its description as the agent sends it, with the problems that are
    /// observed here.
    async fn describe(
        &self,
        mut description: NodeDescription,
        mut descriptions: mpsc::Receiver<NodeDescription>,
        mut observed: watch::Receiver<Vec<NodeProblem>>,
        recheck: &Notify,
    ) -> Ended {
        self.refuse_foreign_key(&mut description);
        loop {
            let mut recorded = description.clone();
            for problem in observed.borrow_and_update().iter() {
                recorded.health.get_or_insert_default().problems.push(problem.clone());
            }
            self.record(&recorded).await;
            tokio::select! {
                Ok(()) = observed.changed() => {}
                Some(next) = descriptions.recv() => {
                    description = next;
                    self.refuse_foreign_key(&mut description);
                }
                () = recheck.notified() => {}
            }
        }
    }

    /// Removes a WireGuard key that belongs to another node: a node may announce its own key only.
    fn refuse_foreign_key(&self, description: &mut NodeDescription) {
        let Some(announced) = &description.wireguard else { return };
        let directory = lock(&self.serving.router).directory();
        if directory.peers.is_taken(self.peer.node, announced) {
            tracing::warn!(node.id = %self.peer.node, "ignored a WireGuard key that belongs to another node");
            description.wireguard = None;
        }
    }

    /// Records the node as ready with this description; returns when it is recorded.
    async fn record(&self, description: &NodeDescription) {
        loop {
            let node = self.serving.store.view().node(self.peer.node);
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
            match self.serving.store.change_node(change).await {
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
        (index, assignments): (u16, Box<AssignmentSet>),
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
    fn time_for_requests(&self, task: skep_proto::model::TaskId) -> Duration {
        let (view, is_busy) = (self.serving.store.view(), lock(&self.serving.router).is_busy(task));
        let service = view.task(task).filter(|_| is_busy).and_then(|task| view.service(task.service?));
        let routes =
            service.into_iter().flat_map(|service| skep_proto::model::route::of(&service.spec.annotations.labels));
        routes.map(|route| route.drain).max().unwrap_or_default().saturating_sub(self.serving.timing.drain)
    }

    fn welcome(&self, index: u16) -> Welcome {
        let cluster = self.serving.store.view().cluster();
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
